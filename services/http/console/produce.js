// The dialog that writes a record. If the topic has a schema, the record is encoded with it unless
// the user chooses raw bytes.

import { Problem, ask, path } from "./api.js";
import { formatOf } from "./data_formats.js";
import { attempt, checkField, choice, field, h, planned } from "./dom.js";
import { indented } from "./format.js";
import { planWrite, shownWrite } from "./write.js";

/**
 * @typedef {import("./values.js").Message} Message
 * @typedef {import("./schemas.js").Version} Version
 */

/** @type {(subject: string) => Promise<Version | undefined>} */
const latest = (subject) =>
  ask("GET", path`schema-registry/subjects/${subject}/versions/latest`).catch((error) => {
    if (error.status !== 404) throw error;
  });

/** @param {string} topic */
export const hasSchema = (topic, part = "value") =>
  latest(`${topic}-${part}`).then(Boolean, () => false);

/**
 * The fields that choose how the key or the value is written.
 * @param {"Key" | "Value"} part
 * @param {Version | undefined} version the latest version of the part's subject
 * @param {import("./values.js").SchemaId} [own] the schema of the record that is being copied
 * @param {string} [type] the Protobuf message type of its value, unless that is the first
 */
async function encoding(part, version, own, type = "") {
  /** @type {[string, string][]} */
  const options = [];
  if (typeof own === "number" && own !== version?.id)
    options.push([String(own), `The record's schema ${own}`]);
  if (version)
    options.push([
      String(version.id),
      `${version.schemaType ?? "AVRO"}, version ${version.version}`,
    ]);
  const chosen = choice([...options, ["", "Raw bytes, without the schema"]]);
  const message = h("input", { placeholder: "the first in the schema", value: type });
  /** @type {Pick<Version, "schemaType" | "schema"> | undefined} */
  const first =
    typeof own === "number" && own !== version?.id
      ? await ask("GET", `schema-registry/schemas/ids/${own}`)
      : version;
  const isProtobuf = [first, version].some((one) => one?.schemaType === "PROTOBUF");
  // A decoded key does not tell its message type, and the first one may be another key.
  if (
    part === "Key" &&
    own !== undefined &&
    isProtobuf &&
    Number(first?.schema.match(/\bmessage\s+\w+\s*\{/g)?.length) > 1
  ) {
    Object.assign(message, { required: true, placeholder: "the schema has several" });
  }
  const warning = h(
    "p",
    { className: "warning", hidden: true },
    "Consumers that expect the schema will fail on this record.",
  );
  chosen.oninput = () => (message.disabled = !(warning.hidden = chosen.value !== ""));
  const fields = [
    field(`${part} encoding`, chosen),
    warning,
    isProtobuf && field(`${part} message type`, message),
    version &&
      h(
        "details",
        {},
        h("summary", "faint", `${part} schema`),
        h("pre", {}, indented(version.schema)),
      ),
  ];
  const name = part.toLowerCase();
  const asked = () => ({
    [`${name}_schema`]: chosen.value,
    [`${name}_message`]: message.value.trim(),
  });
  return { fields: options.length > 0 ? fields : [], asked };
}

/**
 * Returns the encoding of a part for which the topic's page has a format.
 * @type {(topic: string, part: "Key" | "Value") => Awaited<ReturnType<typeof encoding>> | undefined}
 */
function inFormat(topic, part) {
  const format = formatOf(topic, part);
  if (!format) return undefined;
  const name = part.toLowerCase();
  const fields = [h("p", "faint", `The ${name} is stored in the format ${format}.`)];
  return { fields, asked: () => ({ [`${name}_format`]: format }) };
}

/** @param {string} line */
function header(line) {
  const at = line.indexOf("=");
  if (at < 1)
    throw new Problem({ detail: `"${line}" is not a valid header`, hint: "write name=value" });
  return { key: line.slice(0, at), value: line.slice(at + 1) };
}

/**
 * An input drops line breaks, and a text area turns each into LF. This returns the text for such a
 * control, and the function that restores its line breaks.
 * @type {(bytes: unknown, isOneLine: boolean) => [shown: string, restore: (typed: string) => string]}
 */
function withLineBreaks(bytes, isOneLine) {
  const text = String(bytes ?? "");
  if (!(isOneLine ? /[\r\n]/ : /\r/).test(text)) return [text, (typed) => typed];
  if (!isOneLine && !/\r(?!\n)|(?<!\r)\n/.test(text))
    return [text.replaceAll("\r", ""), (typed) => typed.replaceAll("\n", "\r\n")];
  return [
    text.replaceAll("\r", "␍").replaceAll("\n", isOneLine ? "␊" : "\n"),
    (typed) => typed.replaceAll("␍", "\r").replaceAll("␊", "\n"),
  ];
}

/** @param {Message} one whose key and value must pass through the form unchanged */
export const isEditable = (one) =>
  [one.key, one.value].every((bytes, at) => {
    const [shown, restore] = withLineBreaks(bytes, at === 0);
    return restore(shown) === (bytes ?? "");
  });

/** @type {(topic: string, written: (stored: Message) => unknown, copied?: Message) => void} */
export function produce(topic, written, copied) {
  const [keyText, restoreKey] = withLineBreaks(copied?.key, true);
  const [valueText, restoreValue] = withLineBreaks(copied?.value, false);
  const key = h("input", { placeholder: "none", value: keyText });
  const value = h("textarea", { rows: 6, value: valueText });
  const tombstone = h("input", { checked: copied?.value === null });
  // A header with a schema id would contradict the id in front of the encoded bytes.
  const kept =
    copied?.headers.filter((one) => !/^__(key|value)_schema_id$/.test(String(one.key))) ?? [];
  const headers = h("textarea", {
    rows: 2,
    placeholder: "name=value, one per line",
    value: kept.map((one) => `${one.key}=${one.value}`).join("\n"),
  });
  const partition = h("input", {
    type: "number",
    min: "0",
    placeholder: "the one that has the key",
  });
  const onTombstone = () => (value.disabled = tombstone.checked);
  tombstone.oninput = onTombstone;
  onTombstone();
  const [ofKey, ofValue] = [h("div"), h("div")];
  /** @type {Awaited<ReturnType<typeof encoding>>[] | undefined} */
  let encodings;
  const loadSchemas = async () => {
    const [forKey, forValue] = await Promise.all([
      latest(`${topic}-key`),
      latest(`${topic}-value`),
    ]);
    encodings = await Promise.all([
      inFormat(topic, "Key") ?? encoding("Key", forKey, copied?.key_schema_id),
      inFormat(topic, "Value") ??
        encoding("Value", forValue, copied?.value_schema_id, copied?.value_message),
    ]);
    [ofKey, ofValue].forEach((place, at) =>
      place.replaceChildren(h("div", {}, ...(encodings?.[at].fields ?? []))),
    );
  };
  /** @param {AbortSignal} over */
  const look = async (over) => {
    // Without an answer from the registry nothing is sent, because raw bytes must be a choice.
    await loading;
    if (!encodings) await loadSchemas();
    if (!dialog.form.checkValidity()) throw new Problem({ detail: "a field is empty", hint: "" });
    const asked = Object.assign({}, ...(encodings ?? []).map((one) => one.asked()));
    // A copy without a key stays in order with the other records of its partition.
    const unnamed = copied?.key === null && !key.value ? copied.partition : null;
    const record = {
      key: restoreKey(key.value) || (copied?.key === "" ? "" : null),
      value: tombstone.checked ? null : restoreValue(value.value),
      headers: headers.value
        .split("\n")
        .filter((line) => line.trim())
        .map(header),
      partition: partition.value ? partition.valueAsNumber : unnamed,
    };
    return planWrite(topic, record, over, asked);
  };
  const fields = [
    field("Key", key),
    ofKey,
    field("Value", value),
    ofValue,
    checkField("Tombstone, which deletes the key", tombstone),
    field("Headers", headers),
    field("Partition", partition),
  ];
  const dialog = planned(
    `Produce to ${topic}`,
    look,
    (plan) => ({ content: shownWrite(plan), isHarmless: plan.message.value !== null }),
    ["Send", (plan) => plan.send().then(written)],
    fields,
  );
  const loading = attempt(dialog.box, loadSchemas);
}
