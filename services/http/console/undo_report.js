// Shows the plan of an undo and its result, with everything that it leaves wrong.

import { h, p, sentences, table } from "./dom.js";
import { count, counted } from "./format.js";
import { brief, fieldName } from "./values.js";

/**
 * @typedef {import("./values.js").Bytes} Bytes
 * @typedef {import("./dom.js").Child} Child
 * @typedef {{action: string, key: Bytes, field: string, now: Bytes, earlier: Bytes}} Line
 * @typedef {{from: string, to: string, plan: string, writes: number, keys: number,
 *   conflicts: number, impossible: number, unknown: number, lacks_writes: boolean,
 *   remaining: number, always_changed: string[], changes: Line[], more_changes: number,
 *   concurrent: Bytes[], warnings: string[]}} Report
 */

/** @type {Record<string, string>} */
const ACTIONS = {
  conflict: "the field was changed again, and keeps that value",
  overwrite: "the field was changed again, and gets its earlier value all the same",
  impossible: "the corrected value cannot be encoded or stored",
  unknown: "a record that the key needs is gone or has an unknown writer, or a sum is in doubt",
  busy: "another write came before each attempt to correct the key",
  "in-transaction": "the key has a record in an open transaction",
  scattered: "the key is in several partitions, so only a transaction can correct it",
  returned: "the field was corrected, and a later write has brought the faulty value back",
};

/** @type {(now: string) => import("./dom.js").Column<Line>[]} */
const columns = (now) => [
  ["Action", (one) => h("span", one.action === "undo" ? "" : "bad", one.action)],
  ["Key", (one) => brief(one.key, ""), "field"],
  ["Field", (one) => fieldName(one.field)],
  [now, (one) => brief(one.now, "absent"), "field"],
  [
    "Earlier",
    (one) => brief(one.earlier, one.action === "unknown" ? "unknown" : "absent"),
    "field",
  ],
];

/** @type {(report: Report, action: string) => boolean} */
export const hasAction = (report, action) => report.changes.some((one) => one.action === action);

/**
 * Returns a sentence for each reason why keys are still wrong after the undo, or may be.
 * @param {Report} report
 */
const shortfalls = ({ unknown, impossible, remaining, lacks_writes, concurrent }) =>
  [
    unknown > 0 && `Left alone, because the correction is unknown: ${counted(unknown, "key")}.`,
    impossible > 0 &&
      `Left alone, because the correction is impossible: ${counted(impossible, "key")}.`,
    remaining > 0 && `Left for another undo: ${counted(remaining, "key")}.`,
    lacks_writes && "Writes of the period are gone, so keys that are not listed may be wrong.",
    concurrent.length > 0 && "Keys were written during the undo, and may be wrong again.",
  ].filter((text) => text !== false);

/** @param {Report} report */
export const isComplete = (report) => shortfalls(report).length === 0;

/** @type {(report: Report, overwrites: boolean) => Child[]} */
const caveats = (report, overwrites) => [
  ...shortfalls(report).map((text) => h("p", "bad", text)),
  report.concurrent.length > 0 &&
    h("p", "actions", ...report.concurrent.map((key) => brief(key, ""))),
  report.conflicts > 0 &&
    h(
      "p",
      "warning",
      `Changed again since, and ${overwrites ? "overwritten" : "left alone"}: ${counted(report.conflicts, "field")}.`,
    ),
  ...sentences(report.warnings),
];

/**
 * Lists the lines that need attention first, and explains their actions.
 * @type {(report: Report, now: string) => Child[]}
 */
const lines = (report, now) => [
  table(
    report.changes.toSorted((a, b) => Number(a.action === "undo") - Number(b.action === "undo")),
    columns(now),
    "Nothing to undo.",
  ),
  report.more_changes > 0 && h("p", "faint", `${count(report.more_changes)} more are not listed.`),
  ...Object.entries(ACTIONS)
    .filter(([action]) => hasAction(report, action))
    .map(([action, meaning]) => h("p", "faint", h("strong", {}, action), `: ${meaning}.`)),
];

/** @type {(plan: Report, overwrites: boolean, offer: Child) => Child[]} */
export const shownPlan = (plan, overwrites, offer) => [
  plan.always_changed.length > 0 &&
    h(
      "p",
      "warning",
      `Every write changes ${plan.always_changed.join(", ")}. If such a field is a sum, a version or a time, choose above how to treat it.`,
    ),
  p(`${counted(plan.writes, "write")} chosen. ${counted(plan.keys, "key")} will be corrected.`),
  ...caveats(plan, overwrites),
  offer,
  ...lines(plan, "Now"),
];

/** @type {(done: Report, overwrites: boolean, offer: Child) => Child[]} */
export const shownResult = (done, overwrites, offer) => [
  p(`${counted(done.keys, "key")} corrected.`),
  ...caveats(done, overwrites),
  offer,
  ...lines(done, "Before the undo"),
];
