// The list of brokers, and the configuration page of one broker.

import { ask, path } from "./api.js";
import { configuration } from "./config.js";
import { fill, h, keepFresh, table, title } from "./dom.js";
import { count, size } from "./format.js";

/**
 * @typedef {{id: number, address: string, alive: boolean, voter: boolean, leaders: number,
 *   replicas: number, in_sync: number}} Broker
 * @typedef {{path: string, state: string, reason: string | null, partitions: number,
 *   free_bytes: number | null, total_bytes: number | null}} LogDir
 */

/** @param {import("./overview.js").Cluster} cluster */
export function brokerTable({ brokers, controller }) {
  /** @param {Broker} one */
  const role = (one) => (one.id === controller ? "leader" : one.voter ? "voter" : "learner");
  return table(brokers, [
    ["Broker", (one) => h("a", { href: path`#/brokers/${one.id}` }, `Broker ${one.id}`)],
    ["State", (one) => (one.alive ? h("span", "good", "online") : h("span", "bad", "offline"))],
    ["Address", (one) => one.address],
    ["Quorum role", role],
    ["Partitions led", (one) => count(one.leaders), "number"],
    ["In-sync replicas", (one) => `${count(one.in_sync)} of ${count(one.replicas)}`, "number"],
  ]);
}

/** @param {AbortSignal} left */
export function brokersPage(left) {
  const [brokers, disks] = [h("div"), h("div")];
  const problem = keepFresh(left, async () => {
    const cluster = await ask("GET", "api/v1/cluster");
    fill(brokers, brokerTable(cluster));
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
    fill(disks, h("h2", {}, `Log directories of broker ${cluster.node_id}`), list);
  });
  return [title("Brokers"), problem, brokers, disks];
}

/** @type {import("./main.js").Page} */
export const brokerPage = (_left, id) => [
  title(`Configuration of broker ${id}`),
  ...configuration(path`api/v1/brokers/${id}/config`, false),
];
