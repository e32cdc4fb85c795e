// Shows, for each field of a key, the record that last changed it.

import { ask, path } from "./api.js";
import { attempt, dialogue, fill, h, table } from "./dom.js";
import { count, time } from "./format.js";
import { brief } from "./values.js";

/**
 * @typedef {import("./values.js").Bytes} Bytes
 * @typedef {{key: Bytes, value: Bytes}[]} Headers
 * @typedef {{field: string, value: Bytes, partition: number, offset: number, since: number | null,
 *   producer_id: number | null, transactional_id: string | null, headers: Headers,
 *   exact: boolean}} Blamed
 */

/** @param {Bytes} part */
const text = (part) => (part instanceof Object ? "(binary)" : part);

/** @param {{headers: Headers}} one */
export const headersCell = ({ headers }) =>
  headers.length > 0 &&
  brief(headers.map(({ key, value }) => [key, value].map(text).join("=")).join(" "), "");

/** @type {import("./dom.js").Column<Blamed>[]} */
const COLUMNS = [
  ["Field", (one) => one.field || "whole value", "field"],
  ["Value", (one) => brief(one.value, "deleted"), "field"],
  [
    "Since",
    (one) => (one.since === null ? "–" : time(one.since) + (one.exact ? "" : " or earlier")),
  ],
  [
    "Producer",
    (one) => `${one.producer_id ?? "–"}${one.transactional_id ? ` (${one.transactional_id})` : ""}`,
  ],
  ["Headers", headersCell, "field"],
  ["Record", (one) => `${one.partition}:${one.offset}`, "number"],
];

/** @type {(topic: string, base64: string) => void} */
export function blame(topic, base64) {
  const list = h("div", {}, h("p", "faint", "Reading the log…"));
  const { box, closed } = dialogue("The last change of each field", [list]);
  attempt(box, async () => {
    const url = path`state/${topic}/keys/${base64}/blame?base64=true`;
    const answer = await ask("GET", url, undefined, closed).finally(() => fill(list));
    fill(
      list,
      table(answer.fields, COLUMNS),
      answer.more_fields > 0 &&
        h("p", "faint", `${count(answer.more_fields)} more are not listed.`),
    );
  });
}
