// The overview page: the cluster's health, and the reasons if it is not healthy.

import { ask } from "./api.js";
import { brokerTable } from "./brokers.js";
import { fill, h, keepFresh, tile, title } from "./dom.js";
import { count, size } from "./format.js";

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
 * @property {Record<string, number>} traffic
 */
/** @typedef {{atMs: number, traffic: Cluster["traffic"]}} Sample */

const VERDICTS = {
  healthy: ["good", "Healthy"],
  degraded: ["warning", "Degraded"],
  unknown: ["warning", "Unknown"],
  unavailable: ["bad", "Partly unavailable"],
};
const NAMED_MAX = 10;
const SAMPLES_MAX = 90;
const SVG = "http://www.w3.org/2000/svg";

/** @param {AbortSignal} left */
export function overviewPage(left) {
  const [state, traffic, brokers] = [h("div"), h("div"), h("div")];
  /** @type {Sample[]} */
  let samples = [];
  const problem = keepFresh(left, async () => {
    /** @type {Cluster} */
    const cluster = await ask("GET", "api/v1/cluster").catch((error) => {
      // Clear the page: the last status from an unreachable broker would be misleading.
      for (const part of [state, traffic, brokers]) fill(part);
      throw error;
    });
    samples = [...samples, { atMs: performance.now(), traffic: cluster.traffic }];
    samples = samples.slice(-SAMPLES_MAX);
    fill(state, verdict(cluster), cluster.topics === 0 && firstSteps(cluster), figures(cluster));
    fill(traffic, h("h2", {}, `Traffic per second on broker ${cluster.node_id}`), rates(samples));
    const about = h("p", "faint", `Ottla ${cluster.version} · cluster ${cluster.cluster_id}`);
    fill(brokers, h("h2", {}, "Brokers"), brokerTable(cluster), about);
  });
  return [title("Overview"), problem, state, traffic, brokers];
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
  const names = of.slice(0, NAMED_MAX);
  if (names.length > 0 && affected > names.length) {
    names.push(`and ${count(affected - names.length)} more`);
  }
  const text = [
    severity === "remark" ? "Remark: " : "",
    node === null ? "" : `node ${node}: `,
    cause,
    names.length > 0 ? ` (${names.join(", ")})` : "",
  ];
  return h("li", {}, text.join(""), h("div", "faint", `Next: ${next}`));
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

/** @param {Sample[]} samples */
function rates(samples) {
  /** @type {(name: string, counter: string, shown: typeof count) => HTMLElement} */
  const rate = (name, counter, shown) => {
    const values = samples.slice(1).map((sample, index) => {
      const before = samples[index];
      // Counters decrease when a topic is deleted or the broker restarts.
      const grown = Math.max(0, sample.traffic[counter] - before.traffic[counter]);
      return (grown * 1000) / (sample.atMs - before.atMs);
    });
    return tile(name, shown(values.at(-1) ?? null), sparkline(values));
  };
  return h(
    "div",
    "tiles",
    rate("Records in", "records_in", count),
    rate("Bytes in", "bytes_in", size),
    rate("Records out", "records_out", count),
    rate("Bytes out", "bytes_out", size),
  );
}

/** @param {number[]} values */
function sparkline(values) {
  const most = Math.max(1, ...values);
  const line = document.createElementNS(SVG, "polyline");
  line.setAttribute("points", values.map((value, x) => `${x},${1 - value / most}`).join(" "));
  const picture = document.createElementNS(SVG, "svg");
  picture.setAttribute("viewBox", `0 -0.1 ${Math.max(1, values.length - 1)} 1.2`);
  picture.setAttribute("preserveAspectRatio", "none");
  picture.ariaHidden = "true";
  picture.append(line);
  return picture;
}
