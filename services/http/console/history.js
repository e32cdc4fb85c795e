// The records of one key, newest first, each with what it changed, when and by whom.

import { parameter, reload } from "./address.js";
import { ask, lines, path, query } from "./api.js";
import { blame } from "./blame.js";
import { decoding, formatOf } from "./data_formats.js";
import {
  actions,
  attempt,
  barForm,
  button,
  field,
  fill,
  h,
  problemBox,
  statusLine,
  table,
} from "./dom.js";
import { count, counted, time } from "./format.js";
import { headersCell, writerCell } from "./origin.js";
import { hasSchema } from "./produce.js";
import { historyLink, inspect } from "./record.js";
import { revert } from "./revert.js";
import { action } from "./rights.js";
import { cutAt } from "./times.js";
import { brief, change, keyId, keyOfId } from "./values.js";

/** @typedef {import("./values.js").Message} Message */

const RECORDS_MAX = 500;

/** @type {import("./main.js").Page} */
export function historyTab(left, topic) {
  const id = parameter("key");
  const key = keyOfId(id);
  const typed = h("input", {
    type: "search",
    value: typeof key === "string" && !/[\0-\x1f]/.test(key) ? key : "",
  });
  let initial = typed.value;
  const open = () => {
    const wanted = path`#/topics/${topic}/history` + query({ key: `t${typed.value}` });
    if (id && typed.value === initial) reload();
    else location.hash = wanted;
  };
  const form = barForm(open, field("Key", typed), h("button", { type: "submit" }, "Show"));
  const [problem, status, list] = [problemBox(), statusLine(), h("div")];
  if (!id) return [form, h("p", "faint", "Type a key, or follow a key on the State tab.")];
  attempt(problem, async () => {
    // Send the key in base64, because a browser resolves ".." in a path and "" would be no segment.
    const bytes = new TextEncoder().encode(typeof key === "string" ? key : "");
    const base64 =
      key instanceof Object
        ? key.base64
        : btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join("")) || "=";
    const url =
      path`state/${topic}/keys/${base64}/history` +
      query({ base64: "true", fields: "true", ...decoding(topic) });
    /** @type {{rows: Message[], total: number}} */
    const { rows, total } = await lines(url, left, RECORDS_MAX + 1, "last");
    const isEncoded = async () => formatOf(topic, "Key") || hasSchema(topic, "key");
    if (total === 0 && typeof key === "string" && (await isEncoded())) {
      fill(status, "Searching the log for a key that is decoded to this text…");
      const found = await decodedAs(left, topic, key);
      if (found?.key_bytes && keyId(found) !== id)
        return location.replace(historyLink(topic, found));
    }
    const decoded = rows[0]?.key_bytes && rows[0].key;
    if (typeof decoded === "string" && typed.value === initial) typed.value = initial = decoded;
    const steps = rows.map((one, at) => ({
      one,
      before: rows[at - 1]?.value ?? null,
      later: rows[at + 1],
    }));
    /** @param {(typeof steps)[0]} step */
    const links = ({ one, later }) =>
      one.since !== undefined &&
      actions(
        h(
          "a",
          { href: path`#/topics/${topic}/state` + query({ at: cutAt(one.since) }) },
          "State then",
        ),
        // A record that was replaced within its millisecond is in no state.
        later?.since !== undefined &&
          later.since > one.since &&
          action("Revert to this", ["WRITE", "topic"], () =>
            revert(topic, { at: cutAt(Number(one.since)), keys: [key] }),
          ),
      );
    const shown = steps.slice(-RECORDS_MAX).reverse();
    fill(
      status,
      brief(rows[0]?.key ?? key, ""),
      total > shown.length
        ? `: the newest ${count(shown.length)} of ${count(total)} records.`
        : `: ${counted(total, "record")} in the log.`,
    );
    fill(
      list,
      total > 0 &&
        h(
          "div",
          "bar",
          button("Blame", () => blame(topic, base64)),
        ),
      table(
        shown,
        [
          ["Appended", ({ one }) => (one.since === undefined ? "–" : time(one.since))],
          [
            "Change",
            ({ one, before }) =>
              one.value === null ? h("span", "bad", "deleted") : change(before, one.value, one),
            "text",
          ],
          ["Writer", ({ one }) => writerCell(one, topic), "text"],
          ["Headers", ({ one }) => headersCell(one), "field"],
          [
            "Record",
            ({ one }) =>
              button(`${one.partition}:${one.offset}`, () => inspect(topic, one, reload)),
            "number",
          ],
          ["", links],
        ],
        "The log has no record with this key.",
      ),
    );
  });
  return [form, problem, status, list];
}

/**
 * Returns the first record whose key is decoded to `text`.
 * @type {(left: AbortSignal, topic: string, text: string) => Promise<Message | undefined>}
 */
async function decodedAs(left, topic, text) {
  // Decoded JSON has no spaces outside its strings.
  const key = text.startsWith("{") ? text.replace(/("[^"\\]*(?:\\.[^"\\]*)*")|\s+/g, "$1") : text;
  for (let cursor = ""; ;) {
    const url =
      path`api/v1/topics/${topic}/records` + query({ key, cursor, limit: "1", ...decoding(topic) });
    const page = await ask("GET", url, undefined, left);
    if (page.done || page.records.length > 0) return page.records[0];
    cursor = page.cursor;
  }
}
