// The overview page: the cluster's health, and the reasons if it is not healthy.

import { ask } from "./api.js";
import { brokerTable } from "./brokers.js";
import { charts } from "./charts.js";
import { fill, h, keepFresh, tile, title, update } from "./dom.js";
import { count } from "./format.js";

/**
 * @typedef {{severity: string, node: number | null, cause: string, next: string, count: number,
 *   of: string[]}} Problem
 */
/**
 * @typedef {object} Cluster
 * @property {keyof typeof VERDICTS} verdict
 * @property {string[]} reasons
 * @property {Problem[]} problems
 * @property {string} cluster_id
 * @property {string} version
 * @property {number} node_id
 * @property {number | null} controller
 * @property {number} topics
 * @property {number} partitions
 * @property {import("./brokers.js").Broker[]} brokers
 */

const VERDICTS = {
  healthy: ["good", "Healthy"],
  degraded: ["warning", "Degraded"],
  unknown: ["warning", "Unknown"],
  unavailable: ["bad", "Partly unavailable"],
};
const NAMED_MAX = 10;

/** @param {AbortSignal} left */
export function overviewPage(left) {
  const [state, brokers] = [h("div"), h("div")];
  const problem = keepFresh(left, async () => {
    /** @type {Cluster} */
    const cluster = await ask("GET", "api/v1/cluster").catch((error) => {
      // Clear the page: the last status from an unreachable broker would be misleading.
      for (const part of [state, brokers]) fill(part);
      throw error;
    });
    update(state, verdict(cluster), cluster.topics === 0 && firstSteps(cluster), figures(cluster));
    const about = h("p", "faint", `Ottla ${cluster.version} · cluster ${cluster.cluster_id}`);
    update(brokers, h("h2", {}, "Brokers"), brokerTable(cluster), about);
  });
  return [title("Overview"), problem, state, charts(left, "cluster"), brokers];
}

/** @param {Cluster} cluster */
function verdict({ verdict, reasons, problems }) {
  const [colour, word] = VERDICTS[verdict];
  return h(
    "section",
    `card verdict ${colour}`,
    h("h2", {}, word),
    reasons.length === 0 &&
      h("p", {}, "Every partition has a leader, and all its replicas are in sync."),
    problems.length > 0 && h("ul", {}, ...problems.map(problemItem)),
  );
}

/** @param {Problem} problem */
function problemItem({ severity, node, cause, next, count: affected, of }) {
  // A cause such as "Broker 3 is offline" already has the names.
  const names = of.every((name) => cause.includes(name)) ? [] : of.slice(0, NAMED_MAX);
  if (names.length > 0 && affected > names.length) {
    names.push(`and ${count(affected - names.length)} more`);
  }
  const text = [
    severity === "remark" ? "Remark: " : "",
    node === null ? "" : `Node ${node}: `,
    cause,
    names.length > 0 ? ` (${names.join(", ")})` : "",
  ];
  return h("li", {}, text.join(""), h("div", "faint", `Next step: ${next}`));
}

/** @param {Cluster} cluster */
function figures({ brokers, topics, partitions, controller }) {
  return h(
    "div",
    "tiles",
    tile("Brokers online", `${brokers.filter((one) => one.alive).length} of ${brokers.length}`),
    tile("Topics", h("a", { href: "#/topics" }, count(topics))),
    tile("Partitions", count(partitions)),
    tile("Controller", controller === null ? "none" : `node ${controller}`),
  );
}

/** @param {Cluster} cluster */
function firstSteps({ brokers }) {
  return h(
    "section",
    "card",
    h("h2", {}, "No topics yet"),
    h("p", {}, "Write a first record with any Kafka client, or over HTTP:"),
    h("pre", {}, `echo hello | kcat -b ${brokers[0]?.address} -P -t greetings`),
    h("pre", {}, `curl ${new URL("produce/greetings", location.href)} -d '{"value": "hello"}'`),
  );
}
