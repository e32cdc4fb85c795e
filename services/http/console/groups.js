// Consumer groups: the lag of each, and resetting its offsets after a preview.

import { ask, path, query } from "./api.js";
import {
  attempt,
  choice,
  dialogue,
  field,
  fill,
  filter,
  h,
  keepFresh,
  leftOut,
  placeFields,
  table,
  tile,
  title,
} from "./dom.js";
import { count, duration, time } from "./format.js";
import { topicLink } from "./topics.js";

/**
 * @typedef {{lag: number | null, lag_seconds: number | null}} Lag
 * @typedef {Lag & {group: string, state: string, members: number | null, topics: string[]}} Listed
 * @typedef {Lag & {topic: string, partition: number, committed: number | null, end: number | null,
 *   member_id: string | null}} Offset
 * @typedef {{member_id: string, client_id: string, host: string,
 *   assignment: {topic: string, partitions: number[]}[]}} Member
 * @typedef {Lag & {group: string, state: string, members: Member[], offsets: Offset[],
 *   last_rebalance: {at_ms: number, reason: string} | null}} Group
 * @typedef {{topic: string, partition: number, from: number | null, to: number}} Move
 */

/** @type {import("./dom.js").Column<Lag>[]} */
const LAG = [
  ["Lag", (one) => count(one.lag), "number"],
  ["Behind by", (one) => duration(one.lag_seconds), "number"],
];

/** @param {AbortSignal} left */
export function groupsPage(left) {
  const list = h("div");
  const wanted = filter("Filter groups", () => attempt(problem, refresh));

  async function refresh() {
    const match = wanted.value;
    /** @type {{groups: Listed[], more: number}} */
    const { groups, more } = await ask("GET", `admin/consumer-groups${query({ match })}`);
    if (match !== wanted.value) return;
    const rows = table(groups, [
      ["Group", (one) => h("a", { href: path`#/groups/${one.group}` }, one.group), "text"],
      ["State", (one) => one.state],
      ["Members", (one) => count(one.members), "number"],
      ["Topics", (one) => one.topics.join(", "), "text"],
      ...LAG,
    ]);
    fill(list, rows, leftOut(more));
  }

  const problem = keepFresh(left, refresh);
  return [title("Groups", wanted), problem, list];
}

/** @type {import("./main.js").Page} */
export function groupPage(left, name) {
  const content = h("div");
  const opener = h("button", { disabled: true }, "Reset offsets");

  async function refresh() {
    /** @type {Group} */
    const group = await ask("GET", path`admin/consumer-groups/${name}`);
    opener.disabled = false;
    opener.onclick = () => reset(group, () => attempt(problem, refresh));
    fill(content, ...described(group));
  }

  const problem = keepFresh(left, refresh);
  return [title(name, opener), problem, content];
}

/** @param {Group} group */
function described({ state, members, offsets, lag, lag_seconds, last_rebalance: last }) {
  const clients = new Map(members.map((one) => [one.member_id, one.client_id]));
  /** @param {Member} one */
  const reads = (one) => one.assignment.map((of) => `${of.topic} ${of.partitions.join(", ")}`);
  return [
    h(
      "div",
      "tiles",
      tile("State", state),
      tile("Members", members.length),
      tile("Lag in records", count(lag)),
      tile("Behind by", duration(lag_seconds)),
    ),
    last && h("p", "faint", `Last rebalance at ${time(last.at_ms)}: ${last.reason}`),
    h("h2", {}, "Partitions"),
    table(offsets, [
      ["Topic", (one) => topicLink(one.topic), "text"],
      ["Partition", (one) => one.partition, "number"],
      ["Committed", (one) => count(one.committed), "number"],
      ["End", (one) => count(one.end), "number"],
      ...LAG,
      ["Read by", (one) => clients.get(one.member_id ?? "") ?? "–"],
    ]),
    h("h2", {}, "Members"),
    table(members, [
      ["Client id", (one) => one.client_id, "text"],
      ["Host", (one) => one.host],
      ["Partitions", (one) => reads(one).join("; "), "text"],
      ["Member id", (one) => one.member_id, "text"],
    ]),
  ];
}

/** @param {Move} move */
function effect({ from, to }) {
  if (from === null) return "first offset";
  if (to === from) return "unchanged";
  if (to < from) return `${count(from - to)} read again`;
  return h("span", "warning", `${count(to - from)} skipped`);
}

/**
 * @param {Group} group
 * @param {() => void} moved
 */
function reset({ group, members, offsets }, moved) {
  const { fields, place } = placeFields("To", [
    ["start", "The start"],
    ["end", "The end"],
  ]);
  const topic = choice([["", "All topics with committed offsets"]]);
  for (const name of new Set(offsets.map((one) => one.topic))) topic.append(h("option", {}, name));
  const preview = h("div");
  const url = path`admin/consumer-groups/${group}/reset`;
  const wanted = () => ({ to: place(), topic: topic.value || null });
  const busy = members.length > 0 && h("p", "warning", "Stop the group's consumers first.");
  const { form, submit, box } = dialogue(
    `Reset the offsets of ${group}`,
    [busy, ...fields, field("Topic", topic), preview],
    ["Move offsets", () => ask("POST", url, wanted()).then(moved)],
  );
  let changes = 0;
  // A reset can be submitted only after its preview has been shown.
  const look = async () => {
    const change = ++changes;
    submit.disabled = true;
    fill(preview);
    if (!form.checkValidity()) return;
    /** @type {Move[]} */
    const moves = (await ask("POST", url, { ...wanted(), dry_run: true })).offsets;
    if (change !== changes) return;
    const rows = table(moves, [
      ["Topic", (one) => one.topic, "text"],
      ["Partition", (one) => one.partition, "number"],
      ["Current offset", (one) => count(one.from), "number"],
      ["New offset", (one) => count(one.to), "number"],
      ["Records", effect],
    ]);
    fill(preview, rows);
    submit.disabled = false;
  };
  form.oninput = () => attempt(box, look);
  attempt(box, look);
}
