// The keys and fields that differ between two cuts of a topic.

import { parameter, remember } from "./address.js";
import { lines, oneAtATime, path, query } from "./api.js";
import { decoding } from "./data_formats.js";
import { attempt, barForm, button, field, fill, h, problemBox, statusLine, table } from "./dom.js";
import { count } from "./format.js";
import { historyLink } from "./record.js";
import { revertButtons, selection } from "./revert.js";
import { action } from "./rights.js";
import { caveats, timeline } from "./timeline.js";
import { undo } from "./undo.js";
import { CHANGE_COLUMNS, PREFIX_NOTE, brief } from "./values.js";

const PAGE_CHANGES = 200;

/** @type {import("./main.js").Page} */
export function diffTab(left, topic) {
  const line = timeline(
    left,
    topic,
    [
      ["from", "From"],
      ["to", "To"],
    ],
    () => show(),
  );
  const prefix = h("input", { type: "search", value: parameter("prefix") });
  const [problem, status, list] = [problemBox(), statusLine(), h("div", "changes")];
  const [next, chosen] = [oneAtATime(left), selection()];

  /** @param {number} most */
  async function read(most) {
    left.throwIfAborted();
    const over = next();
    line.beginBeforeLatest();
    fill(list);
    fill(status);
    const { from, to } = await line.values(over);
    const asked = { from, to, prefix: prefix.value };
    remember({ prefix: asked.prefix });
    fill(status, "Comparing…");
    const url = path`state/${topic}/diff`;
    const { headers, rows } = await lines(
      url + query({ ...asked, ...decoding(topic), fields: "true" }),
      over,
      most,
      "first",
    ).finally(() => over.aborted || fill(status));
    const [added, changed, removed] = ["added", "changed", "removed"].map((name) =>
      Number(headers.get(`ottla-${name}`)),
    );
    const more = added + changed + removed - rows.length;
    // An age would name a later cut each time that it is used.
    const cut = /^\d{4}-/.test(from) ? from : (headers.get("ottla-from") ?? "");
    /** @type {import("./dom.js").Column<import("./values.js").Change>[]} */
    const columns = [
      chosen.column,
      ["Key", (one) => h("a", { href: historyLink(topic, one) }, brief(one.key, "")), "field"],
      ...CHANGE_COLUMNS,
    ];
    const [revertChosen, revertAll] = revertButtons(topic, cut, asked.prefix, chosen);
    const period = { from: cut, to: headers.get("ottla-at") ?? "", prefix: asked.prefix };
    const undoWrites = action("Undo writes", ["WRITE", "topic"], () => {
      const keys = chosen.keys();
      undo(topic, { ...period, keys: keys.length > 0 ? keys : undefined }, { waits: true });
    });
    // Reverting all keys would also undo what was written after To, which the table does not list.
    const buttons = [undoWrites, chosen.chooseAll(rows), revertChosen, to === "" && revertAll];
    list.replaceChildren(
      table(rows, columns, asked.prefix ? `No key differs. ${PREFIX_NOTE}` : "No key differs."),
      h("div", "bar pinned", ...buttons),
      h(
        "div",
        "bar",
        more > 0 &&
          button(`Show more of the other ${count(more)}`, () => show(most + PAGE_CHANGES)),
        h(
          "a",
          {
            href: url + query({ ...asked, ...decoding(topic, "json") }),
            download: `${topic}-diff.ndjson`,
          },
          "Download all",
        ),
      ),
    );
    fill(
      status,
      `${count(added)} added, ${count(changed)} changed, ${count(removed)} removed.`,
      ...caveats(headers),
    );
  }

  const show = (most = PAGE_CHANGES) => attempt(problem, () => read(most));
  const submit = () => line.load().then(() => show());
  const form = barForm(
    submit,
    ...line.fields,
    field("Key begins with", prefix),
    h("button", { type: "submit" }, "Compare"),
  );
  submit();
  return [line.element, form, problem, status, list];
}
