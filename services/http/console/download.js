// Saves the listed records as JSON or CSV, and copies text.

import { button, dialogue, h } from "./dom.js";
import { fieldsOf, isJson, plain } from "./json.js";

/**
 * @typedef {import("./values.js").Message} Message
 * @typedef {import("./values.js").Bytes} Bytes
 */

const FIELD_COLUMNS_MAX = 200;

/**
 * Returns a record as one line of JSON, with its decoded parts nested and all their digits.
 * @param {Message} one
 */
export function recordJson(one) {
  const isDecoded = new Map([
    ["key", one.key_schema_id],
    ["value", one.value_schema_id],
  ]);
  const members = Object.entries(one).map(([name, value]) => {
    const isNested =
      isDecoded.get(name) !== undefined && typeof value === "string" && isJson(value);
    return `${JSON.stringify(name)}:${isNested ? value : JSON.stringify(value)}`;
  });
  return `{${members.join(",")}}`;
}

/**
 * Writes a cell as the command line does: text that a spreadsheet would evaluate gets an apostrophe.
 * @param {Bytes | undefined} bytes
 */
function cell(bytes) {
  if (bytes === null || bytes === undefined) return "";
  if (bytes instanceof Object) return `base64:${bytes.base64}`;
  const isNumber = /^-[\d.eE+-]+$/.test(bytes) && Number.isFinite(Number(bytes));
  const isFormula = /^\p{White_Space}*[=+\-@]/u.test(bytes) && !isNumber;
  const text = isFormula || /^([\t\r']|base64:)/.test(bytes) ? `'${bytes}` : bytes;
  return text === "" || /[,;\t"\r\n]/.test(text) ? `"${text.replaceAll('"', '""')}"` : text;
}

/** @param {Message[]} records */
export const json = (records) => `[\n${records.map(recordJson).join(",\n")}\n]\n`;

/** @param {(Message & {value_message?: string})[]} records */
export function csv(records) {
  const isDecoded = records.some((one) => (one.key_schema_id ?? one.value_schema_id) !== undefined);
  const fields = records.map((one) => fieldsOf(one.value));
  const names = [...new Set(fields.flatMap((own) => [...(own?.keys() ?? [])]))].slice(
    0,
    FIELD_COLUMNS_MAX,
  );
  const heads = [
    "partition",
    "offset",
    "timestamp",
    "key",
    "value",
    "headers",
    ...names.map((name) => `value.${name}`),
    ...(isDecoded ? ["key_schema_id", "key_bytes", "value_schema_id", "value_message"] : []),
  ];
  const rows = records.map((one, at) => [
    ...[one.partition, one.offset, one.timestamp].map(String),
    one.key,
    one.value,
    JSON.stringify(one.headers),
    ...names
      .map((name) => fields[at]?.get(name) ?? "null")
      .map((text) => (text === "null" ? null : plain(text))),
    ...(isDecoded ? [one.key_schema_id?.toString(), one.key_bytes] : []),
    ...(isDecoded ? [one.value_schema_id?.toString(), one.value_message] : []),
  ]);
  // The byte order mark makes a spreadsheet read the file as UTF-8.
  return `\ufeff${[heads, ...rows].map((row) => `${row.map(cell).join(",")}\n`).join("")}`;
}

/** @type {(name: string, text: string) => void} */
function save(name, text) {
  const href = URL.createObjectURL(new Blob([text], { type: "application/octet-stream" }));
  h("a", { href, download: name }).click();
  URL.revokeObjectURL(href);
}

/**
 * Returns the buttons that save the listed records, and a link that saves all that `url` gives.
 * @type {(name: string, records: Message[], url: string) => HTMLElement[]}
 */
export const downloads = (name, records, url) => [
  button("Download JSON", () => save(`${name}.json`, json(records))),
  button("Download CSV", () => save(`${name}.csv`, csv(records))),
  h("a", { href: url, download: `${name}.ndjson` }, "Download all, not only these"),
];

/** @type {(name: string, text: () => string) => HTMLButtonElement} */
export function copyButton(name, text) {
  const own = button(name, async () => {
    try {
      await navigator.clipboard.writeText(text());
      own.textContent = "Copied";
      setTimeout(() => (own.textContent = name), 1500);
    } catch {
      // A page that is served over plain HTTP by another machine has no clipboard.
      const area = h("textarea", {
        value: text(),
        rows: 8,
        readOnly: true,
        ariaLabel: "Text to copy",
      });
      dialogue("Copy this text", [area]);
      area.select();
    }
  });
  return own;
}
