// The records of a topic: browse from a position, search, follow live, and produce.

import { Problem, ask, path, query } from "./api.js";
import {
  attempt,
  button,
  choice,
  dialogue,
  field,
  fill,
  h,
  placeFields,
  problemBox,
  table,
} from "./dom.js";
import { count, indented, time } from "./format.js";

/**
 * @typedef {string | {base64: string} | null} Bytes
 * @typedef {{partition: number, offset: number, timestamp: number, key: Bytes, value: Bytes,
 *   headers: {key: Bytes, value: Bytes}[], key_bytes?: Bytes,
 *   key_schema_id?: number | string, value_schema_id?: number | string}} Message
 * @typedef {{records: Message[], cursor: string, done: boolean, scanned: number}} Page
 */

/** Decoded records are requested as text, because numbers may exceed JavaScript's precision. */
export const DECODED = { decode: "text" };
const PAGE_RECORDS = 100;
/** The newest records are found by reading about this many from the ends of all partitions. */
const ENDS_RECORDS = 2000;
const LETTERS_IN_A_ROW = 200;
const LIVE_DRAW_MS = 200;

/** @type {import("./dom.js").Column<Message>[]} */
export const COLUMNS = [
  ["Partition", (one) => one.partition, "number"],
  ["Offset", (one) => button(String(one.offset), () => inspect(one)), "number"],
  ["Local time", (one) => time(one.timestamp)],
  ["Key", (one) => brief(one.key, "none"), "text"],
  ["Value", (one) => brief(one.value, "tombstone"), "text"],
];

/** @type {(a: Message, b: Message) => number} */
const newestFirst = (a, b) => b.timestamp - a.timestamp || b.offset - a.offset;

/** @type {import("./main.js").Page} */
export function messages(left, topic) {
  const { fields, place } = placeFields("From", [
    ["newest", "The newest"],
    ["start", "The start"],
  ]);
  const partition = choice([["", "All"]]);
  const [key, text] = [h("input", { type: "search" }), h("input", { type: "search" })];
  const live = button("Live", () => (live.ariaPressed === "true" ? pause() : follow()));
  const [problem, list] = [problemBox(), h("div")];
  const status = h("p", { className: "faint", role: "status" });
  const more = h("button", { hidden: true }, "Next page");
  const wanted = () => ({
    partition: partition.value,
    key: key.value,
    match: text.value,
    ...DECODED,
  });
  /** @param {Message[]} records */
  const draw = (records) => fill(list, table(records, COLUMNS, "No records."));
  let reading = new AbortController();
  left.addEventListener("abort", () => reading.abort());

  /** Cancels the running search or stream. Returns the abort signal for the next one. */
  function begin() {
    reading.abort();
    reading = new AbortController();
    live.ariaPressed = "false";
    more.hidden = true;
    return reading.signal;
  }

  function pause() {
    begin();
    fill(status, "Paused.");
  }

  /** @param {Record<string, string>} asked */
  async function read(asked) {
    const over = begin();
    const isNewest = asked.from.startsWith("-");
    /** @type {Message[]} */
    let records = [];
    let [cursor, scanned, done] = [asked.cursor ?? "", 0, false];
    while (!done && (isNewest ? scanned < 2 * ENDS_RECORDS : records.length < PAGE_RECORDS)) {
      const limit = String(isNewest ? 2 * ENDS_RECORDS : PAGE_RECORDS - records.length);
      const url = path`api/v1/topics/${topic}/records` + query({ ...asked, cursor, limit });
      /** @type {Page} */
      const page = await ask("GET", url);
      if (over.aborted) return;
      ({ cursor, done } = page);
      scanned += page.scanned;
      records.push(...page.records);
      if (isNewest) records = records.sort(newestFirst).slice(0, PAGE_RECORDS);
      draw(records);
      const end = done ? ", up to the end" : " so far";
      const found = `${count(records.length)} of ${count(scanned)} records read${end}.`;
      fill(status, isNewest ? `The newest ${count(records.length)}.` : found);
    }
    more.hidden = done || isNewest;
    more.onclick = () => attempt(problem, () => read({ ...asked, cursor }));
  }

  function show() {
    const partitions = partition.value ? 1 : partition.length - 1;
    const each = Math.min(PAGE_RECORDS, Math.ceil(ENDS_RECORDS / partitions));
    // A search covers the whole topic, not only its newest records.
    const unplaced = key.value || text.value ? "start" : `-${each}`;
    return read({ ...wanted(), from: place() === "newest" ? unplaced : place() });
  }

  function follow() {
    const over = begin();
    live.ariaPressed = "true";
    tail(path`api/v1/topics/${topic}/stream` + query(wanted()), over, status, draw);
  }

  /** @param {Message} stored */
  async function written(stored) {
    if (live.ariaPressed === "true") return;
    if (form.checkValidity()) await attempt(problem, show);
    fill(status, `Stored in partition ${stored.partition} at offset ${stored.offset}.`);
  }

  const form = h("form", "bar", ...fields, field("Partition", partition));
  form.append(field("Key is", key), field("Contains", text));
  form.append(h("button", { type: "submit" }, "Show"), live);
  form.append(button("Produce", () => produce(topic, written)));
  form.onsubmit = (event) => {
    event.preventDefault();
    attempt(problem, show);
  };
  const untouched = reading.signal;
  attempt(problem, async () => {
    /** @type {import("./topics.js").Partition[]} */
    const all = (await ask("GET", path`admin/topics/${topic}`)).partitions;
    partition.append(...all.map((one) => h("option", {}, one.partition)));
    if (!untouched.aborted && form.checkValidity()) await show();
  });
  return [form, problem, status, list, h("div", "bar", more)];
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

/** @type {(bytes: Bytes, none: string) => HTMLElement} */
export function brief(bytes, none) {
  if (bytes === null) return h("em", "faint", none);
  const text = typeof bytes === "string" ? bytes : bytes.base64;
  const cut = text.length > LETTERS_IN_A_ROW ? `${text.slice(0, LETTERS_IN_A_ROW)}…` : text;
  return h("code", {}, typeof bytes !== "string" && h("em", "faint", "base64 "), cut);
}

/** @param {Bytes} bytes */
function whole(bytes) {
  if (bytes === null) return h("pre", {}, h("em", "faint", "null"));
  if (typeof bytes === "string") return h("pre", {}, indented(bytes));
  return h("pre", {}, h("em", "faint", "base64 "), bytes.base64);
}

/** @param {Message} one */
function inspect({ partition, offset, timestamp, key, value, headers, ...ids }) {
  /** @param {number | string} [id] */
  const by = (id) => id && h("span", "faint", `, decoded with schema ${id}`);
  dialogue(`Partition ${partition}, offset ${offset}`, [
    h("p", "faint", time(timestamp)),
    h("div", {}, "Key", by(ids.key_schema_id), whole(key)),
    h("div", {}, "Value", by(ids.value_schema_id), whole(value)),
    ...headers.map((one) => h("div", {}, "Header ", brief(one.key, ""), whole(one.value))),
  ]);
}

/**
 * @param {string} topic
 * @param {(stored: Message) => void} written
 */
function produce(topic, written) {
  const [key, value] = [h("input", { placeholder: "none" }), h("textarea", { rows: 6 })];
  const headers = h("textarea", { rows: 2, placeholder: "name=value, one per line" });
  const partition = h("input", { type: "number", min: "0", placeholder: "chosen by key" });
  /** @param {string} line */
  const header = (line) => {
    const at = line.indexOf("=");
    if (at < 1)
      throw new Problem({ detail: `"${line}" is not a valid header`, hint: "write name=value" });
    return { key: line.slice(0, at), value: line.slice(at + 1) };
  };
  const send = async () => {
    const stored = await ask("POST", path`produce/${topic}`, {
      key: key.value || null,
      value: value.value,
      headers: headers.value
        .split("\n")
        .filter((line) => line.trim())
        .map(header),
      partition: partition.value ? partition.valueAsNumber : null,
    });
    written(stored);
  };
  const fields = [field("Key", key), field("Value", value), field("Headers", headers)];
  dialogue(`Produce to ${topic}`, [...fields, field("Partition", partition)], ["Send", send]);
}
