// The building blocks of pages. Strings always become text nodes, never markup.

import { parameter, remember } from "./address.js";
import { Problem, ask, dryRun, oneAtATime } from "./api.js";
import { count } from "./format.js";

/** @typedef {Node | string | number | false | null | undefined} Child */
/**
 * @template Row
 * @typedef {[head: string, cell: (row: Row) => Child, kind?: "number" | "text" | "field"]} Column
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

/**
 * Changes the children of `parent` in place to look like `children`, so that a periodic refresh
 * keeps the keyboard's focus. The caller must keep no reference to `children`.
 * @param {Node} parent
 * @param {Child[]} children
 */
export function update(parent, ...children) {
  const wanted = nodes(children).map((child) => (child instanceof Node ? child : new Text(child)));
  const present = [...parent.childNodes];
  present.slice(wanted.length).forEach((old) => old.remove());
  wanted.forEach((next, at) => {
    const old = present[at];
    if (!old) parent.appendChild(next);
    else if (
      old instanceof HTMLElement &&
      next instanceof HTMLElement &&
      old.tagName === next.tagName
    ) {
      for (const { name } of [...old.attributes])
        if (!next.hasAttribute(name)) old.removeAttribute(name);
      for (const { name, value } of next.attributes)
        if (old.getAttribute(name) !== value) old.setAttribute(name, value);
      old.onclick = next.onclick;
      update(old, ...next.childNodes);
    } else if (!old.isEqualNode(next)) old.replaceWith(next);
  });
}

/** @type {(tag: string, attributes: Record<string, string | number>, ...children: Node[]) => SVGElement} */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, String(value));
  element.append(...children);
  return element;
}

/** @type {(...children: Child[]) => HTMLElement} */
export const p = (...children) => h("p", {}, ...children);

/** @type {(...children: Child[]) => HTMLElement} */
export const actions = (...children) => h("span", "actions", ...children);

/** @type {(texts: string[], className?: string) => HTMLElement[]} */
export const sentences = (texts, className = "warning") =>
  texts.map((text) => h("p", className, `${text[0].toUpperCase()}${text.slice(1)}.`));

export const statusLine = () => h("p", { className: "faint", role: "status" });

/** @type {(name: string, box: HTMLInputElement) => HTMLLabelElement} */
export const checkField = (name, box) =>
  h("label", "check", Object.assign(box, { type: "checkbox", ariaLabel: name }), name);

/** @type {(onsubmit: () => unknown, ...children: Child[]) => HTMLFormElement} */
export function barForm(onsubmit, ...children) {
  const form = h("form", "bar", ...children);
  form.onsubmit = (event) => {
    event.preventDefault();
    onsubmit();
  };
  return form;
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

/**
 * Returns the tabs of a page, and the content of the current one. The first is the default.
 * @type {(base: string, tab: string | undefined, pages: [tab: string, name: string, content: () => Node[]][]) => Node[]}
 */
export function tabbed(base, tab, pages) {
  const [current, , content] = pages.find(([known]) => known === tab) ?? pages[0];
  const links = tabs(
    pages.map(([to, name]) => [base + to, name]),
    base + current,
  );
  return [h("nav", { ariaLabel: "Tabs" }, ...links), ...content()];
}

/**
 * Returns the input that filters a list. Its text is kept in the URL.
 * @type {(name: string, oninput: () => unknown) => HTMLInputElement}
 */
export function filter(name, oninput) {
  const input = h("input", {
    type: "search",
    placeholder: name,
    ariaLabel: name,
    value: parameter("match"),
  });
  input.oninput = () => {
    remember({ match: input.value });
    oninput();
  };
  return input;
}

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
    if (error instanceof DOMException && error.name === "AbortError") return;
    if (!(error instanceof Problem)) throw error;
    box.classList.toggle("denied", error.status === 403);
    fill(box, h("strong", {}, error.message), h("div", {}, error.hint));
  }
}

/**
 * Returns a place for content whose code is loaded only now.
 * @type {<Module>(left: AbortSignal, code: Promise<Module>, draw: (it: Module) => Node[]) => Node[]}
 */
export function later(left, code, draw) {
  const [place, problem] = [h("div"), problemBox()];
  attempt(problem, async () => {
    const loaded = await code.catch(() => {
      throw new Problem({ detail: "the page cannot be loaded", hint: "reload it in the browser" });
    });
    left.throwIfAborted();
    place.append(...draw(loaded));
  });
  return [problem, place];
}

/**
 * Runs `refresh` periodically while the page is visible. Returns the element that shows its errors.
 * @param {AbortSignal} left
 * @param {() => Promise<void>} refresh
 */
export function keepFresh(left, refresh, pauseMs = REFRESH_MS) {
  const box = problemBox();
  const turn = async (isFirst = false) => {
    if (left.aborted) return;
    const isBeingCopied = String(getSelection()) !== "";
    if (isFirst || !(document.hidden || isBeingCopied)) await attempt(box, refresh);
    setTimeout(turn, pauseMs);
  };
  turn(true);
  return box;
}

/**
 * Opens a dialog, which closes when its action succeeds.
 * @param {string} name
 * @param {Child[]} content
 * @param {[verb: string, act: () => Promise<unknown>, className?: string]} [action]
 */
export function dialogue(name, content, action) {
  const box = problemBox();
  const submit = h(
    "button",
    { type: "submit", hidden: !action, className: action?.[2] ?? "" },
    action?.[0],
  );
  const close = button(action ? "Cancel" : "Close", () => dialog.close());
  const form = h("form", {}, h("h2", {}, name), ...content, box, h("div", "bar", close, submit));
  const dialog = h("dialog", { ariaLabel: name }, form);
  const closed = new AbortController();
  dialog.onclose = () => {
    closed.abort();
    dialog.remove();
  };
  form.onsubmit = async (event) => {
    event.preventDefault();
    submit.disabled = true;
    await attempt(box, () => action?.[1]().then(() => dialog.close()));
    submit.disabled = false;
  };
  document.querySelector("main")?.append(dialog);
  dialog.showModal();
  return { form, submit, box, closed: closed.signal };
}

/**
 * Opens a dialog that shows what an action will do. The action can be confirmed only after that.
 * @template Plan
 * @param {string} name
 * @param {(over: AbortSignal) => Promise<Plan>} look
 * @param {(plan: Plan) => {content: Child[], isEmpty?: boolean, isHarmless?: boolean}} show
 * @param {[verb: string, act: (plan: Plan) => Promise<unknown>]} action
 * @param {Child[]} [fields] inputs on which the plan depends
 * @param {boolean} [waits] whether the plan is made only when the user presses Preview
 */
export function previewed(name, look, show, [verb, act], fields = [], waits = false) {
  const preview = h("div", { role: "status" });
  /** @type {{plan: Plan} | undefined} */
  let shown;
  const inputs = h("div", { oninput: () => (waits ? discard() : refresh()) }, ...fields);
  const dialog = dialogue(name, [inputs, preview], [verb, async () => shown && act(shown.plan)]);
  const { form, submit, box } = dialog;
  const [next, confirm] = [oneAtATime(dialog.closed), form.onsubmit];
  form.onsubmit = (event) => {
    event.preventDefault();
    return shown ? confirm?.call(form, event) : refresh();
  };
  // A key that is held down or a double click must not confirm a plan that has only just appeared.
  form.onkeydown = (event) => {
    if (event.repeat && event.key === "Enter") event.preventDefault();
  };
  submit.onclick = (event) => event.detail < 2;

  function discard() {
    shown = undefined;
    fill(preview);
    if (waits) Object.assign(submit, { textContent: "Preview", className: "", disabled: false });
    else submit.disabled = true;
    return next();
  }

  function refresh() {
    const over = discard();
    fill(preview, h("p", "faint", "Checking…"));
    attempt(box, async () => {
      const plan = await look(over).finally(() => {
        over.throwIfAborted();
        fill(preview);
      });
      const { content, isEmpty = false, isHarmless } = show(plan);
      shown = { plan };
      fill(preview, ...content);
      Object.assign(submit, {
        textContent: verb,
        disabled: isEmpty,
        className: isHarmless ? "" : "danger",
      });
      // If the plan is too long for the screen, its summary matters more than the button.
      if (waits)
        for (const one of [submit, preview.firstElementChild])
          one?.scrollIntoView({ block: "nearest" });
    });
  }

  if (waits) discard();
  else refresh();
  return { ...dialog, refresh, discard };
}

/**
 * Like `previewed`, for a form that the user fills in first.
 * @type {typeof previewed}
 */
export const planned = (name, look, show, action, fields) =>
  previewed(name, look, show, action, fields, true);

/**
 * Opens a dialog for one request, which is sent after its dry run has been shown.
 * @param {string} name
 * @param {() => [method: string, url: string, body?: unknown]} request
 * @param {(plan: any) => Child[]} show
 * @param {[verb: string, done: (answer: any) => unknown]} action
 * @param {Child[]} [fields] the form from which the request is made
 */
export function checked(name, request, show, [verb, done], fields = []) {
  const isForm = fields.length > 0;
  previewed(
    name,
    () => dryRun(...request()),
    (plan) => ({ content: show(plan), isHarmless: isForm }),
    [verb, () => ask(...request()).then(done)],
    fields,
    isForm,
  );
}

/** @param {string} topic whose name must be typed before it loses data */
export function confirmation(topic) {
  const typed = h("input", { required: true });
  const check = () => {
    if (typed.value !== topic)
      throw new Problem({ detail: "the name does not match", hint: `type ${topic}` });
  };
  return { input: field("Type the topic's name", typed), check };
}
