// Backups and cluster links, with their age and their lag.

import { ask } from "./api.js";
import { h, keepFresh, table, tile, title, update } from "./dom.js";
import { count, duration, time } from "./format.js";
import { ifAllowed } from "./rights.js";
import { topicLink } from "./topics.js";

/**
 * @typedef {{enabled: boolean, interval_ms: number, newest_ms: number | null, age_ms: number,
 *   lag_records: number, failures: number, missing_brokers: number[]}} Backups
 * @typedef {{name: string, from: string, state: string, created_ms: number, error: string | null,
 *   notes: string[], topics: {topic: string, lag_records: number | null, lag_ms: number}[]}} Link
 */

/** @type {(left: AbortSignal, url: string, draw: (answer: any) => import("./dom.js").Child[]) => Node[]} */
function fresh(left, url, draw) {
  const place = h("div");
  return [keepFresh(left, async () => update(place, ...draw(await ask("GET", url)))), place];
}

/** @param {Backups} backups */
function backups({
  enabled,
  interval_ms,
  newest_ms,
  age_ms,
  lag_records,
  failures,
  missing_brokers,
}) {
  if (!enabled)
    return [
      h(
        "p",
        "card",
        "The brokers do not archive continuously. The key ottla.archive.url turns that on.",
      ),
    ];
  return [
    missing_brokers.length > 0 &&
      h("p", "warning", `The lag of broker ${missing_brokers.join(", ")} is not known.`),
    h(
      "div",
      "tiles",
      tile(
        "Newest backup",
        newest_ms === null ? h("span", "warning", "no topic yet") : time(newest_ms).slice(0, -4),
      ),
      tile(
        "Longest without a backup",
        duration(age_ms / 1000),
        h("span", "faint", `one is due every ${duration(interval_ms / 1000)}`),
      ),
      tile("Records in no backup", count(lag_records)),
      tile("Failed attempts", h("span", failures > 0 ? "warning" : "", count(failures))),
    ),
  ];
}

/** @param {Link} link */
const link = ({ name, from, state, created_ms, error, notes, topics }) =>
  h(
    "section",
    {},
    h(
      "p",
      {},
      h("strong", {}, name),
      ` from ${from}: ${state}. Created ${time(created_ms).slice(0, -4)}.`,
    ),
    error && h("p", "bad", error),
    ...notes.map((note) => h("p", "faint", note)),
    table(topics, [
      ["Topic", (one) => topicLink(one.topic), "text"],
      ["Lag", (one) => count(one.lag_records), "number"],
      ["Time lag", (one) => duration(one.lag_ms / 1000), "number"],
    ]),
  );

/** @param {{links: Link[]}} answer */
const links = (answer) =>
  answer.links.length > 0
    ? answer.links.map(link)
    : [h("p", "card", "There are no links. The command ottla link create makes one.")];

/** @type {import("./main.js").Page} */
export const copiesPage = (left) => [
  title("Backups and links"),
  h("h2", {}, "Backups"),
  ...fresh(left, "admin/backups", backups),
  h("h2", {}, "Links"),
  ...ifAllowed(["DESCRIBE_CONFIGS", "cluster"], () => fresh(left, "admin/links", links)),
];
