// Registers a schema, checks its compatibility, sets a subject's level, and compares two versions.

import { reload } from "./address.js";
import { ask, path } from "./api.js";
import { choice, field, h, p, planned, previewed } from "./dom.js";
import { indented } from "./format.js";

/** @typedef {import("./schemas.js").Version} Version */

const LEVELS =
  "BACKWARD BACKWARD_TRANSITIVE FORWARD FORWARD_TRANSITIVE FULL FULL_TRANSITIVE NONE".split(" ");
/** Beyond this product of two numbers of lines, the differing parts are not aligned. */
const COMPARED_MAX = 4_000_000;

/** @type {(subject?: string, base?: Version) => void} */
export function register(subject, base) {
  const name = h("input", {
    required: true,
    value: subject ?? "",
    readOnly: Boolean(subject),
    placeholder: "TOPIC-value",
  });
  const format = Object.assign(
    choice([
      ["AVRO", "Avro"],
      ["PROTOBUF", "Protobuf"],
      ["JSON", "JSON Schema"],
    ]),
    { value: base?.schemaType ?? "AVRO" },
  );
  const text = h("textarea", {
    rows: 14,
    required: true,
    spellcheck: false,
    value: indented(base?.schema ?? ""),
  });
  const body = () => ({
    schemaType: format.value,
    schema: text.value,
    references: base?.references,
  });
  const check = () =>
    ask(
      "POST",
      path`schema-registry/compatibility/subjects/${name.value.trim()}/versions?verbose=true`,
      body(),
    );
  /** @param {{is_compatible: boolean, messages?: string[]}} verdict */
  const show = ({ is_compatible, messages = [] }) => ({
    isEmpty: !is_compatible,
    isHarmless: true,
    content: [
      h("p", is_compatible ? "good" : "bad", is_compatible ? "Compatible." : "Not compatible."),
      ...messages.map((one) => h("pre", {}, one)),
    ],
  });
  const act = async () => {
    await ask("POST", path`schema-registry/subjects/${name.value.trim()}/versions`, body());
    history.pushState(null, "", path`#/schemas/${name.value.trim()}/latest`);
    reload();
  };
  const content = [field("Subject", name), field("Format", format), field("Schema", text)];
  planned(subject ? "New version" : "New schema", check, show, ["Register", act], content);
}

/** @type {(subject: string, current?: string) => void} */
export function setLevel(subject, current) {
  const level = choice(LEVELS.map((one) => [one, one]));
  if (current) level.value = current;
  const act = () =>
    ask("PUT", path`schema-registry/config/${subject}`, { compatibility: level.value }).then(
      reload,
    );
  const help = p(
    "The level applies to new versions. With NONE, a new version may break consumers.",
  );
  previewed(
    `Compatibility of ${subject}`,
    () => ask("GET", path`schema-registry/config/${subject}?defaultToGlobal=true`),
    ({ compatibilityLevel: old }) => ({
      content: [p(h("del", {}, old), " → ", h("ins", {}, level.value))],
      isHarmless: level.value !== "NONE",
    }),
    ["Save", act],
    [help, field("Level", level)],
  );
}

/**
 * Shows the lines that differ between two versions, aligned by their longest common subsequence.
 * @type {(older: Version, newer: Version) => HTMLElement}
 */
export function compared(older, newer) {
  const [a, b] = [older, newer].map(({ schema, references = [] }) => [
    ...indented(schema).split("\n"),
    ...references.map((one) => `refers to ${one.subject}, version ${one.version}`),
  ]);
  const isAligned = a.length * b.length <= COMPARED_MAX;
  const common = Array.from(
    { length: isAligned ? a.length + 1 : 0 },
    () => new Uint16Array(b.length + 1),
  );
  for (let i = common.length - 2; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) {
      common[i][j] =
        a[i] === b[j] ? common[i + 1][j + 1] + 1 : Math.max(common[i + 1][j], common[i][j + 1]);
    }
  }
  const lines = h("pre");
  for (let [i, j] = [0, 0]; i < a.length || j < b.length;) {
    if (a[i] === b[j]) {
      lines.append(`  ${a[i++]}\n`);
      j++;
    } else if (
      j === b.length ||
      (i < a.length && (!isAligned || common[i + 1][j] >= common[i][j + 1]))
    ) {
      lines.append(h("del", {}, `- ${a[i++]}\n`));
    } else lines.append(h("ins", {}, `+ ${b[j++]}\n`));
  }
  return lines;
}
