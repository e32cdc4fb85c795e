// The open transactions, and aborting one.

import { reload } from "./address.js";
import { ask, path } from "./api.js";
import { button, checked, h, keepFresh, p, table, title, update } from "./dom.js";
import { count, duration, time } from "./format.js";

/**
 * @typedef {{transactional_id: string, state: string, producer_id: number, started_ms: number,
 *   timeout_ms: number, partitions: string[]}} Transaction
 */

/** @param {Transaction} one */
function abort({ transactional_id: id, partitions, started_ms }) {
  const text = `Consumers with read_committed will never see what its open transaction wrote to ${partitions.join(", ")}. Its producer is fenced, and must be restarted.`;
  checked(
    `Abort the transaction of ${id}`,
    () => ["DELETE", path`admin/transactions/${id}?started_ms=${started_ms}`],
    () => [p(text)],
    ["Abort", reload],
  );
}

/** @param {AbortSignal} left */
export function transactionsPage(left) {
  const list = h("div");
  const problem = keepFresh(left, async () => {
    /** @type {{transactions: Transaction[], more: number}} */
    const { transactions, more } = await ask("GET", "admin/transactions");
    const rows = table(
      transactions,
      [
        ["Transactional id", (one) => one.transactional_id, "text"],
        ["State", (one) => one.state],
        ["Open since", (one) => time(one.started_ms).slice(0, -4)],
        ["Timeout", (one) => duration(one.timeout_ms / 1000), "number"],
        ["Partitions", (one) => one.partitions.join(", "), "text"],
        ["", (one) => one.state === "Ongoing" && button("Abort", () => abort(one))],
      ],
      "No transaction is open.",
    );
    update(list, rows, more > 0 && h("p", "faint", `${count(more)} more are not listed.`));
  });
  return [title("Open transactions"), problem, list];
}
