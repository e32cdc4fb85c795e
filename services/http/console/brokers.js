// The list of brokers, and the configuration page of one broker.

import { ask, path } from "./api.js";
import { configuration } from "./config.js";
import { h, keepFresh, table, title, update } from "./dom.js";
import { count, size } from "./format.js";
import { balance, brokerActions, movesView } from "./moves.js";
import { action, ifAllowed } from "./rights.js";

/**
 * @typedef {{id: number, address: string, alive: boolean, voter: boolean, leaders: number,
 *   replicas: number, in_sync: number}} Broker
 * @typedef {{path: string, state: string, reason: string | null, partitions: number,
 *   free_bytes: number | null, total_bytes: number | null}} LogDir
 */

/** @param {import("./overview.js").Cluster} cluster
 * @param {import("./dom.js").Column<Broker>[]} more */
export function brokerTable({ brokers, controller }, ...more) {
  /** @param {Broker} one */
  const role = (one) => (one.id === controller ? "leader" : one.voter ? "voter" : "learner");
  return table(brokers, [
    ["Broker", (one) => h("a", { href: path`#/brokers/${one.id}` }, `Broker ${one.id}`)],
    ["State", (one) => (one.alive ? h("span", "good", "online") : h("span", "bad", "offline"))],
    ["Address", (one) => one.address],
    ["Quorum role", role],
    ["Partitions led", (one) => count(one.leaders), "number"],
    ["In-sync replicas", (one) => `${count(one.in_sync)} of ${count(one.replicas)}`, "number"],
    ...more,
  ]);
}

/** @param {AbortSignal} left */
export function brokersPage(left) {
  const [brokers, moves, disks] = [h("div"), h("div"), h("div")];
  const drawMoves = movesView(moves);
  const problem = keepFresh(left, async () => {
    const [cluster, progress] = await Promise.all([
      ask("GET", "api/v1/cluster"),
      // A user who may not describe all topics is refused, and still sees the brokers.
      ask("GET", "admin/moves").catch((error) => {
        if (error.status !== 403) throw error;
        update(moves, h("h2", {}, "Moves"), h("p", "warning", error.message));
      }),
    ]);
    if (progress) {
      update(
        brokers,
        brokerTable(cluster, ["Maintenance", (one) => brokerActions(one.id, progress)]),
      );
      drawMoves(progress);
    } else {
      update(brokers, brokerTable(cluster));
    }
    /** @type {LogDir[]} */
    const dirs = (await ask("GET", "ready")).log_dirs;
    const list = table(dirs, [
      ["Directory", (dir) => dir.path, "text"],
      [
        "State",
        (dir) => h("span", dir.state === "online" ? "good" : "bad", dir.reason ?? dir.state),
      ],
      ["Partitions", (dir) => count(dir.partitions), "number"],
      ["Free", (dir) => `${size(dir.free_bytes)} of ${size(dir.total_bytes)}`, "number"],
    ]);
    update(disks, h("h2", {}, `Log directories of broker ${cluster.node_id}`), list);
  });
  return [
    title("Brokers", action("Balance", ["ALTER", "cluster"], balance)),
    problem,
    brokers,
    moves,
    disks,
  ];
}

/** @type {import("./main.js").Page} */
export const brokerPage = (_left, id) => [
  title(`Configuration of broker ${id}`),
  ...ifAllowed(["DESCRIBE_CONFIGS", "cluster"], () =>
    configuration(path`api/v1/brokers/${id}/config`),
  ),
];
