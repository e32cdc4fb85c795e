// Shows where a record has come from: its writer and its headers.

import { path, query } from "./api.js";
import { h } from "./dom.js";
import { brief } from "./values.js";

/**
 * @typedef {import("./values.js").Bytes} Bytes
 * @typedef {{key: Bytes, value: Bytes}[]} Headers
 * @typedef {{user?: string | null, client_id?: string | null}} Writer
 */

export const UNKNOWN_WRITER_NOTE =
  "The brokers keep a record's writer only for the topic's window, ottla.state.window.ms.";

/** @param {Writer} one */
export const hasWriter = (one) => typeof one.user === "string";

/**
 * Shows a client id and its user. With `topic`, the client id leads to all that this writer changed.
 * @type {(one: Writer, topic?: string) => HTMLElement}
 */
export function writerCell(one, topic) {
  if (!hasWriter(one))
    return h("em", { className: "faint", title: UNKNOWN_WRITER_NOTE }, "unknown");
  const writer = { user: one.user ?? "", client_id: one.client_id ?? "" };
  const client = brief(writer.client_id, "");
  const href = topic && path`#/topics/${topic}/writers` + query(writer);
  return h(
    "div",
    {},
    href ? h("a", { href, title: "Show all that this writer has changed" }, client) : client,
    h("div", "faint", brief(writer.user, "")),
  );
}

/** @param {Bytes} part */
const text = (part) => (part instanceof Object ? "(binary)" : part);

/** @param {{headers: Headers}} one */
export const headersCell = ({ headers }) =>
  headers.length > 0 &&
  brief(headers.map(({ key, value }) => [key, value].map(text).join("=")).join(" "), "");
