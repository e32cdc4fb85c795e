// The list of topics, and the tabs of one topic.

import { reload } from "./address.js";
import { ask, path } from "./api.js";
import { formatChoice } from "./data_formats.js";
import {
  ROWS_MAX,
  button,
  checked,
  choice,
  field,
  filter,
  h,
  keepFresh,
  later,
  leftOut,
  matches,
  p,
  tabbed,
  table,
  title,
  update,
} from "./dom.js";
import { count, counted, duration, size, time } from "./format.js";
import { action, ifAllowed, may } from "./rights.js";
import { addPartitions, empty, remove } from "./topic_changes.js";

/**
 * @typedef {{name: string, partitions: number, replication_factor: number, internal: boolean,
 *   records: number | null, size_bytes: number | null, remote_bytes?: number,
 *   troubled: number}} Topic
 * @typedef {{local_start_offset: number, remote_bytes: number, upload_lag_bytes: number,
 *   upload_lag_ms: number, cache_hit_percent: number | null, damage: string[]}} Tier
 * @typedef {{partition: number, leader: number | null, replicas: number[], isr: number[],
 *   start_offset: number | null, end_offset: number | null, size_bytes: number | null,
 *   tier?: Tier}} Partition
 */

/** @param {string} name */
export const topicLink = (name) => h("a", { href: path`#/topics/${name}` }, name);

/** @param {AbortSignal} left */
export function topicsPage(left) {
  /** @type {Topic[]} */
  let topics = [];
  const [list, wanted] = [h("div"), filter("Filter topics", draw)];

  function draw() {
    const shown = topics.filter((one) => matches(wanted, one.name));
    shown.sort((a, b) => Number(a.internal) - Number(b.internal));
    /** @param {Topic} one */
    const state = ({ troubled }) =>
      troubled ? h("span", "warning", `${troubled} not in sync`) : h("span", "good", "in sync");
    /** @type {import("./dom.js").Column<Topic>[]} */
    const remote = [["Remote size", (one) => size(one.remote_bytes ?? null), "number"]];
    const rows = table(shown.slice(0, ROWS_MAX), [
      ["Topic", (one) => topicLink(one.name), "text"],
      ["Partitions", (one) => count(one.partitions), "number"],
      ["Replicas", (one) => one.replication_factor, "number"],
      ["Records", (one) => count(one.records), "number"],
      ["Size", (one) => size(one.size_bytes), "number"],
      ...(shown.some((one) => "remote_bytes" in one) ? remote : []),
      ["State", state],
    ]);
    update(list, rows, leftOut(shown.length - ROWS_MAX));
  }

  const problem = keepFresh(left, async () => {
    topics = (await ask("GET", "admin/topics")).topics;
    draw();
  });
  return [
    title("Topics", wanted, button("New topic", create, "primary")),
    problem,
    list,
    ...(may(["DESCRIBE", "cluster"]) ? deletedTopics(left) : []),
  ];
}

/** @param {AbortSignal} left */
function deletedTopics(left) {
  const list = h("div");
  /** @typedef {{name: string, id: string, partitions: number, deleted_ms: number, kept_until_ms: number}} Deleted */
  /** @param {Deleted} one */
  const undelete = ({ name, id }) =>
    checked(
      `Undelete ${name}`,
      () => ["POST", path`admin/topics/${name}/undelete`, { id }],
      () => [
        p("The topic comes back with its records, its settings and the offsets of its groups."),
      ],
      ["Undelete", reload],
    );
  const problem = keepFresh(left, async () => {
    /** @type {Deleted[]} */
    const topics = (await ask("GET", "admin/deleted-topics")).topics;
    const rows = table(topics.slice(0, ROWS_MAX), [
      ["Topic", (one) => one.name, "text"],
      ["Partitions", (one) => count(one.partitions), "number"],
      ["Deleted", (one) => time(one.deleted_ms).slice(0, -4)],
      ["Kept until", (one) => time(one.kept_until_ms).slice(0, -4)],
      ["", (one) => button("Undelete", () => undelete(one))],
    ]);
    update(list, ...(topics.length > 0 ? [h("h2", {}, "Deleted topics"), rows] : []));
  });
  return [problem, list];
}

function create() {
  const name = h("input", { required: true });
  const number = () =>
    h("input", { type: "number", min: "1", placeholder: "the broker's default" });
  const [partitions, replicas] = [number(), number()];
  const policy = choice([
    ["", "The broker's default"],
    ["delete", "Delete old records"],
    ["compact", "Keep the last record of each key"],
  ]);
  const fields = [
    field("Name", name),
    field("Partitions", partitions),
    field("Replicas", replicas),
    field("Cleanup", policy),
  ];
  const body = () => ({
    name: name.value.trim(),
    partitions: partitions.valueAsNumber || null,
    replication_factor: replicas.valueAsNumber || null,
    config: { "cleanup.policy": policy.value || null },
  });
  checked(
    "New topic",
    () => ["POST", "admin/topics", body()],
    (plan) => [
      p(
        `The topic gets ${counted(plan.partitions, "partition")} with ${counted(plan.replication_factor, "replica")} each.`,
      ),
      plan.note && h("p", "warning", `${plan.note}.`),
    ],
    ["Create", (made) => (location.hash = path`#/topics/${made.name}`)],
    fields,
  );
}

/** @type {import("./main.js").Page} */
export function topicPage(left, topic, tab) {
  /**
   * Returns a tab that needs a right on the topic. Its code is loaded when it is opened.
   * @type {(operation: string, load: () => Promise<import("./main.js").Page>) => () => Node[]}
   */
  const needing = (operation, load) => () =>
    ifAllowed([operation, "topic"], () => later(left, load(), (page) => page(left, topic)));
  const shown = tab ?? (may(["READ", "topic"]) ? "messages" : "partitions");
  const hasRecords = ["messages", "state", "diff", "history", "writers"].includes(shown);
  const tools = h(
    "div",
    "contents tools",
    hasRecords && formatChoice(topic, "Key"),
    hasRecords && formatChoice(topic, "Value"),
    action("Add partitions", ["ALTER", "topic"], () => addPartitions(topic)),
    action("Empty topic", ["DELETE", "topic"], () => empty(topic), "bad"),
    action("Delete topic", ["DELETE", "topic"], () => remove(topic), "bad"),
  );
  return [
    title(topic, tools),
    ...tabbed(path`#/topics/${topic}/`, shown, [
      [
        "messages",
        "Messages",
        needing("READ", async () => (await import("./messages.js")).messages),
      ],
      ["state", "State", needing("READ", async () => (await import("./state.js")).stateTab)],
      ["diff", "Changes", needing("READ", async () => (await import("./diff.js")).diffTab)],
      [
        "history",
        "Key history",
        needing("READ", async () => (await import("./history.js")).historyTab),
      ],
      [
        "writers",
        "Writers",
        needing("READ", async () => (await import("./writers.js")).writersTab),
      ],
      [
        "consumers",
        "Consumers",
        needing("DESCRIBE", async () => (await import("./groups.js")).groupList),
      ],
      [
        "charts",
        "Charts",
        () => later(left, import("./charts.js"), (it) => [it.charts(left, "topic", topic)]),
      ],
      ["table", "Table", needing("READ", async () => (await import("./tables.js")).tableTab)],
      ["partitions", "Partitions", needing("DESCRIBE", async () => partitions)],
      [
        "config",
        "Configuration",
        () =>
          ifAllowed(["DESCRIBE_CONFIGS", "topic"], () =>
            later(left, import("./config.js"), (it) =>
              it.configuration(path`admin/topics/${topic}/config`, ["topic", topic]),
            ),
          ),
      ],
    ]),
  ];
}

/** @type {import("./main.js").Page} */
function partitions(left, topic) {
  const list = h("div");
  /** @param {Partition} one */
  const inSync = ({ isr, replicas }) =>
    h("span", isr.length < replicas.length ? "warning" : "", isr.join(", "));
  /** @type {import("./dom.js").Column<Partition>[]} */
  const columns = [
    ["Partition", (one) => one.partition],
    ["Leader", (one) => one.leader ?? h("span", "bad", "none")],
    ["Replicas", (one) => one.replicas.join(", ")],
    ["In sync", inSync],
    ["Start", (one) => count(one.start_offset), "number"],
    ["End", (one) => count(one.end_offset), "number"],
    ["Size", (one) => size(one.size_bytes), "number"],
  ];
  const problem = keepFresh(left, async () => {
    /** @type {Partition[]} */
    const all = (await ask("GET", path`admin/topics/${topic}`)).partitions;
    update(list, table(all, columns), ...tiers(all));
  });
  return [problem, list];
}

/** @param {Partition[]} all */
function tiers(all) {
  const tiered = all.flatMap((one) => (one.tier ? [{ ...one, ...one.tier }] : []));
  if (tiered.length === 0) return [];
  /** @param {Tier} one */
  const hits = ({ cache_hit_percent: percent }) => (percent === null ? "–" : `${percent} %`);
  return [
    h("h2", {}, "Tiered storage"),
    table(tiered, [
      ["Partition", (one) => one.partition],
      ["Local start", (one) => count(one.local_start_offset), "number"],
      ["Local size", (one) => size(one.size_bytes), "number"],
      ["Remote size", (one) => size(one.remote_bytes), "number"],
      ["Not uploaded", (one) => size(one.upload_lag_bytes), "number"],
      ["Upload lag", (one) => duration(one.upload_lag_ms / 1000), "number"],
      ["Cache hits", hits, "number"],
    ]),
    ...tiered.flatMap(({ partition, damage }) =>
      damage.map((text) => h("p", "bad", `Partition ${partition}: ${text}.`)),
    ),
  ];
}
