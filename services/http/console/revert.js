// Chooses keys, and reverts them to an earlier cut after a preview.

import { parameters, remember } from "./address.js";
import { ask, path } from "./api.js";
import { decoding } from "./data_formats.js";
import { button, dialogue, h, p, previewed, table } from "./dom.js";
import { count, counted, time } from "./format.js";
import { action } from "./rights.js";
import { CHANGE_COLUMNS, brief, keyId, keyOfId } from "./values.js";

/**
 * @typedef {import("./values.js").Bytes} Bytes
 * @typedef {{at: string, latest: string, added: number, changed: number, removed: number,
 *   skipped: number, changes: import("./values.js").Change[], warnings: string[],
 *   concurrent: {key: Bytes, replaced: boolean}[]}} Reverted
 */

/** The keys that the user has chosen. They are kept in the URL. */
export function selection() {
  const ids = new Set(parameters().getAll("key"));
  /** @param {import("./values.js").Keyed} one */
  const box = (one) => {
    const id = keyId(one);
    const own = h("input", {
      type: "checkbox",
      checked: ids.has(id),
      ariaLabel: `Choose ${brief(one.key, "").textContent}`,
    });
    own.onchange = () => {
      ids[own.checked ? "add" : "delete"](id);
      remember({ key: [...ids] });
    };
    return own;
  };
  /** @type {import("./dom.js").Column<import("./values.js").Keyed>} */
  const column = ["", box];
  /** @param {import("./values.js").Keyed[]} rows */
  const chooseAll = (rows) =>
    button("Choose all listed", () => {
      for (const row of rows) ids.add(keyId(row));
      remember({ key: [...ids] });
      for (const own of document.querySelectorAll("td input"))
        Object.assign(own, { checked: true });
    });
  return { column, chooseAll, keys: () => [...ids].map(keyOfId) };
}

/** @type {(topic: string, at: string, prefix: string, chosen: ReturnType<typeof selection>) => HTMLElement[]} */
export const revertButtons = (topic, at, prefix, chosen) => [
  action("Revert chosen keys", ["WRITE", "topic"], () => {
    const keys = chosen.keys();
    if (keys.length > 0) revert(topic, { at, keys });
    else dialogue("No key is chosen", [p("Tick the keys that are to be reverted.")]);
  }),
  action(prefix ? "Revert all keys with this prefix" : "Revert all keys", ["WRITE", "topic"], () =>
    revert(topic, { at, prefix }),
  ),
];

/** @param {Reverted} one */
const total = (one) => one.added + one.changed + one.removed;

/** @param {string} cut */
const shown = (cut) => (cut.endsWith("Z") ? time(Date.parse(cut)) : `offsets ${cut}`);

/** @type {(topic: string, wanted: {at: string, keys?: Bytes[], prefix?: string}) => void} */
export function revert(topic, wanted) {
  const url = path`state/${topic}/revert`;
  /** @param {Reverted} plan */
  const preview = (plan) => ({
    isEmpty: total(plan) === 0,
    content: [
      p(
        `${counted(total(plan), "key")} will get the value of ${shown(plan.at)}: ${count(plan.changed)} changed, ${count(plan.added)} brought back, ${count(plan.removed)} deleted. A key that is written after this preview is left as it is.`,
      ),
      ...plan.warnings.map((warning) => h("p", "warning", `${warning}.`)),
      table(
        plan.changes,
        [["Key", (one) => brief(one.key, ""), "field"], ...CHANGE_COLUMNS],
        "Nothing to revert.",
      ),
      total(plan) > plan.changes.length &&
        h("p", "faint", `${count(total(plan) - plan.changes.length)} more are not listed.`),
    ],
  });
  /** @param {Reverted} plan */
  const act = async (plan) => {
    /** @type {Reverted} */
    const done = await ask("POST", url, { ...wanted, at: plan.at, seen: plan.latest });
    // The reverted keys are ticked there, because the page also lists the writes of others.
    const isListed = done.changes.length === total(done);
    const asked = new URLSearchParams({ from: done.latest, prefix: wanted.prefix ?? "" });
    if (isListed) for (const one of done.changes) asked.append("key", keyId(one));
    const changes = path`#/topics/${topic}/diff` + `?${asked}`;
    dialogue("Reverted", [
      p(`${counted(total(done), "key")} reverted to ${shown(done.at)}.`),
      done.skipped > 0 &&
        h(
          "p",
          "warning",
          `Left unchanged, because written after the preview: ${counted(done.skipped, "key")}.`,
        ),
      ...done.concurrent.map(({ key, replaced }) =>
        h(
          "p",
          "warning",
          brief(key, ""),
          ` was written while the revert ran, and that write was ${replaced ? "replaced" : "kept"}.`,
        ),
      ),
      ...done.warnings
        .filter((one) => !plan.warnings.includes(one))
        .map((one) => h("p", "warning", `${one}.`)),
      p(
        button("Show what has changed", () => (location.hash = changes)),
        isListed
          ? " To undo this, revert the chosen keys there."
          : " That page also lists the writes of other producers.",
      ),
    ]);
  };
  previewed(
    `Revert ${topic}`,
    () => ask("POST", url, { ...wanted, ...decoding(topic), dry_run: true }),
    preview,
    ["Revert", act],
  );
}
