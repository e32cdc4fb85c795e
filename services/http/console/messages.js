// The records of a topic: browse from a position, filter, and follow live.

import { parameter, remember } from "./address.js";
import { ask, oneAtATime, path, query } from "./api.js";
import {
  attempt,
  barForm,
  button,
  checkField,
  choice,
  field,
  fill,
  h,
  placeFields,
  problemBox,
  statusLine,
  table,
  update,
} from "./dom.js";
import { downloads } from "./download.js";
import { count, counted, time } from "./format.js";
import { hasSchema, produce } from "./produce.js";
import { inspect } from "./record.js";
import { action } from "./rights.js";
import { DECODED, brief, valueCell } from "./values.js";

/**
 * @typedef {import("./values.js").Message} Message
 * @typedef {{records: Message[], cursor: string, done: boolean, scanned: number,
 *   remaining: number}} Page
 */

const PAGE_RECORDS = 100;
/** The newest records are found by reading about this many from the ends of all partitions. */
const ENDS_RECORDS = 2000;
const LIVE_DRAW_MS = 200;
const FILTER_HELP = 'Terms such as: status=paid amount>100 key~ab header.source=web "any text"';

/** @type {(a: Message, b: Message) => number} */
const newestFirst = (a, b) => b.timestamp - a.timestamp || b.offset - a.offset;

/** @type {import("./main.js").Page} */
export function messages(left, topic) {
  const { fields, place } = placeFields(
    "From",
    [
      ["newest", "The newest"],
      ["start", "The start"],
    ],
    parameter("from"),
  );
  const partition = choice([["", "All"]]);
  const terms = h("input", {
    type: "search",
    value: parameter("filter"),
    placeholder: "status=paid amount>100 key~ab",
    title: FILTER_HELP,
  });
  const matchCase = h("input", { checked: parameter("match_case") === "true" });
  const live = button("Live", () => (live.ariaPressed === "true" ? stop("Paused.") : follow()));
  const [problem, status, list, below] = [problemBox(), statusLine(), h("div"), h("div", "bar")];
  const progress = h("progress", { ariaLabel: "Progress of the scan" });
  const cancel = button("Cancel", () => stop(`Cancelled: ${status.textContent}`));
  const scanning = h("div", { className: "bar", hidden: true }, progress, cancel);
  const more = h("button", { hidden: true }, "Next page");
  const next = oneAtATime(left);
  let [isTyped, isUntouched] = [false, true];

  /** Returns the filters, and keeps them in the URL. */
  function wanted() {
    const values = {
      partition: partition.value,
      filter: terms.value.trim(),
      match_case: matchCase.checked ? "true" : "",
    };
    remember(values);
    return values;
  }

  /** @param {Message[]} records */
  function draw(records) {
    /** @type {import("./dom.js").Column<Message>[]} */
    const columns = [
      ["Partition", (one) => one.partition, "number"],
      ["Offset", (one) => button(String(one.offset), () => inspect(topic, one, written)), "number"],
      ["Local time", (one) => time(one.timestamp)],
      ["Key", (one) => brief(one.key, "none"), "text"],
      ["Value", (one) => valueCell(one, isTyped), "text"],
    ];
    update(list, table(records, columns, "No records."));
  }

  /** Cancels the running scan or stream. Returns the abort signal for the next one. */
  function begin() {
    live.ariaPressed = "false";
    isUntouched = false;
    more.hidden = scanning.hidden = true;
    return next();
  }

  /** @param {string} text */
  function stop(text) {
    const canContinue = !scanning.hidden && more.onclick !== null;
    begin();
    more.hidden = !canContinue;
    fill(status, text);
  }

  /** @param {Record<string, string>} asked */
  async function read(asked) {
    const over = begin();
    const isNewest = asked.from.startsWith("-");
    const from = isNewest ? "start" : asked.from;
    const all =
      path`api/v1/topics/${topic}/stream` +
      query({ ...asked, from, cursor: "", until: "end", decode: "json" });
    /** @type {Message[]} */
    let records = [];
    let [cursor, scanned, done] = [asked.cursor ?? "", 0, false];
    [more.onclick, scanning.hidden] = [null, isNewest];
    progress.removeAttribute("value");
    fill(status, "Reading…");
    try {
      while (!done && (isNewest ? scanned < 2 * ENDS_RECORDS : records.length < PAGE_RECORDS)) {
        const limit = String(isNewest ? 2 * ENDS_RECORDS : PAGE_RECORDS - records.length);
        const url =
          path`api/v1/topics/${topic}/records` + query({ ...asked, ...DECODED, cursor, limit });
        /** @type {Page} */
        const page = await ask("GET", url, undefined, over);
        ({ cursor, done } = page);
        scanned += page.scanned;
        records.push(...page.records);
        if (isNewest) records = records.sort(newestFirst).slice(0, PAGE_RECORDS);
        draw(records);
        update(below, ...(records.length > 0 ? downloads(topic, records, all) : []));
        progress.value = scanned / Math.max(1, scanned + page.remaining);
        const end = done ? ", up to the end" : `, ${count(page.remaining)} left`;
        const found = `${count(records.length)} of ${count(scanned)} records match${end}.`;
        fill(status, isNewest ? `The newest ${counted(records.length, "record")}.` : found);
        more.onclick = () => attempt(problem, () => read({ ...asked, cursor }));
      }
      more.hidden = done || isNewest;
    } catch (error) {
      if (!over.aborted && records.length === 0)
        [list, below, status].forEach((part) => fill(part));
      throw error;
    } finally {
      if (!over.aborted) scanning.hidden = true;
    }
  }

  function show() {
    const partitions = partition.value ? 1 : partition.length - 1;
    const each = Math.min(PAGE_RECORDS, Math.ceil(ENDS_RECORDS / partitions));
    // A filter covers the whole topic, not only its newest records.
    const unplaced = terms.value.trim() ? "start" : `-${each}`;
    remember({ from: place() === "newest" ? "" : place() });
    return read({ ...wanted(), from: place() === "newest" ? unplaced : place() });
  }

  function follow() {
    const over = begin();
    live.ariaPressed = "true";
    fill(below);
    tail(
      path`api/v1/topics/${topic}/stream` + query({ ...wanted(), ...DECODED }),
      over,
      status,
      draw,
    );
  }

  /** @param {Message} stored */
  async function written(stored) {
    if (live.ariaPressed === "true") return;
    if (form.checkValidity()) await attempt(problem, show);
    fill(status, `Stored in partition ${stored.partition} at offset ${stored.offset}.`);
  }

  const form = barForm(
    () => attempt(problem, show),
    ...fields,
    field("Partition", partition),
    Object.assign(field("Filter", terms), { className: "grow" }),
    checkField("Match case", matchCase),
    h("button", { type: "submit" }, "Show"),
    live,
    action("Produce", ["WRITE", "topic"], () => produce(topic, written)),
  );
  attempt(problem, async () => {
    /** @type {[{partitions: import("./topics.js").Partition[]}, boolean]} */
    const [described, typed] = await Promise.all([
      ask("GET", path`admin/topics/${topic}`, undefined, left),
      hasSchema(topic),
    ]);
    left.throwIfAborted();
    isTyped = typed;
    partition.append(...described.partitions.map((one) => h("option", {}, one.partition)));
    if (isUntouched) partition.value = parameter("partition");
    if (isUntouched && form.checkValidity()) await show();
  });
  return [form, problem, status, scanning, list, h("div", "bar", more), below];
}

/**
 * Shows the most recently received records. After an interruption the browser resumes the stream.
 * @param {string} url
 * @param {AbortSignal} over
 * @param {Element} status
 * @param {(records: Message[]) => void} draw
 */
function tail(url, over, status, draw) {
  const source = new EventSource(url);
  /** @type {string[]} */
  const last = [];
  let why = "the broker does not respond";
  source.onopen = () => fill(status, "Live: new records appear on top.");
  source.onmessage = ({ data }) => {
    if (last.unshift(data) > PAGE_RECORDS) last.pop();
  };
  source.addEventListener("problem", ({ data }) => (why = JSON.parse(data).detail));
  source.onerror = () => {
    const next =
      source.readyState === EventSource.CLOSED ? "Press Live to restart" : "Trying again";
    fill(status, h("span", "bad", `Interrupted: ${why}. ${next}.`));
  };
  const timer = setInterval(() => draw(last.map((data) => JSON.parse(data))), LIVE_DRAW_MS);
  over.addEventListener("abort", () => {
    source.close();
    clearInterval(timer);
  });
}
