// Configuration keys with their values and documentation. Keys that are set explicitly come first.

import { ask, dryRun } from "./api.js";
import {
  attempt,
  confirmation,
  field,
  filter,
  h,
  matches,
  p,
  planned,
  problemBox,
  sentences,
  table,
  update,
} from "./dom.js";
import { action } from "./rights.js";

/**
 * @typedef {{key: string, value: string | null, source: string, read_only: boolean,
 *   documentation: string}} Key
 * @typedef {{changes: {key: string, before: string | null, after: string | null}[],
 *   deletes: string[], warnings: string[]}} Plan
 */

/**
 * @param {string} url
 * @param {[kind: "topic" | "group", name: string]} [owner] whose keys can be edited
 * @param {RegExp} [listed] the keys to show
 */
export function configuration(url, owner, listed = /./) {
  /** @type {Key[]} */
  let keys = [];
  const [list, problem, wanted] = [h("div"), problemBox(), filter("Filter keys", draw)];

  function draw() {
    const shown = keys.filter((one) => matches(wanted, one.key, one.documentation));
    shown.sort((a, b) => Number(a.source === "default") - Number(b.source === "default"));
    /** @param {Key} one */
    const named = (one) =>
      h("div", {}, h("code", {}, one.key), h("div", "faint", one.documentation));
    const rows = table(shown, [
      ["Key", named, "text"],
      ["Value", (one) => h("code", {}, one.value ?? "–"), "text"],
      ["Source", (one) => h("span", one.source === "default" ? "faint" : "", one.source)],
      [
        "",
        (one) =>
          owner &&
          !one.read_only &&
          action("Edit", ["ALTER_CONFIGS", owner[0]], () => edit(one, owner[1])),
      ],
    ]);
    update(list, rows);
  }

  /** @param {{config: Key[]}} answer */
  function take(answer) {
    keys = answer.config.filter((one) => listed.test(one.key));
    draw();
  }

  /** @type {(one: Key, name: string) => void} */
  function edit({ key, value, documentation }, name) {
    const input = h("input", { value: value ?? "" });
    const how = "Times and sizes may be written as 7d and 64MiB. Leave empty for the default.";
    const content = [h("p", {}, documentation), field("Value", input), h("p", "faint", how)];
    const body = () => ({ [key]: input.value.trim() || null });
    const typed = confirmation(name);
    /** @param {{plan: Plan}} answer */
    const show = ({ plan: { changes, deletes, warnings } }) => ({
      isEmpty: changes.length === 0,
      isHarmless: deletes.length === 0,
      content: [
        changes.length === 0 && p("Nothing changes."),
        ...changes.map(({ before, after }) =>
          p(h("del", {}, before || "empty"), " → ", h("ins", {}, after ?? "the default")),
        ),
        ...sentences(deletes, "bad"),
        ...sentences(warnings),
        deletes.length > 0 && typed.input,
      ],
    });
    /** @param {{plan: Plan}} answer */
    const save = async ({ plan }) => {
      if (plan.deletes.length > 0) typed.check();
      take(await ask("PATCH", url, body()));
    };
    planned(key, () => dryRun("PATCH", url, body()), show, ["Save", save], content);
  }

  attempt(problem, () => ask("GET", url).then(take));
  return [h("div", "bar", wanted), problem, list];
}
