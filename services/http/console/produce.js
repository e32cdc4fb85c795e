// The dialog that writes a record. If the topic has a schema, the record is encoded with it unless
// the user chooses raw bytes.

import { Problem, ask, path, query } from "./api.js";
import { attempt, checkField, choice, dialogue, field, h } from "./dom.js";
import { indented } from "./format.js";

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
 */
async function encoding(part, version, own) {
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
  const message = h("input", { placeholder: "the first in the schema" });
  /** @type {Pick<Version, "schemaType" | "schema"> | undefined} */
  const first =
    typeof own === "number" && own !== version?.id
      ? await ask("GET", `schema-registry/schemas/ids/${own}`)
      : version;
  const isProtobuf = [first, version].some((one) => one?.schemaType === "PROTOBUF");
  // A decoded record does not tell its message type, and the first one may be another event.
  if (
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

/** @param {string} line */
function header(line) {
  const at = line.indexOf("=");
  if (at < 1)
    throw new Problem({ detail: `"${line}" is not a valid header`, hint: "write name=value" });
  return { key: line.slice(0, at), value: line.slice(at + 1) };
}

/** @type {(topic: string, written: (stored: Message) => unknown, copied?: Message) => void} */
export function produce(topic, written, copied) {
  const key = h("input", { placeholder: "none", value: String(copied?.key ?? "") });
  const value = h("textarea", { rows: 6, value: String(copied?.value ?? "") });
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
    placeholder: "chosen by key",
    value: String(copied?.partition ?? ""),
  });
  const where = h(
    "p",
    "faint",
    "A tombstone must go to the partition that has the key, and clients differ in how they choose it. The key's history shows it.",
  );
  const onTombstone = () => {
    value.disabled = partition.required = tombstone.checked;
    where.hidden = !tombstone.checked;
  };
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
      encoding("Key", forKey, copied?.key_schema_id),
      encoding("Value", forValue, copied?.value_schema_id),
    ]);
    [ofKey, ofValue].forEach((place, at) =>
      place.replaceChildren(h("div", {}, ...(encodings?.[at].fields ?? []))),
    );
  };
  const send = async () => {
    // Without an answer from the registry nothing is sent, because raw bytes must be a choice.
    if (!encodings) await loadSchemas();
    if (!dialog.form.checkValidity()) throw new Problem({ detail: "a field is empty", hint: "" });
    const asked = Object.assign({}, ...(encodings ?? []).map((one) => one.asked()));
    const stored = await ask("POST", path`produce/${topic}` + query(asked), {
      key: key.value || (copied?.key === "" ? "" : null),
      value: tombstone.checked ? null : value.value,
      headers: headers.value
        .split("\n")
        .filter((line) => line.trim())
        .map(header),
      partition: partition.value ? partition.valueAsNumber : null,
    });
    written(stored);
  };
  const fields = [
    field("Key", key),
    ofKey,
    field("Value", value),
    ofValue,
    checkField("Tombstone, which deletes the key", tombstone),
    field("Headers", headers),
    field("Partition", partition),
    where,
  ];
  const dialog = dialogue(`Produce to ${topic}`, fields, ["Send", send]);
  attempt(dialog.box, loadSchemas);
}
