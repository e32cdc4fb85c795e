// The state of a topic (the last record of each key) at a cut, page by page, with the fields of its
// values as columns.

import { parameter, parameters, remember, reload } from "./address.js";
import { lines, oneAtATime, path, query } from "./api.js";
import { decoding } from "./data_formats.js";
import { attempt, barForm, button, field, fill, h, problemBox, statusLine, table } from "./dom.js";
import { downloads } from "./download.js";
import { count, time } from "./format.js";
import { hasSchema } from "./produce.js";
import { historyLink, inspect } from "./record.js";
import { revertButtons, selection } from "./revert.js";
import { caveats, timeline } from "./timeline.js";
import { PREFIX_NOTE, brief, fieldColumns } from "./values.js";

/** @typedef {import("./values.js").Message} Message */

const PAGE_RECORDS = 100;

/** @type {import("./main.js").Page} */
export function stateTab(left, topic) {
  const line = timeline(left, topic, [["at", "At"]], () => show(""));
  const prefix = h("input", { type: "search", value: parameter("prefix") });
  const conditions = h("span", "contents");
  const [problem, status, list] = [problemBox(), statusLine(), h("div")];
  const [next, chosen, isTyped] = [oneAtATime(left), selection(), hasSchema(topic)];

  /** Returns the conditions, and makes sure that there is an empty field for one more. */
  function where() {
    const texts = [...conditions.querySelectorAll("input")].map((one) => one.value.trim());
    if (texts.every(Boolean)) addCondition("");
    return texts.filter(Boolean);
  }

  /** @param {string} value */
  function addCondition(value) {
    const input = h("input", { type: "search", value, placeholder: "field=value" });
    conditions.append(field(conditions.firstChild ? "And" : "Where", input));
  }

  /** @param {string} after the end of the previous page */
  async function read(after) {
    const over = next();
    fill(list);
    fill(status);
    const asked = { where: where(), prefix: prefix.value, at: (await line.values(over)).at };
    remember({ ...asked, after });
    fill(status, "Reading the log…");
    const url = path`state/${topic}`;
    const { headers, rows } = await lines(
      url + query({ ...asked, ...decoding(topic), after, limit: String(PAGE_RECORDS) }),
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
    const cut = headers.get("ottla-at") ?? "";
    const isPast = asked.at !== "";
    const [revertChosen, revertAll] = revertButtons(topic, cut, asked.prefix, chosen);
    // Reverting all keys would also change those that the conditions hide.
    const reverts = [revertChosen, asked.where.length === 0 && revertAll];
    const changes = h(
      "a",
      { href: path`#/topics/${topic}/diff` + query({ from: cut, prefix: asked.prefix }) },
      "Changes since",
    );
    const following = headers.get("ottla-next");
    list.replaceChildren(
      h("div", "bar", ...(isPast ? [chosen.chooseAll(rows), ...reverts, changes] : [])),
      table(
        rows,
        isPast ? [chosen.column, ...columns] : columns,
        asked.prefix ? `No keys. ${PREFIX_NOTE}` : "No keys.",
      ),
      h(
        "div",
        "bar",
        following && button("Next page", () => show(following)),
        ...downloads(
          `${topic}-state`,
          rows,
          url + query({ ...asked, at: cut, ...decoding(topic, "json") }),
        ),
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
    conditions,
    h("button", { type: "submit" }, "Show"),
  );
  parameters().getAll("where").forEach(addCondition);
  show(parameter("after"));
  line.load();
  return [line.element, form, problem, status, list];
}
