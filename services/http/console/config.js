// Configuration keys with their values and documentation. Keys that are set explicitly come first.

import { ask } from "./api.js";
import { attempt, dialogue, field, filter, h, matches, problemBox, table, update } from "./dom.js";
import { action } from "./rights.js";

/**
 * @typedef {{key: string, value: string | null, source: string, read_only: boolean,
 *   documentation: string}} Key
 */

/**
 * @param {string} url
 * @param {boolean} isEditable
 */
export function configuration(url, isEditable) {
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
          isEditable &&
          !one.read_only &&
          action("Edit", ["ALTER_CONFIGS", "topic"], () => edit(one)),
      ],
    ]);
    update(list, rows);
  }

  /** @param {{config: Key[]}} answer */
  function take(answer) {
    keys = answer.config;
    draw();
  }

  /** @param {Key} one */
  function edit({ key, value, documentation }) {
    const input = h("input", { value: value ?? "" });
    const how = "Times and sizes may be written as 7d and 64MiB. Leave empty for the default.";
    const content = [h("p", {}, documentation), field("Value", input), h("p", "faint", how)];
    const save = () => ask("PATCH", url, { [key]: input.value.trim() || null }).then(take);
    dialogue(key, content, ["Save", save]);
  }

  attempt(problem, () => ask("GET", url).then(take));
  return [h("div", "bar", wanted), problem, list];
}
