// Undoes the chosen writes of a period, after the server's plan for that.

import { ask, dryRun, path } from "./api.js";
import { choice, dialogue, field, h, p, planned, sentences, table } from "./dom.js";
import { count, counted } from "./format.js";
import { brief } from "./values.js";

/**
 * @typedef {import("./values.js").Bytes} Bytes
 * @typedef {{action: string, key: Bytes, field: string, now: Bytes, earlier: Bytes}} Line
 * @typedef {{plan: string, writes: number, keys: number, conflicts: number, changes: Line[],
 *   more_changes: number, concurrent: Bytes[], warnings: string[]}} Undone
 */

/** @type {import("./dom.js").Column<Line>[]} */
const COLUMNS = [
  ["Action", (one) => h("span", one.action === "undo" ? "" : "bad", one.action)],
  ["Key", (one) => brief(one.key, ""), "field"],
  ["Field", (one) => one.field || "whole value", "field"],
  ["Now", (one) => brief(one.now, "absent"), "field"],
  ["Earlier", (one) => brief(one.earlier, "absent"), "field"],
];

/** @type {(topic: string, period: {from: string, to: string, prefix: string}) => void} */
export function undo(topic, period) {
  const url = path`state/${topic}/undo`;
  const header = h("input", { placeholder: "name=value" });
  const producer = h("input", { inputMode: "numeric", pattern: "[0-9]{1,15}" });
  const where = h("input", { placeholder: "field=value" });
  const only = h("input");
  const side = choice([
    ["later", "Keep the later value"],
    ["earlier", "Put the earlier value back"],
  ]);
  /** @param {HTMLInputElement} input */
  const listOf = (input) => (input.value.trim() ? [input.value.trim()] : undefined);
  const wanted = () => ({
    ...period,
    headers: listOf(header),
    producer_ids: listOf(producer)?.map(Number),
    where: listOf(where),
    fields: listOf(only),
    conflicts: side.value,
  });
  /** @param {Undone} one */
  const conflicts = (one) =>
    one.conflicts > 0 &&
    h(
      "p",
      "warning",
      `Changed again since, and ${side.value === "later" ? "left alone" : "overwritten"}: ${counted(one.conflicts, "field")}.`,
    );
  /** @param {Undone} plan */
  const preview = (plan) => ({
    isEmpty: plan.keys === 0,
    content: [
      p(`${counted(plan.writes, "write")} chosen. ${counted(plan.keys, "key")} will be corrected.`),
      conflicts(plan),
      ...sentences(plan.warnings),
      table(plan.changes, COLUMNS, "Nothing to undo."),
      plan.more_changes > 0 && h("p", "faint", `${count(plan.more_changes)} more are not listed.`),
    ],
  });
  /** @param {Undone} plan */
  const act = async (plan) => {
    /** @type {Undone} */
    const done = await ask("POST", url, { ...wanted(), plan: plan.plan }).catch((problem) => {
      // This discards the plan, so that the next press makes a new one.
      header.dispatchEvent(new Event("input", { bubbles: true }));
      throw problem;
    });
    dialogue("Undone", [
      p(`${counted(done.keys, "key")} corrected.`),
      conflicts(done),
      ...done.concurrent.map((key) =>
        h(
          "p",
          "warning",
          brief(key, ""),
          " was written during the commit, and may have its faulty value again.",
        ),
      ),
      ...sentences(done.warnings.filter((one) => !plan.warnings.includes(one))),
    ]);
  };
  planned(
    `Undo writes in ${topic}`,
    (over) => dryRun("POST", url, wanted(), over),
    preview,
    ["Undo", act],
    [
      p("This undoes the writes between From and To that meet all these conditions."),
      h(
        "div",
        "bar",
        field("Header", header),
        field("Producer id", producer),
        field("Where", where),
        field("Only the field", only),
        field("If changed again since", side),
      ),
    ],
  );
}
