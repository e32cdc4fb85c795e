// Who has written a topic in a period, and which keys and fields each writer has changed.

import { parameter } from "./address.js";
import { ask, oneAtATime, path, query } from "./api.js";
import { attempt, barForm, fill, h, problemBox, statusLine, table } from "./dom.js";
import { count, counted, time } from "./format.js";
import { UNKNOWN_WRITER_NOTE, hasWriter, writerCell } from "./origin.js";
import { action } from "./rights.js";
import { timeline } from "./timeline.js";
import { undo } from "./undo.js";
import { undoablePath } from "./undo_rules.js";
import { fieldName } from "./values.js";

/**
 * @typedef {import("./origin.js").Writer & {writes: number, keys: number, added: number,
 *   deleted: number, fields: {field: string, keys: number}[], has_more_fields: boolean,
 *   first: number | null, last: number | null, from: string}} Summary
 * @typedef {{to: string, writers: Summary[], more_writes: number}} Writers
 */

/**
 * Whether the user has come here by a link that names this writer.
 * @param {Summary} one
 */
const isFollowed = (one) =>
  one.user === parameter("user") && one.client_id === parameter("client_id");

/** @type {(topic: string, to: string) => import("./dom.js").Column<Summary>[]} */
function columns(topic, to) {
  /** @type {(text: string, one: Summary, fields?: string[]) => HTMLElement} */
  const undoButton = (text, { from, user, client_id }, fields) =>
    action(text, ["WRITE", "topic"], () =>
      undo(topic, { from, to, users: [user ?? ""], client_ids: [client_id ?? ""], fields }),
    );
  /** @param {Summary} one */
  const changes = (one) => {
    const lines = one.fields.map(({ field, keys }) => {
      const name = undoablePath(field);
      const only =
        hasWriter(one) &&
        name &&
        Object.assign(undoButton("Undo", one, [name]), { ariaLabel: `Undo ${name}` });
      return h("div", {}, fieldName(field), ` in ${counted(keys, "key")} `, only);
    });
    return h(
      "div",
      {},
      ...lines,
      one.has_more_fields && h("em", "faint", "and more fields"),
      one.added > 0 && h("div", {}, `${counted(one.added, "key")} added`),
      one.deleted > 0 && h("div", {}, `${counted(one.deleted, "key")} deleted`),
    );
  };
  return [
    ["Writer", (one) => h("div", isFollowed(one) ? "followed" : "", writerCell(one)), "text"],
    ["Writes", (one) => count(one.writes), "number"],
    ["Keys", (one) => count(one.keys), "number"],
    ["Changes", changes],
    ["First", (one) => time(one.first ?? NaN)],
    ["Last", (one) => time(one.last ?? NaN)],
    ["", (one) => hasWriter(one) && undoButton("Undo writes", one)],
  ];
}

/** @type {import("./main.js").Page} */
export function writersTab(left, topic) {
  const line = timeline(
    left,
    topic,
    [
      ["from", "From"],
      ["to", "To"],
    ],
    () => show(),
  );
  const [problem, status, list] = [problemBox(), statusLine(), h("div")];
  const next = oneAtATime(left);

  async function read() {
    left.throwIfAborted();
    const over = next();
    fill(list);
    fill(status);
    line.beginAtStart();
    const url = path`state/${topic}/writers` + query(await line.values(over));
    fill(status, "Reading the log…");
    /** @type {Writers} */
    const { to, writers, more_writes } = await ask("GET", url, undefined, over).finally(
      () => over.aborted || fill(status),
    );
    const rows = writers.toSorted((a, b) => Number(isFollowed(b)) - Number(isFollowed(a)));
    fill(
      status,
      `${counted(writers.filter(hasWriter).length, "known writer")}.`,
      more_writes > 0 && ` Further writers are not listed: ${counted(more_writes, "write")}.`,
      parameter("user") &&
        !writers.some(isFollowed) &&
        " The writer that you have followed is not among them.",
      !writers.every(hasWriter) && ` ${UNKNOWN_WRITER_NOTE}`,
    );
    list.replaceChildren(table(rows, columns(topic, to), "Nothing was written in this period."));
  }

  const show = () => attempt(problem, read);
  const submit = () => line.load().then(show);
  const form = barForm(submit, ...line.fields, h("button", { type: "submit" }, "Show"));
  submit();
  return [line.element, form, problem, status, list];
}
