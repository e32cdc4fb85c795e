// The state of a topic (the last record of each key) at a cut, page by page, with the fields of its
// values as columns.

import { parameter, remember, reload } from "./address.js";
import { lines, oneAtATime, path, query } from "./api.js";
import { attempt, barForm, button, field, fill, h, problemBox, statusLine, table } from "./dom.js";
import { downloads } from "./download.js";
import { count, time } from "./format.js";
import { hasSchema } from "./produce.js";
import { historyLink, inspect } from "./record.js";
import { revertButtons, selection } from "./revert.js";
import { caveats, timeline } from "./timeline.js";
import { DECODED, PREFIX_NOTE, brief, fieldColumns } from "./values.js";

/** @typedef {import("./values.js").Message} Message */

const PAGE_RECORDS = 100;

/** @type {import("./main.js").Page} */
export function stateTab(left, topic) {
  const line = timeline(left, topic, [["at", "At"]], () => show(""));
  const prefix = h("input", { type: "search", value: parameter("prefix") });
  const [problem, status, list] = [problemBox(), statusLine(), h("div")];
  const [next, chosen, isTyped] = [oneAtATime(left), selection(), hasSchema(topic)];

  /** @param {string} after the end of the previous page */
  async function read(after) {
    const over = next();
    const asked = { at: line.values().at, prefix: prefix.value };
    remember({ prefix: asked.prefix, after });
    fill(list);
    fill(status, "Reading the log…");
    const url = path`state/${topic}`;
    const { headers, rows } = await lines(
      url + query({ ...asked, ...DECODED, after, limit: String(PAGE_RECORDS) }),
      over,
      PAGE_RECORDS,
      "first",
    ).finally(() => over.aborted || fill(status));
    /** @type {import("./dom.js").Column<Message>[]} */
    const columns = [
      ["Key", (one) => h("a", { href: historyLink(topic, one) }, brief(one.key, "")), "field"],
      ...fieldColumns(rows, await isTyped),
      [
        "Record",
        (one) =>
          Object.assign(
            button(`${one.partition}:${one.offset}`, () => inspect(topic, one, reload)),
            { title: time(one.timestamp) },
          ),
        "number",
      ],
    ];
    over.throwIfAborted();
    line.resolved(headers.get("ottla-time"));
    const cut = headers.get("ottla-at") ?? "";
    const isPast = !["", "latest", "now"].includes(asked.at);
    const changes = h(
      "a",
      { href: path`#/topics/${topic}/diff` + query({ from: cut, prefix: asked.prefix }) },
      "Changes since",
    );
    const following = headers.get("ottla-next");
    list.replaceChildren(
      h(
        "div",
        "bar",
        ...(isPast
          ? [chosen.chooseAll(rows), ...revertButtons(topic, cut, asked.prefix, chosen), changes]
          : []),
      ),
      table(
        rows,
        isPast ? [chosen.column, ...columns] : columns,
        asked.prefix ? `No keys. ${PREFIX_NOTE}` : "No keys.",
      ),
      h(
        "div",
        "bar",
        following && button("Next page", () => show(following)),
        ...downloads(`${topic}-state`, rows, url + query({ ...asked, at: cut, decode: "json" })),
      ),
    );
    const keys = `Keys: ${count(Number(headers.get("ottla-keys")))}.`;
    fill(
      status,
      keys,
      ` Cut: ${headers.get("ottla-cut")?.replaceAll(",", ", ")}.`,
      ...caveats(headers),
    );
  }

  /** @param {string} after */
  const show = (after) => attempt(problem, () => read(after));
  const submit = () => Promise.all([show(""), line.load()]);
  const form = barForm(
    submit,
    ...line.fields,
    field("Key begins with", prefix),
    h("button", { type: "submit" }, "Show"),
  );
  show(parameter("after"));
  line.load();
  return [line.element, form, problem, status, list];
}
