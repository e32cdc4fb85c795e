// The building blocks of pages. Strings always become text nodes, never markup.

import { Problem } from "./api.js";
import { count } from "./format.js";

/** @typedef {Node | string | number | false | null | undefined} Child */
/**
 * @template Row
 * @typedef {[head: string, cell: (row: Row) => Child, kind?: "number" | "text"]} Column
 */

const REFRESH_MS = 2000;
/** The maximum number of rows shown in a list that has a filter. */
export const ROWS_MAX = 200;

/** @param {Child[]} children */
function nodes(children) {
  const shown = children.filter((child) => child || child === 0);
  return shown.map((child) => (child instanceof Node ? child : String(child)));
}

/**
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Partial<HTMLElementTagNameMap[Tag]> | string} [properties] or only its class names
 * @param {Child[]} children
 * @returns {HTMLElementTagNameMap[Tag]}
 */
export function h(tag, properties, ...children) {
  const element = document.createElement(tag);
  Object.assign(element, typeof properties === "string" ? { className: properties } : properties);
  element.append(...nodes(children));
  return element;
}

/**
 * Replaces the children of `parent` unless they are unchanged, which keeps focus and selection.
 * @param {Element} parent
 * @param {Child[]} children
 */
export function fill(parent, ...children) {
  const next = /** @type {Element} */ (parent.cloneNode());
  next.append(...nodes(children));
  if (!next.isEqualNode(parent)) parent.replaceChildren(...next.childNodes);
}

/** @type {(text: string, onclick: () => unknown, className?: string) => HTMLButtonElement} */
export const button = (text, onclick, className = "") =>
  h("button", { type: "button", onclick, className }, text);

/** @type {(name: string, control: HTMLElement) => HTMLLabelElement} */
export const field = (name, control) =>
  h("label", {}, name, Object.assign(control, { ariaLabel: name }));

/** @type {(options: [value: string, text: string][]) => HTMLSelectElement} */
export const choice = (options) =>
  h("select", {}, ...options.map(([value, text]) => h("option", { value }, text)));

/** @type {(name: string, value: Child, ...more: Child[]) => HTMLElement} */
export const tile = (name, value, ...more) =>
  h("div", "card", h("span", "faint", name), h("strong", {}, value), ...more);

/** @type {(name: string, ...actions: Child[]) => HTMLElement} */
export const title = (name, ...actions) => h("div", "bar", h("h1", {}, name), ...actions);

/** @type {(links: [href: string, text: string][], current: string) => HTMLElement[]} */
export const tabs = (links, current) =>
  links.map(([href, text]) =>
    h("a", { href, ariaCurrent: href === current ? "page" : null }, text),
  );

/** @type {(name: string, oninput: () => unknown) => HTMLInputElement} */
export const filter = (name, oninput) =>
  h("input", { type: "search", placeholder: name, ariaLabel: name, oninput });

/** @type {(input: HTMLInputElement, ...texts: string[]) => boolean} */
export const matches = (input, ...texts) =>
  texts.some((text) => text.toLowerCase().includes(input.value.trim().toLowerCase()));

/**
 * @template Row
 * @param {Row[]} rows
 * @param {Column<Row>[]} columns
 * @param {string} [empty] the text to show if there are no rows
 */
export function table(rows, columns, empty = "None.") {
  if (rows.length === 0) return h("div", "table", h("p", {}, empty));
  const lines = rows.map((row) => {
    const cells = columns.map(([head, cell, kind]) => {
      const element = h("td", kind, cell(row));
      element.dataset.head = head;
      return element;
    });
    return h("tr", {}, ...cells);
  });
  const heads = h("tr", {}, ...columns.map(([head, , kind]) => h("th", kind, head)));
  return h("div", "table", h("table", {}, h("thead", {}, heads), h("tbody", {}, ...lines)));
}

/** @param {number} rows the number of rows that a list does not show */
export const leftOut = (rows) =>
  rows > 0 && h("p", "faint", `${count(rows)} more. Use the filter to find them.`);

export const problemBox = () => h("div", { className: "problem", role: "alert" });

/**
 * Runs `work`, and shows its error in `box` if it fails.
 * @param {Element} box
 * @param {() => unknown} work
 */
export async function attempt(box, work) {
  try {
    await work();
    fill(box);
  } catch (error) {
    if (!(error instanceof Problem)) throw error;
    fill(box, h("strong", {}, error.message), h("div", {}, error.hint));
  }
}

/**
 * Runs `refresh` periodically while the page is visible. Returns the element that shows its errors.
 * @param {AbortSignal} left
 * @param {() => Promise<void>} refresh
 */
export function keepFresh(left, refresh) {
  const box = problemBox();
  const turn = async (isFirst = false) => {
    if (left.aborted) return;
    const isBeingCopied = String(getSelection()) !== "";
    if (isFirst || !(document.hidden || isBeingCopied)) await attempt(box, refresh);
    setTimeout(turn, REFRESH_MS);
  };
  turn(true);
  return box;
}

/**
 * Opens a dialog, which closes when its action succeeds.
 * @param {string} name
 * @param {Child[]} content
 * @param {[verb: string, act: () => Promise<unknown>]} [action]
 */
export function dialogue(name, content, action) {
  const box = problemBox();
  const submit = h("button", { type: "submit", hidden: !action }, action?.[0]);
  const close = button(action ? "Cancel" : "Close", () => dialog.close());
  const form = h("form", {}, h("h2", {}, name), ...content, box, h("div", "bar", close, submit));
  const dialog = h("dialog", { ariaLabel: name }, form);
  dialog.onclose = () => dialog.remove();
  form.onsubmit = async (event) => {
    event.preventDefault();
    submit.disabled = true;
    await attempt(box, () => action?.[1]().then(() => dialog.close()));
    submit.disabled = false;
  };
  document.querySelector("main")?.append(dialog);
  dialog.showModal();
  return { form, submit, box };
}

/**
 * Form fields for a position in a topic: one of `words`, an offset or a time.
 * @param {string} name
 * @param {[value: string, text: string][]} words
 */
export function placeFields(name, words) {
  const kind = choice([...words, ["offset", "An offset"], ["time", "A time"]]);
  const offset = h("input", { type: "number", min: "0", required: true });
  const time = h("input", { type: "datetime-local", step: "1", required: true });
  const fields = [field(name, kind), field("Offset", offset), field("Local time", time)];
  const show = () => {
    fields[1].hidden = offset.disabled = kind.value !== "offset";
    fields[2].hidden = time.disabled = kind.value !== "time";
  };
  kind.oninput = show;
  show();
  /** Returns the position in the notation of the HTTP API. */
  const place = () => {
    if (kind.value === "time") return `@${new Date(time.value).toISOString()}`;
    return kind.value === "offset" ? offset.value : kind.value;
  };
  return { fields, place };
}
