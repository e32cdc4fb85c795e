// Shows, for each field of a key, the record that last changed it, and leads on to an undo.

import { reload } from "./address.js";
import { ask, path, query } from "./api.js";
import { formats } from "./data_formats.js";
import { actions, attempt, dialogue, fill, h, table } from "./dom.js";
import { count, time } from "./format.js";
import { UNKNOWN_WRITER_NOTE, hasWriter, headersCell, writerCell } from "./origin.js";
import { action } from "./rights.js";
import { cutAt } from "./times.js";
import { undo } from "./undo.js";
import { undoablePath } from "./undo_rules.js";
import { brief, fieldName } from "./values.js";

/**
 * @typedef {import("./origin.js").Writer & {field: string, value: import("./values.js").Bytes,
 *   partition: number, offset: number, since: number | null, producer_id: number | null,
 *   transactional_id: string | null, headers: import("./origin.js").Headers, exact: boolean}} Blamed
 */

const HEADER_BUTTONS_MAX = 3;
const PERIOD_NOTE =
  "The period begins just before the blamed write. If the fault began earlier, move From back.";

/** @type {(topic: string) => import("./dom.js").Column<Blamed>[]} */
const columns = (topic) => [
  ["Field", (one) => fieldName(one.field)],
  ["Value", (one) => brief(one.value, "deleted"), "field"],
  [
    "Since",
    (one) => (one.since === null ? "–" : time(one.since) + (one.exact ? "" : " or earlier")),
  ],
  ["Writer", (one) => h("div", {}, writerCell(one, topic), undoButtons(topic, one)), "text"],
  [
    "Producer",
    (one) => `${one.producer_id ?? "–"}${one.transactional_id ? ` (${one.transactional_id})` : ""}`,
  ],
  ["Headers", headersCell, "field"],
  ["Record", (one) => `${one.partition}:${one.offset}`, "number"],
];

/**
 * Returns the headers that can be written as `NAME=VALUE` in one line.
 * @param {Blamed} one
 */
const plainHeaders = ({ headers }) =>
  headers.flatMap(({ key, value }) =>
    typeof key === "string" && typeof value === "string" && !key.includes("=")
      ? [`${key}=${value}`].filter((text) => /^[^\s=](.*\S)?$/.test(text))
      : [],
  );

/**
 * Offers the other ways to choose a write whose writer is unknown.
 * @type {(topic: string, one: Blamed) => import("./dom.js").Child}
 */
function undoButtons(topic, one) {
  if (hasWriter(one) || one.since === null) return false;
  const field = undoablePath(one.field);
  const request = { from: cutAt(one.since - 1), to: "latest", fields: field ? [field] : undefined };
  /** @type {(text: string, choice: Partial<import("./undo.js").Request>) => HTMLElement} */
  const offer = (text, choice) =>
    action(text, ["WRITE", "topic"], () =>
      undo(topic, { ...request, ...choice }, { note: PERIOD_NOTE, showResult: reload }),
    );
  return actions(
    one.producer_id !== null && offer("Undo by producer id", { producer_ids: [one.producer_id] }),
    ...plainHeaders(one)
      .slice(0, HEADER_BUTTONS_MAX)
      .map((header) => offer(`Undo by header ${header.split("=")[0]}`, { headers: [header] })),
    offer("Undo by time", { to: cutAt(one.since) }),
  );
}

/** @type {(topic: string, base64: string) => void} */
export function blame(topic, base64) {
  const list = h("div", "wide", h("p", "faint", "Reading the log…"));
  const { box, closed } = dialogue("The last change of each field", [list]);
  attempt(box, async () => {
    const url =
      path`state/${topic}/keys/${base64}/blame` + query({ base64: "true", ...formats(topic) });
    /** @type {{fields: Blamed[], more_fields: number}} */
    const { fields, more_fields } = await ask("GET", url, undefined, closed).finally(() =>
      fill(list),
    );
    const hasUnknown = !fields.every(hasWriter);
    fill(
      list,
      table(fields, columns(topic)),
      more_fields > 0 && h("p", "faint", `${count(more_fields)} more are not listed.`),
      fields.some(hasWriter) &&
        h("p", "faint", "Follow a writer to see all that it has changed, and to undo that."),
      hasUnknown && h("p", "faint", UNKNOWN_WRITER_NOTE),
    );
  });
}
