// Shows keys and values: in a cell, in full, as columns of fields, and as the change between two.

import { FORMATS } from "./data_formats.js";
import { h } from "./dom.js";
import { indented } from "./format.js";
import { fieldsOf, plain } from "./json.js";

/**
 * @typedef {string | {base64: string} | null} Bytes
 * @typedef {number | string} SchemaId
 * @typedef {{key: Bytes, key_bytes?: Bytes, key_schema_id?: SchemaId}} Keyed
 * @typedef {{fields?: {field: string, before: string | null, after: string | null}[],
 *   more_fields?: number}} Fields
 * @typedef {Keyed & Fields & {partition: number, offset: number, timestamp: number, value: Bytes,
 *   headers: {key: Bytes, value: Bytes}[], value_schema_id?: SchemaId, since?: number,
 *   value_message?: string, user?: string | null, client_id?: string | null}} Message
 */

export const PREFIX_NOTE = "A prefix is compared with the stored bytes, not with a decoded key.";
const LETTERS_IN_A_CELL = 200;
const LETTERS_BEFORE_A_CHANGE = 30;
const FIELD_COLUMNS_MAX = 12;
const CHANGED_FIELDS_MAX = 30;

/** @param {string} text whose control characters are replaced with their visible symbols */
const visible = (text) =>
  text.replace(/[\0-\x08\x0b-\x1f]/g, (letter) =>
    String.fromCharCode(0x2400 + letter.charCodeAt(0)),
  );

/** @param {string} text */
const short = (text) =>
  visible(text.length > LETTERS_IN_A_CELL ? `${text.slice(0, LETTERS_IN_A_CELL)}…` : text);

/** @param {string} spaces */
const shownSpaces = (spaces) => "␣".repeat(spaces.length);

/** @type {(bytes: Bytes, none: string) => HTMLElement} */
export function brief(bytes, none) {
  if (bytes === null || bytes === "") return h("em", "faint", bytes === null ? none : "empty");
  if (typeof bytes === "string")
    return h(
      "code",
      {},
      short(bytes.replace(/^ +/, shownSpaces).replace(/(?<! ) +$/, shownSpaces)),
    );
  return h("code", {}, h("em", "faint", "base64 "), short(bytes.base64));
}

/** @param {string} path the path of a field, which is empty for the whole value */
export const fieldName = (path) => (path ? short(path) : "whole value");

/** @param {Bytes} bytes */
export function whole(bytes) {
  if (bytes === null) return h("pre", {}, h("em", "faint", "null"));
  if (typeof bytes === "string") return h("pre", {}, visible(indented(bytes)));
  return h("pre", {}, h("em", "faint", "base64 "), bytes.base64);
}

/**
 * Says whether a value was decoded. One that was not is marked if it begins like a schema id, or if
 * its topic has a schema.
 * @type {(bytes: Bytes, id: SchemaId | undefined, hasSchema?: boolean) => HTMLElement | false}
 */
export function decodingMark(bytes, id, hasSchema = false) {
  if (id !== undefined)
    return h("span", "mark good", FORMATS.includes(String(id)) ? String(id) : `schema ${id}`);
  const hasId =
    typeof bytes === "string" ? /^\0[^]{4}/.test(bytes) : /^A[A-P].{5}/.test(bytes?.base64 ?? "");
  return bytes !== null && (hasSchema || hasId) && h("span", "mark warning", "not decoded");
}

/** @type {(one: Message, hasSchema?: boolean) => HTMLElement} */
export const valueCell = (one, hasSchema) =>
  h(
    "span",
    {},
    brief(one.value, "tombstone"),
    decodingMark(one.value, one.value_schema_id, hasSchema),
  );

/**
 * Returns a key as the URL and the key routes take it: `t` and its text, or `b` and its base64.
 * @param {Keyed} one
 */
export function keyId(one) {
  const key = one.key_bytes ?? one.key;
  return key instanceof Object ? `b${key.base64}` : `t${key}`;
}

/** @type {(id: string) => Bytes} */
export const keyOfId = (id) => (id[0] === "b" ? { base64: id.slice(1) } : id.slice(1));

/**
 * Returns a column for each field of the values, and one for the values that have no fields.
 * @type {(rows: Message[], hasSchema: boolean) => import("./dom.js").Column<Message>[]}
 */
export function fieldColumns(rows, hasSchema) {
  const fields = new Map(rows.map((row) => [row, fieldsOf(row.value)]));
  const all = [...new Set([...fields.values()].flatMap((own) => [...(own?.keys() ?? [])]))];
  /** @type {import("./dom.js").Column<Message>[]} */
  const columns = all.slice(0, FIELD_COLUMNS_MAX).map((name) => [
    short(name),
    (row) => {
      const json = fields.get(row)?.get(name);
      return json !== undefined && brief(json === "null" ? null : plain(json), "null");
    },
    "field",
  ]);
  /** @param {Message} row */
  const rest = (row) => {
    const own = fields.get(row);
    if (!own) return valueCell(row, hasSchema);
    const hidden = [...own.keys()].filter((name) => all.indexOf(name) >= FIELD_COLUMNS_MAX).length;
    const mark = row.value_schema_id === undefined && decodingMark(row.value, undefined, hasSchema);
    return (hidden > 0 || mark) && h("span", "faint", hidden > 0 && `${hidden} more fields`, mark);
  };
  return rows.some(rest)
    ? [...columns, [all.length > 0 ? "Other" : "Value", rest, "text"]]
    : columns;
}

/**
 * Drops the common start of two long texts, so that a cell has room for their difference.
 * @type {(old: Bytes, next: Bytes) => Bytes[]}
 */
function fromDifference(old, next) {
  const [a, b] = [old, next].map((one) => (one instanceof Object ? one.base64 : (one ?? "")));
  let same = 0;
  while (same < a.length && a[same] === b[same]) same++;
  if (same < LETTERS_IN_A_CELL / 2) return [old, next];
  /** @param {string} text */
  const rest = (text) => `…${text.slice(same - LETTERS_BEFORE_A_CHANGE)}`;
  return [old, next].map((one) =>
    one instanceof Object ? { base64: rest(one.base64) } : rest(one ?? ""),
  );
}

/**
 * Shows how a value has changed: field by field if the broker has found fields that differ.
 * @type {(before: Bytes, after: Bytes, found?: Fields) => HTMLElement}
 */
export function change(before, after, { fields = [], more_fields = 0 } = {}) {
  /** @type {(name: string, sides: Bytes[]) => HTMLElement} */
  const line = (name, [old, next]) =>
    h(
      "div",
      {},
      name && h("span", "faint", `${short(name)}: `),
      old !== null && h("del", {}, brief(old, "")),
      old !== null && next !== null && " → ",
      name && old !== null && next === null && h("em", "faint", " removed"),
      next !== null && h("ins", {}, brief(next, "")),
    );
  if (JSON.stringify(before) === JSON.stringify(after)) return h("em", "faint", "the same value");
  if (fields.length === 0) return line("", fromDifference(before, after));
  const lines = fields
    .slice(0, CHANGED_FIELDS_MAX)
    .map((one) => line(one.field, fromDifference(one.before, one.after)));
  const more = fields.length + more_fields - lines.length;
  return h("div", {}, ...lines, more > 0 && h("em", "faint", `and ${more} more fields`));
}

/** @typedef {Keyed & Fields & {change: "added" | "changed" | "removed", before: Bytes, after: Bytes}} Change */

const COLOURS = { added: "good", changed: "warning", removed: "bad" };

/** @type {import("./dom.js").Column<Change>[]} */
export const CHANGE_COLUMNS = [
  ["Change", (one) => h("span", COLOURS[one.change], one.change)],
  [
    "Fields",
    (one) =>
      JSON.stringify(one.before) === JSON.stringify(one.after)
        ? h("em", "faint", "only the headers or the encoding differ")
        : change(one.before, one.after, one),
    "text",
  ],
];
