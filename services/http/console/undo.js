// Undoes the chosen writes of a period, after the server's plan for that.

import { reload } from "./address.js";
import { ask, dryRun, path, query } from "./api.js";
import { formats } from "./data_formats.js";
import { button, choice, dialogue, field, h, p, planned } from "./dom.js";
import { counted } from "./format.js";
import { hasWriter } from "./origin.js";
import { cutAt, parseCut, zoned } from "./times.js";
import { hasAction, isComplete, shownPlan, shownResult } from "./undo_report.js";
import { ruleFields } from "./undo_rules.js";
import { brief } from "./values.js";

/**
 * @typedef {import("./undo_report.js").Report} Report
 * @typedef {import("./undo_rules.js").Rules & {from: string, to: string, prefix?: string,
 *   keys?: import("./values.js").Bytes[], users?: string[], client_ids?: string[],
 *   headers?: string[], producer_ids?: number[], where?: string[], fields?: string[],
 *   conflicts?: string, live?: boolean}} Request the body of the HTTP request
 * @typedef {{note?: string, waits?: boolean, showResult?: () => unknown}} Options With `waits`, the
 *   first plan is made only when the user asks for it. `showResult` replaces the page afterwards.
 */

/** @param {string} cut */
const cutInput = (cut) =>
  h("input", { required: true, value: cut.endsWith("Z") ? zoned(Date.parse(cut)) : cut });

/** @type {(list: (string | number)[] | undefined, placeholder?: string) => HTMLInputElement} */
const listInput = (list, placeholder = "") =>
  h("input", { value: String(list?.[0] ?? ""), placeholder });

/** @param {HTMLInputElement} input */
const listOf = (input) => (input.value.trim() ? [input.value.trim()] : undefined);

/**
 * Says which conditions of a request have no input. Keys may have any characters, which an input
 * would change.
 * @param {Request} request
 */
const fixedConditions = ({ keys, prefix }) => [
  keys && p(`Only the ${counted(keys.length, "ticked key")}.`),
  prefix && p("Only the keys that begin with ", brief(prefix, ""), "."),
];

/**
 * Returns the choice of the writer, which offers those of the period once they are loaded.
 * @type {(topic: string, initial: Request) => {element: HTMLSelectElement, values: () => object}}
 */
function writerChoice(topic, { users, client_ids, from, to }) {
  /** @type {(user: string, client: string) => [string, string]} */
  const option = (user, client) => [JSON.stringify([user, client]), `${client} (${user})`];
  const named = users && client_ids ? [option(users[0], client_ids[0])] : [];
  const element = choice([["", "Any writer"], ...named]);
  element.value = named[0]?.[0] ?? "";
  /** @param {import("./writers.js").Writers} answer */
  const offer = ({ writers }) => {
    const known = writers
      .filter(hasWriter)
      .map((one) => option(one.user ?? "", one.client_id ?? ""));
    element.append(...known.map(([value, text]) => h("option", { value }, text)));
  };
  // A topic without a window knows no writers, and the other conditions still work.
  if (named.length === 0)
    ask("GET", path`state/${topic}/writers` + query({ from, to })).then(offer, () => {});
  const values = () => {
    const [user, client] = element.value ? JSON.parse(element.value) : [];
    return { users: user === undefined ? undefined : [user], client_ids: user && [client] };
  };
  return { element, values };
}

/**
 * Opens the dialog of an undo, whose inputs begin with the values of `initial`.
 * @type {(topic: string, initial: Request, options?: Options) => void}
 */
export function undo(topic, initial, options = {}) {
  const url = path`state/${topic}/undo`;
  const [from, to] = [cutInput(initial.from), cutInput(initial.to)];
  const writer = writerChoice(topic, initial);
  const header = listInput(initial.headers, "name=value");
  const producer = Object.assign(listInput(initial.producer_ids), {
    inputMode: "numeric",
    pattern: "[0-9]{1,16}",
  });
  const [where, only] = [listInput(initial.where, "field=value"), listInput(initial.fields)];
  const side = choice([
    ["later", "Keep the later value"],
    ["earlier", "Put the earlier value back"],
  ]);
  side.value = initial.conflicts ?? "later";
  const mode = choice([
    ["live", "Live, beside other writers"],
    ["transaction", "As one transaction"],
  ]);
  mode.value = initial.live === false ? "transaction" : "live";
  const rules = ruleFields(initial, () => dialog.refresh());

  /** @param {AbortSignal} over */
  async function look(over) {
    const cuts = await Promise.all([from, to].map((input) => parseCut(input.value, over)));
    /** @type {Request} */
    const request = {
      ...initial,
      ...formats(topic),
      ...rules.values(),
      ...writer.values(),
      from: cuts[0].cut,
      to: cuts[1].cut,
      headers: listOf(header),
      producer_ids: listOf(producer)?.map(Number),
      where: listOf(where),
      fields: listOf(only),
      conflicts: side.value,
      live: mode.value === "live",
    };
    /** @type {Report} */
    const plan = await dryRun("POST", url, request, over);
    // An age or `latest` would name another cut when the plan is applied.
    return { plan, request: { ...request, from: plan.from, to: plan.to } };
  }

  /** @param {{plan: Report, request: Request}} planned */
  function preview({ plan, request }) {
    plan.always_changed.forEach(rules.offer);
    const asTransaction = () => {
      mode.value = "transaction";
      dialog.refresh();
    };
    const offer =
      hasAction(plan, "scattered") && p(button("Plan as one transaction", asTransaction));
    const content = shownPlan(plan, request.conflicts === "earlier", offer);
    return { isEmpty: plan.keys === 0, content };
  }

  /** @param {{plan: Report, request: Request}} planned */
  async function act({ plan, request }) {
    // A transaction may leave keys out only if the user has seen that in the plan.
    const partial = !request.live && (plan.unknown > 0 || plan.lacks_writes);
    /** @type {import("./timeline.js").Activity} */
    const { newest_ms } = await ask("GET", path`state/${topic}/activity?intervals=1`);
    const done = await ask("POST", url, { ...request, partial, plan: plan.plan }).catch((error) => {
      dialog.discard();
      throw error;
    });
    const showResult = options.showResult ?? (() => showChanges(topic, cutAt(newest_ms)));
    result(topic, request, done, showResult);
  }

  const inputs = h(
    "div",
    // In an input, the focus would let a second Enter confirm a plan that nobody has read.
    { className: "wide", tabIndex: -1, autofocus: !options.waits },
    p("This undoes the writes between From and To that meet all these conditions."),
    ...fixedConditions(initial),
    options.note && h("p", "warning", options.note),
    h(
      "div",
      "bar inputs",
      ...[field("From", from), field("To", to)].map((one) =>
        Object.assign(one, { className: "cut" }),
      ),
      field("Writer", writer.element),
      field("Only the field", only),
      field("Header", header),
      field("Producer id", producer),
      field("Where", where),
      field("If changed again since", side),
      field("Apply", mode),
    ),
    rules.element,
  );
  const dialog = planned(`Undo writes in ${topic}`, look, preview, ["Undo", act], [inputs]);
  if (!options.waits) dialog.refresh();
}

/**
 * Goes to the changes since a cut. Unlike a link, it also reloads a page that has this URL.
 * @type {(topic: string, from: string) => void}
 */
function showChanges(topic, from) {
  history.pushState(null, "", path`#/topics/${topic}/diff` + query({ from }));
  reload();
}

/** @type {(topic: string, request: Request, done: Report, showResult: () => unknown) => void} */
function result(topic, request, done, showResult) {
  const isScattered = hasAction(done, "scattered");
  const again = () => undo(topic, { ...request, live: !isScattered }, { showResult });
  const offer =
    done.remaining > 0 &&
    p(button(isScattered ? "Plan the rest as one transaction" : "Plan the rest", again));
  const { form, closed } = dialogue(
    isComplete(done) ? "Undone" : "The undo is incomplete",
    shownResult(done, request.conflicts === "earlier", offer),
  );
  // The focus on Close has scrolled a long list to its end, past the verdict.
  form.parentElement?.scrollTo(0, 0);
  // The page behind the dialog still shows the faults.
  closed.onabort = showResult;
}
