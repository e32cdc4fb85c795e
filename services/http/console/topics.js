// The list of topics, and the tabs of one topic.

import { Problem, ask, path } from "./api.js";
import { configuration } from "./config.js";
import {
  ROWS_MAX,
  button,
  choice,
  dialogue,
  field,
  fill,
  filter,
  h,
  keepFresh,
  leftOut,
  matches,
  table,
  tabs,
  title,
} from "./dom.js";
import { count, size } from "./format.js";
import { messages } from "./messages.js";
import { stateTab } from "./state.js";

/**
 * @typedef {{name: string, partitions: number, replication_factor: number, internal: boolean,
 *   records: number | null, size_bytes: number | null, troubled: number}} Topic
 * @typedef {{partition: number, leader: number | null, replicas: number[], isr: number[],
 *   start_offset: number | null, end_offset: number | null, size_bytes: number | null}} Partition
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
    const rows = table(shown.slice(0, ROWS_MAX), [
      ["Topic", (one) => topicLink(one.name), "text"],
      ["Partitions", (one) => count(one.partitions), "number"],
      ["Replicas", (one) => one.replication_factor, "number"],
      ["Records", (one) => count(one.records), "number"],
      ["Size", (one) => size(one.size_bytes), "number"],
      ["State", state],
    ]);
    fill(list, rows, leftOut(shown.length - ROWS_MAX));
  }

  const problem = keepFresh(left, async () => {
    topics = (await ask("GET", "admin/topics")).topics;
    draw();
  });
  return [title("Topics", wanted, button("New topic", create, "primary")), problem, list];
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
  const act = async () => {
    const made = await ask("POST", "admin/topics", {
      name: name.value.trim(),
      partitions: partitions.valueAsNumber || null,
      replication_factor: replicas.valueAsNumber || null,
      config: { "cleanup.policy": policy.value || null },
    });
    if (made.note) dialogue("Created", [h("p", {}, topicLink(made.name), `: ${made.note}.`)]);
    else location.hash = path`#/topics/${made.name}`;
  };
  dialogue("New topic", fields, ["Create", act]);
}

/** @param {string} topic */
function remove(topic) {
  const typed = h("input", { required: true });
  const act = async () => {
    if (typed.value !== topic) {
      throw new Problem({ detail: "the name does not match", hint: `type ${topic}` });
    }
    await ask("DELETE", path`admin/topics/${topic}`);
    location.hash = "#/topics";
  };
  const content = [
    h("p", {}, "All of its records will be permanently deleted."),
    field("Type its name", typed),
  ];
  dialogue(`Delete ${topic}`, content, ["Delete", act]);
}

/** @type {import("./main.js").Page} */
export function topicPage(left, topic, tab = "messages") {
  /** @type {[tab: string, name: string, content: () => Node[]][]} */
  const pages = [
    ["messages", "Messages", () => messages(left, topic)],
    ["state", "State", () => stateTab(left, topic)],
    ["partitions", "Partitions", () => partitions(left, topic)],
    ["config", "Configuration", () => configuration(path`admin/topics/${topic}/config`, true)],
  ];
  const [current, , content] = pages.find(([known]) => known === tab) ?? pages[0];
  const base = path`#/topics/${topic}/`;
  return [
    title(
      topic,
      button("Delete topic", () => remove(topic), "bad"),
    ),
    h(
      "nav",
      {},
      ...tabs(
        pages.map(([to, name]) => [base + to, name]),
        base + current,
      ),
    ),
    ...content(),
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
    const described = await ask("GET", path`admin/topics/${topic}`);
    fill(list, table(described.partitions, columns));
  });
  return [problem, list];
}
