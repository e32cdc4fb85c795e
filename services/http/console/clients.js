// The clients that are connected to this broker, and the traffic of each connection.

import { ask } from "./api.js";
import {
  ROWS_MAX,
  button,
  dialogue,
  fill,
  filter,
  h,
  keepFresh,
  leftOut,
  matches,
  table,
  title,
  update,
} from "./dom.js";
import { count, size, time } from "./format.js";

/**
 * @typedef {{connection: number, address: string, client_id: string, software: string,
 *   version: string, connected_ms: number, requests: number, received_bytes: number,
 *   sent_bytes: number, metrics: {name: string, value: number}[]}} Client
 * @typedef {{atMs: number, clients: Map<number, Client>}} Sample
 */

/** @param {AbortSignal} left */
export function clientsPage(left) {
  /** @type {Sample} */
  let now = { atMs: 0, clients: new Map() };
  let before = now;
  const [about, list, wanted] = [h("p", "faint"), h("div"), filter("Filter clients", draw)];

  /** @type {(one: Client, counter: "requests" | "received_bytes" | "sent_bytes") => number | null} */
  const rate = (one, counter) => {
    const earlier = before.clients.get(one.connection);
    if (earlier?.address !== one.address) return null;
    return ((one[counter] - earlier[counter]) * 1000) / (now.atMs - before.atMs);
  };

  /** @param {Client} one */
  function showMetrics(one) {
    const { metrics } = now.clients.get(one.connection) ?? one;
    const rows = table(metrics, [
      ["Metric", (metric) => metric.name, "text"],
      ["Value", (metric) => metric.value, "number"],
    ]);
    dialogue(`Metrics reported by ${one.client_id}`, [rows]);
  }

  function draw() {
    const all = [...now.clients.values()];
    const shown = all.filter((one) => matches(wanted, one.client_id, one.software, one.address));
    const rows = table(shown.slice(0, ROWS_MAX), [
      ["Client id", (one) => one.client_id, "text"],
      ["Software", (one) => one.software || "–"],
      ["Version", (one) => one.version || "–"],
      ["Address", (one) => one.address],
      ["Connected since", (one) => time(one.connected_ms).slice(0, -4)],
      ["Requests/s", (one) => count(rate(one, "requests")), "number"],
      ["In/s", (one) => size(rate(one, "received_bytes")), "number"],
      ["Out/s", (one) => size(rate(one, "sent_bytes")), "number"],
      ["", (one) => one.metrics.length > 0 && button("Metrics", () => showMetrics(one))],
    ]);
    update(list, rows, leftOut(shown.length - ROWS_MAX));
  }

  const problem = keepFresh(left, async () => {
    /** @type {{node_id: number, clients: Client[]}} */
    const { node_id, clients } = await ask("GET", "api/v1/clients");
    before = now;
    now = {
      atMs: performance.now(),
      clients: new Map(clients.map((one) => [one.connection, one])),
    };
    fill(about, `Connections to broker ${node_id}: ${count(clients.length)}.`);
    draw();
  });
  return [title("Clients", wanted), problem, about, list];
}
