// Finds one screen of records, forwards from a position or backwards from the ends of a topic.

import { Problem, ask, path, query } from "./api.js";
import { decoding } from "./data_formats.js";
import { count, counted } from "./format.js";

/**
 * @typedef {import("./values.js").Message} Message
 * @typedef {{records: Message[], cursor: string, done: boolean, scanned: number,
 *   remaining: number, ended: string, held_back: number}} Page
 * @typedef {{records: Message[], progress: number, text: string, heldBack: number,
 *   following?: Scan}} Found
 * @typedef {(over: AbortSignal) => AsyncGenerator<Found>} Scan yields what it has found so far
 */

export const PAGE_RECORDS = 100;
/** The first step backwards reads about this many records, from all partitions together. */
const ENDS_RECORDS = 2000;
const STEP_RECORDS_MAX = 50_000;
/** This limits the length of a URL. */
const PARTITIONS_PER_STEP = 200;

/** @type {(topic: string, asked: Record<string, string>, over: AbortSignal) => Promise<Page>} */
const readPage = (topic, asked, over) =>
  ask(
    "GET",
    path`api/v1/topics/${topic}/records` + query({ ...asked, ...decoding(topic) }),
    undefined,
    over,
  );

/** @param {Found} found */
export const heldBackNote = ({ heldBack }) =>
  heldBack > 0 && ` An open transaction holds back up to ${counted(heldBack, "later record")}.`;

/** @type {(topic: string, asked: Record<string, string>) => Scan} */
export const forwards = (topic, asked) =>
  async function* (over) {
    /** @type {Message[]} */
    const records = [];
    let [cursor, scanned, done] = [asked.cursor ?? "", 0, false];
    while (!done && records.length < PAGE_RECORDS) {
      const limit = String(PAGE_RECORDS - records.length);
      const page = await readPage(topic, { ...asked, cursor, limit }, over);
      ({ cursor, done } = page);
      scanned += page.scanned;
      records.push(...page.records);
      const end =
        { end: ", up to the end", open_transaction: "" }[page.ended] ??
        `, ${count(page.remaining)} left`;
      yield {
        records,
        progress: scanned / Math.max(1, scanned + page.remaining),
        text: `${count(records.length)} of ${count(scanned)} records match${end}.`,
        heldBack: page.held_back,
        following: page.ended === "end" ? undefined : forwards(topic, { ...asked, cursor }),
      };
    }
  };

/**
 * Merges lists that are in descending offset order, and returns the newest screen of records.
 * @param {Message[][]} lists
 */
function newestOf(lists) {
  const rest = lists.filter((list) => list.length > 0).map((list) => [...list]);
  /** @param {Message[]} list */
  const head = (list) => list[0]?.timestamp ?? -Infinity;
  return Array.from({ length: PAGE_RECORDS }).flatMap(
    () => rest.reduce((best, list) => (head(list) > head(best) ? list : best), []).shift() ?? [],
  );
}

/**
 * Reads each partition backwards in growing steps, until it has a match that is too old to be shown.
 * @type {(topic: string, asked: Record<string, string>, ends?: Map<number, number>) => Scan}
 */
export const backwards = (topic, asked, ends) =>
  async function* (over) {
    /** @type {{partitions: import("./topics.js").Partition[]}} */
    const { partitions } = await ask("GET", path`admin/topics/${topic}`, undefined, over);
    const all = partitions
      .filter((one) => !asked.partition || asked.partition === String(one.partition))
      .map(({ partition, start_offset, end_offset }) => ({
        partition,
        start: start_offset ?? 0,
        // The records from here on have been read.
        end: (ends ? (ends.get(partition) ?? 0) : end_offset) ?? fail(partition),
        step: Math.min(PAGE_RECORDS + 1, Math.ceil(ENDS_RECORDS / partitions.length)),
        found: /** @type {Message[]} */ ([]),
      }));
    let [open, scanned, heldBack] = [all, 0, 0];
    while (open.length > 0) {
      const some = open.slice(0, PARTITIONS_PER_STEP);
      const offsets = () => some.map((one) => `${one.partition}:${one.end}`).join(",");
      const before = offsets();
      for (const one of some) {
        one.end = Math.max(one.start, one.end - one.step);
        one.step = Math.min(4 * one.step, Math.ceil(STEP_RECORDS_MAX / some.length));
      }
      for (let [cursor, done] = [offsets(), false]; !done;) {
        const page = await readPage(
          topic,
          { ...asked, cursor, before, limit: String(ENDS_RECORDS) },
          over,
        );
        ({ cursor, done } = page);
        scanned += page.scanned;
        heldBack += done ? page.held_back : 0;
        for (const one of some) {
          one.found.push(...page.records.filter(({ partition }) => partition === one.partition));
          one.found.sort((a, b) => b.offset - a.offset).splice(PAGE_RECORDS + 1);
        }
      }
      const records = newestOf(all.map((one) => one.found));
      /** @param {(typeof all)[0]} one */
      const unlisted = (one) => one.found.find((record) => !records.includes(record));
      open = all.filter((one) => one.end > one.start && !unlisted(one));
      const left = open.reduce((sum, one) => sum + one.end - one.start, 0);
      const hasMore = left > 0 || all.some(unlisted);
      const next = new Map(
        all.map((one) => [one.partition, (unlisted(one)?.offset ?? one.end - 1) + 1]),
      );
      const matching = `${count(records.length)} of ${count(scanned)} records match`;
      const newest = `The ${ends ? "previous" : "newest"} ${counted(records.length, asked.filter ? "matching record" : "record")}.`;
      const whole = asked.filter && !hasMore ? `${matching}, back to the start.` : newest;
      yield {
        records,
        progress: scanned / Math.max(1, scanned + left),
        text: left > 0 ? `${matching}, ${count(left)} left.` : whole,
        heldBack,
        following: hasMore ? backwards(topic, asked, next) : undefined,
      };
    }
  };

/** @type {(partition: number) => never} */
function fail(partition) {
  throw new Problem({
    detail: `partition ${partition} has no leader`,
    hint: "try again, or choose another partition",
  });
}
