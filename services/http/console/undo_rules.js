// The inputs with which the user gives fields a meaning for an undo: a sum, a version, or ignored.

import { choice, field, h } from "./dom.js";

/** @typedef {{sums?: string[], version_fields?: string[], ignored_fields?: string[]}} Rules */

/** @type {[list: keyof Rules, text: string][]} */
const MEANINGS = [
  ["sums", "A sum: subtract what was added"],
  ["version_fields", "A version: raise it"],
  ["ignored_fields", "Ignored: keep its latest value"],
];

/**
 * Returns the path by which an undo can name a field. For a part of an array, that is the array.
 * @param {string} path
 */
export const undoablePath = (path) => path.match(/^(?:"(?:[^"\\]|\\.)*"|[^"[])*/)?.[0] ?? "";

/** @type {(initial: Rules, changed: () => unknown) => {element: HTMLElement, offer: (path: string) => void, values: () => Rules}} */
export function ruleFields(initial, changed) {
  /** @type {Map<string, HTMLSelectElement>} */
  const rules = new Map();
  const meaningChoice = () =>
    Object.assign(choice([["", "An ordinary field"], ...MEANINGS]), { onchange: changed });
  const [other, otherMeaning] = [h("input", { placeholder: "balance" }), meaningChoice()];
  const named = h("div", "bar inputs");

  /** Returns the input for a field's meaning, and adds it if there is none. */
  function ruleOf(/** @type {string} */ path) {
    const rule = rules.get(path) ?? meaningChoice();
    if (!rules.has(path)) named.append(field(`Treat ${path} as`, rule));
    rules.set(path, rule);
    return rule;
  }

  function values() {
    const typed = other.value.trim();
    if (typed && otherMeaning.value) {
      ruleOf(typed.replace(/^\.?/, ".")).value = otherMeaning.value;
      other.value = otherMeaning.value = "";
    }
    const lists = MEANINGS.map(([list]) => {
      const paths = [...rules].filter(([, rule]) => rule.value === list).map(([path]) => path);
      return [list, paths.length > 0 ? paths : undefined];
    });
    return Object.fromEntries(lists);
  }

  for (const [list] of MEANINGS) for (const path of initial[list] ?? []) ruleOf(path).value = list;
  const another = h(
    "div",
    "bar inputs",
    field("Treat the field", other),
    field("As", otherMeaning),
  );
  return {
    element: h("div", {}, another, named),
    offer: (path) => void (undoablePath(path) && ruleOf(undoablePath(path))),
    values,
  };
}
