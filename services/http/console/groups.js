// Groups of all types: the lag of each, and resetting or deleting its offsets after a preview.

import { reload } from "./address.js";
import { ask, dryRun, path, query } from "./api.js";
import { charts } from "./charts.js";
import {
  attempt,
  choice,
  field,
  filter,
  h,
  keepFresh,
  later,
  leftOut,
  problemBox,
  tabbed,
  table,
  tile,
  title,
  p,
  previewed,
  update,
} from "./dom.js";
import { count, duration, time } from "./format.js";
import { action, ifAllowed } from "./rights.js";
import { placeFields } from "./times.js";
import { topicLink } from "./topics.js";

/**
 * @typedef {{lag: number | null, lag_seconds: number | null}} Lag
 * @typedef {Lag & {group: string, type: string | null, state: string, members: number | null,
 *   topics: string[]}} Listed
 * @typedef {Lag & {topic: string, partition: number, committed: number | null, end: number | null,
 *   member_id: string | null}} Offset
 * @typedef {{subtopology: string, partitions: number[]}[]} Tasks
 * @typedef {{member_id: string, client_id: string, host: string,
 *   assignment: {topic: string, partitions: number[]}[],
 *   tasks?: {process_id: string, active: Tasks, standby: Tasks}}} Member
 * @typedef {Lag & {group: string, type: string, state: string, members: Member[], offsets: Offset[],
 *   last_rebalance: {at_ms: number, reason: string} | null, filtered?: true}} Group
 * @typedef {{topic: string, partition: number, from: number | null, to: number}} Move
 */

/** @type {import("./dom.js").Column<Lag>[]} */
const LAG = [
  ["Lag", (one) => count(one.lag), "number"],
  ["Time lag", (one) => duration(one.lag_seconds), "number"],
];

/** @param {true | undefined} filtered */
const hiddenTopics = (filtered) =>
  filtered === true && h("p", "faint", "Only the topics that you may describe are included.");

/** @type {import("./main.js").Page} */
export const groupsPage = (left) => groupList(left, "");

/** @type {(left: AbortSignal, topic: string) => Node[]} */
export function groupList(left, topic) {
  const list = h("div");
  const wanted = filter("Filter groups", () => attempt(problem, refresh));

  async function refresh() {
    const match = wanted.value;
    const url = `admin/consumer-groups${query({ match, topic })}`;
    /** @type {{groups: Listed[], more: number, filtered?: true}} */
    const { groups, more, filtered } = await ask("GET", url);
    if (match !== wanted.value) return;
    const rows = table(groups, [
      ["Group", (one) => h("a", { href: path`#/groups/${one.group}` }, one.group), "text"],
      ["Type", (one) => one.type ?? "–"],
      ["State", (one) => one.state],
      ["Members", (one) => count(one.members), "number"],
      ["Topics", (one) => one.topics.join(", "), "text"],
      ...LAG,
    ]);
    update(list, rows, leftOut(more), hiddenTopics(filtered));
  }

  const problem = keepFresh(left, refresh);
  return [topic ? h("div", "bar", wanted) : title("Groups", wanted), problem, list];
}

/** @type {import("./main.js").Page} */
export function groupPage(left, name, tab) {
  const [problem, body] = [problemBox(), h("div")];
  /** @type {() => Promise<Group>} */
  const describe = () => ask("GET", path`admin/consumer-groups/${name}`);
  const head = title(
    name,
    action("Reset offsets", ["READ", "group"], () =>
      attempt(problem, async () => reset(await describe(), reload)),
    ),
    action(
      "Delete offsets",
      ["DELETE", "group"],
      () => attempt(problem, async () => deleteOffsets(await describe())),
      "bad",
    ),
    action("Delete group", ["DELETE", "group"], () => deleteGroup(name, describe), "bad"),
  );
  const [summary, content] = [h("div"), h("div")];
  const state = keepFresh(left, async () => {
    const group = await describe();
    const [tiles, ...rest] = described(group);
    update(summary, tiles, hiddenTopics(group.filtered));
    update(content, ...rest);
    if (body.firstChild) return;
    const overview = () => [summary, charts(left, "group", name), content];
    body.append(...(group.type === "share" ? queueTabs(left, name, tab, overview) : overview()));
  });
  return [head, problem, state, body];
}

/** @type {(left: AbortSignal, name: string, tab: string, overview: () => Node[]) => Node[]} */
function queueTabs(left, name, tab, overview) {
  const url = path`admin/consumer-groups/${name}/config`;
  const settings = () =>
    later(left, import("./config.js"), (it) =>
      it.configuration(url, ["group", name], /share\.|deadletter/),
    );
  const letters = () =>
    later(left, import("./dead_letters.js"), (it) => it.deadLetters(left, name));
  return tabbed(path`#/groups/${name}/`, tab, [
    ["lag", "Lag", overview],
    ["dead-letters", "Dead letters", () => ifAllowed(["DESCRIBE_CONFIGS", "group"], letters)],
    ["settings", "Settings", () => ifAllowed(["DESCRIBE_CONFIGS", "group"], settings)],
  ]);
}

/** @param {string} type */
const offsetName = (type) => (type === "share" ? "Start offset" : "Committed");

/** @type {(type: string, offsets: Offset[]) => HTMLElement} */
const committedTable = (type, offsets) =>
  table(
    offsets.filter((one) => one.committed !== null),
    [
      ["Topic", (one) => one.topic, "text"],
      ["Partition", (one) => one.partition, "number"],
      [offsetName(type), (one) => count(one.committed), "number"],
    ],
  );

/** @param {string} type */
const afterwards = (type) =>
  type === "share"
    ? "Without them, the group begins where its share.auto.offset.reset says."
    : "Without them, consumers begin where their auto.offset.reset says.";

/** @type {(name: string, describe: () => Promise<Group>) => void} */
function deleteGroup(name, describe) {
  /** @param {Group} group */
  const show = ({ type, offsets, filtered }) => ({
    content: [
      p("The group will be deleted with these offsets. ", afterwards(type)),
      committedTable(type, offsets),
      filtered === true && p("Its offsets in topics that you may not describe are deleted too."),
    ],
  });
  const url = path`admin/consumer-groups/${name}`;
  const act = () => ask("DELETE", url).then(() => (location.hash = "#/groups"));
  previewed(`Delete ${name}`, () => dryRun("DELETE", url).then(describe), show, ["Delete", act]);
}

/** @param {Group} group */
function deleteOffsets({ group, type, offsets }) {
  const topics = new Set(offsets.filter((one) => one.committed !== null).map((one) => one.topic));
  const topic = choice([...topics].map((name) => [name, name]));
  const url = () => path`admin/consumer-groups/${group}/offsets/${topic.value}`;
  previewed(
    `Delete offsets of ${group}`,
    async () => {
      if (topic.value) await dryRun("DELETE", url());
      return offsets.filter((one) => one.topic === topic.value);
    },
    (own) => ({
      isEmpty: own.length === 0,
      content: [p("These offsets will be deleted. ", afterwards(type)), committedTable(type, own)],
    }),
    ["Delete", () => ask("DELETE", url()).then(reload)],
    [field("Topic", topic)],
  );
}

/** Names tasks as Kafka Streams does: `0_1` is partition 1 of subtopology 0. */
const taskNames = (/** @type {Tasks} */ tasks = []) =>
  tasks.flatMap((of) => of.partitions.map((index) => `${of.subtopology}_${index}`)).join(", ") ||
  "–";

/** @type {import("./dom.js").Column<Member>[]} */
const TASKS = [
  ["Active tasks", (one) => taskNames(one.tasks?.active), "text"],
  ["Standby tasks", (one) => taskNames(one.tasks?.standby), "text"],
  ["Process id", (one) => one.tasks?.process_id, "text"],
];

/** @param {Group} group */
function described({ type, state, members, offsets, lag, lag_seconds, last_rebalance: last }) {
  const clients = new Map(members.map((one) => [one.member_id, one.client_id]));
  /** @param {Member} one */
  const reads = (one) => one.assignment.map((of) => `${of.topic} ${of.partitions.join(", ")}`);
  /** @param {Offset} at */
  const readers = ({ topic, partition }) =>
    members.filter((one) =>
      one.assignment.some((of) => of.topic === topic && of.partitions.includes(partition)),
    ).length;
  /** @type {import("./dom.js").Column<Offset>} */
  const owner =
    type === "share"
      ? ["Consumers", readers, "number"]
      : ["Consumer", (one) => clients.get(one.member_id ?? "") ?? "–"];
  /** @type {import("./dom.js").Column<Member>[]} */
  const work =
    type === "streams" ? TASKS : [["Partitions", (one) => reads(one).join("; "), "text"]];
  return [
    h(
      "div",
      "tiles",
      tile("Type", type),
      tile("State", state),
      tile("Members", members.length),
      tile("Lag in records", count(lag)),
      tile("Time lag", duration(lag_seconds)),
    ),
    last && h("p", "faint", `Last rebalance at ${time(last.at_ms)}: ${last.reason}`),
    h("h2", {}, "Partitions"),
    table(offsets, [
      ["Topic", (one) => topicLink(one.topic), "text"],
      ["Partition", (one) => one.partition, "number"],
      [offsetName(type), (one) => count(one.committed), "number"],
      ["End", (one) => count(one.end), "number"],
      ...LAG,
      owner,
    ]),
    h("h2", {}, "Members"),
    table(members, [
      ["Client id", (one) => one.client_id, "text"],
      ["Host", (one) => one.host],
      ...work,
      ["Member id", (one) => one.member_id, "text"],
    ]),
  ];
}

/** @param {Move} move */
function effect({ from, to }) {
  if (from === null) return "first commit";
  if (to === from) return "unchanged";
  if (to < from) return `${count(from - to)} read again`;
  return h("span", "warning", `${count(to - from)} skipped`);
}

/**
 * @param {Group} group
 * @param {() => void} moved
 */
function reset({ group, type, members, offsets, filtered }, moved) {
  const { fields, place } = placeFields("To", [
    ["start", "The start"],
    ["end", "The end"],
  ]);
  const topic = choice([["", "All topics with offsets"]]);
  for (const name of new Set(offsets.map((one) => one.topic))) topic.append(h("option", {}, name));
  const url = path`admin/consumer-groups/${group}/reset`;
  /** @type {(over: AbortSignal) => Promise<Move[]>} */
  const look = async (over) => {
    if (!fields.every((one) => one.querySelector("input")?.checkValidity() ?? true)) return [];
    return (
      await ask("POST", url, { to: await place(over), topic: topic.value || null, dry_run: true })
    ).offsets;
  };
  /** @param {Move[]} moves */
  const show = (moves) => ({
    isEmpty: moves.length === 0,
    content: [
      members.length > 0 && h("p", "warning", "Stop the group's consumers first."),
      type === "share" &&
        p("Every record from the new offset on is delivered again, also if it was accepted."),
      hiddenTopics(filtered),
      table(moves, [
        ["Topic", (one) => one.topic, "text"],
        ["Partition", (one) => one.partition, "number"],
        ["Current offset", (one) => count(one.from), "number"],
        ["New offset", (one) => count(one.to), "number"],
        ["Records", effect],
      ]),
    ],
  });
  /** @param {Move[]} moves the offsets of the preview, because the end may have moved on since */
  const act = (moves) => ask("POST", url, { offsets: moves }).then(moved);
  previewed(
    `Reset the offsets of ${group}`,
    look,
    show,
    ["Move offsets", act],
    [...fields, field("Topic", topic)],
  );
}
