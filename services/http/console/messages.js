// The records of a topic: browse from a position, filter, and follow live.

import { parameter, remember } from "./address.js";
import { ask, oneAtATime, path, query } from "./api.js";
import { decoding } from "./data_formats.js";
import {
  attempt,
  barForm,
  button,
  checkField,
  choice,
  field,
  fill,
  h,
  problemBox,
  statusLine,
  table,
  update,
} from "./dom.js";
import { downloads } from "./download.js";
import { time } from "./format.js";
import { hasSchema, produce } from "./produce.js";
import { inspect } from "./record.js";
import { action } from "./rights.js";
import { PAGE_RECORDS, backwards, forwards, heldBackNote } from "./scan.js";
import { placeFields } from "./times.js";
import { brief, valueCell } from "./values.js";

/** @typedef {import("./values.js").Message} Message */

const LIVE_DRAW_MS = 200;
const FILTER_HELP = 'Terms such as: status=paid amount>100 key~ab header.source=web "any text"';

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

  /**
   * @param {import("./scan.js").Scan} scan
   * @param {string} all the URL of all matching records
   */
  async function read(scan, all) {
    const over = begin();
    let isEmpty = true;
    [more.onclick, scanning.hidden] = [null, false];
    progress.removeAttribute("value");
    fill(status, "Reading…");
    try {
      for await (const found of scan(over)) {
        const { records, following } = found;
        isEmpty = records.length === 0;
        draw(records);
        // A file is in log order, so that importing it leaves each key with its newest value.
        const saved = records.toSorted((a, b) => a.partition - b.partition || a.offset - b.offset);
        update(below, ...(isEmpty ? [] : downloads(topic, saved, all)));
        progress.value = found.progress;
        fill(status, found.text, h("span", "warning", heldBackNote(found)));
        more.onclick = following ? () => attempt(problem, () => read(following, all)) : null;
      }
      more.hidden = !more.onclick;
    } catch (error) {
      if (!over.aborted && isEmpty) [list, below, status].forEach((part) => fill(part));
      throw error;
    } finally {
      if (!over.aborted) scanning.hidden = true;
    }
  }

  async function show() {
    const chosen = await place(begin());
    const isNewest = chosen === "newest";
    remember({ from: isNewest ? "" : chosen });
    const asked = { ...wanted(), from: isNewest ? "start" : chosen };
    const all =
      path`api/v1/topics/${topic}/stream` +
      query({ ...asked, until: "end", ...decoding(topic, "json") });
    return read((isNewest ? backwards : forwards)(topic, asked), all);
  }

  function follow() {
    const over = begin();
    live.ariaPressed = "true";
    fill(below);
    tail(
      path`api/v1/topics/${topic}/stream` + query({ ...wanted(), ...decoding(topic) }),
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
