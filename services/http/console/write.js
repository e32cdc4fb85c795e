// The broker's plan for writing one record, and the write that follows it.

import { ask, path, query } from "./api.js";
import { h, p, sentences } from "./dom.js";
import { brief, change } from "./values.js";

/**
 * @typedef {import("./values.js").Message} Message
 * @typedef {Pick<Message, "key" | "value" | "headers"> & {partition?: number | null}} Written
 * @typedef {import("./values.js").Fields & {partition: number | null, chosen_by: string,
 *   last: Message | null, warnings: string[], message: Written,
 *   send: () => Promise<Message>}} WritePlan
 */

/** @type {(topic: string, record: Written, over: AbortSignal, options?: Record<string, string>) => Promise<WritePlan>} */
export async function planWrite(topic, { key, value, headers, partition }, over, options = {}) {
  const [url, message] = [path`produce/${topic}`, { key, value, headers, partition }];
  const plan = await ask("POST", `${url}/plan${query(options)}`, message, over);
  const send = () => ask("POST", url + query(options), { ...message, partition: plan.partition });
  return { ...plan, message, send };
}

/** @type {(plan: WritePlan, value?: import("./values.js").Bytes) => import("./dom.js").Child[]} */
export function shownWrite(plan, value = plan.message.value) {
  const { partition, last } = plan;
  const why = { key: ", which has its key", hash: ", by the hash of its key" }[plan.chosen_by];
  const target = partition === null ? "any partition" : `partition ${partition}${why ?? ""}`;
  return [
    p(`The ${value === null ? "tombstone" : "record"} goes to ${target}.`),
    ...sentences(plan.warnings),
    last &&
      h(
        "div",
        "card",
        p(
          "Compared with the last record of ",
          brief(last.key, ""),
          `, at ${last.partition}:${last.offset}:`,
        ),
        change(last.value, value, plan),
      ),
  ];
}

/**
 * Reads the stored bytes of a record, because a listed one may be decoded.
 * @type {(topic: string, partition: number, offset: number) => Promise<Message | undefined>}
 */
export async function storedRecord(topic, partition, offset) {
  const range = { cursor: `${partition}:${offset}`, before: `${partition}:${offset + 1}` };
  for (;;) {
    const { records, done } = await ask("GET", path`api/v1/topics/${topic}/records` + query(range));
    if (done || records.length > 0) return records[0];
  }
}
