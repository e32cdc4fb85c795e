// Drain, balance and decommission: the plan before, and the progress afterwards.

import { reload } from "./address.js";
import { Problem, ask } from "./api.js";
import { actions, checkField, checked, h, p, previewed, table, update } from "./dom.js";
import { count, counted, duration, size } from "./format.js";
import { action } from "./rights.js";

/**
 * @typedef {{broker: number, rack: string | null, closed: boolean, replicas: number,
 *   replicas_after: number, leaders: number, leaders_after: number, bytes: number,
 *   bytes_after: number}} Load
 * @typedef {{topic: string, partition: number, from: number[], to: number[],
 *   bytes_to_copy: number}} Move
 * @typedef {{brokers: Load[], moves: Move[], bytes_to_copy: number, voter?: boolean}} Plan
 * @typedef {{topic: string, partition: number, adding: number[], removing: number[], bytes: number,
 *   bytes_left: number}} Ongoing
 * @typedef {{moves: Ongoing[], stalls: string[],
 *   nodes: {node: number, state: string, partitions: number, bytes: number}[]}} Progress
 */

const LISTED_MAX = 50;
/** The time left is estimated from this many refreshes. */
const SAMPLES_MAX = 15;
/** @type {import("./rights.js").Right} */
const ALTER = ["ALTER", "cluster"];

/** @param {number} moves */
const unlisted = (moves) =>
  moves > LISTED_MAX && h("p", "faint", `${count(moves - LISTED_MAX)} more are not listed.`);

/** @param {Plan} plan */
const planned = ({ brokers, moves, bytes_to_copy }) => [
  p(`${counted(moves.length, "move")}, with ${size(bytes_to_copy)} to copy.`),
  table(brokers, [
    ["Broker", (one) => `${one.broker}${one.closed ? " (gets no replicas)" : ""}`],
    ["Rack", (one) => one.rack ?? "–"],
    ["Replicas", (one) => `${count(one.replicas)} → ${count(one.replicas_after)}`, "number"],
    [
      "Leaders → preferred",
      (one) => `${count(one.leaders)} → ${count(one.leaders_after)}`,
      "number",
    ],
    ["Size", (one) => `${size(one.bytes)} → ${size(one.bytes_after)}`, "number"],
  ]),
  p(),
  table(
    moves.slice(0, LISTED_MAX),
    [
      ["Partition", (one) => `${one.topic}-${one.partition}`, "text"],
      ["From", (one) => one.from.join(", ")],
      ["To", (one) => one.to.join(", ")],
      ["To copy", (one) => size(one.bytes_to_copy), "number"],
    ],
    "No move is needed.",
  ),
  unlisted(moves.length),
];

/** @param {{partitions: number, refused: string[]}} changed */
function done({ partitions, refused }) {
  if (refused.length === 0) return reload();
  throw new Problem({
    detail: `${counted(refused.length, "partition")} refused: ${refused[0]}`,
    hint: `${count(partitions)} were accepted`,
  });
}

export function balance() {
  /** @param {Plan} plan */
  const show = (plan) => ({ content: planned(plan), isEmpty: plan.moves.length === 0 });
  previewed("Balance the brokers", () => ask("GET", "admin/balance"), show, [
    "Start",
    ({ moves }) => ask("POST", "admin/moves", { moves }).then(done),
  ]);
}

/** @param {number} id */
function drain(id) {
  const url = `admin/brokers/${id}/drain`;
  /** @param {{led: number, kept: string[]}} plan */
  const show = ({ led, kept }) => ({
    content: [
      p(
        `Broker ${id} will hand over ${count(led - kept.length)} of the ${counted(led, "partition")} that it leads. It keeps its replicas.`,
      ),
      kept.length > 0 &&
        h(
          "p",
          "warning",
          `No other broker can lead ${kept.slice(0, 5).join(", ")}${kept.length > 5 ? ` and ${count(kept.length - 5)} more` : ""}.`,
        ),
    ],
  });
  previewed(`Drain broker ${id}`, () => ask("POST", url, { dry_run: true }), show, [
    "Drain",
    () => ask("POST", url).then(reload),
  ]);
}

/** @param {number} id */
function decommission(id) {
  const fewer = h("input");
  /** @param {boolean} dry_run */
  const request = (dry_run) =>
    ask("POST", `admin/brokers/${id}/decommission`, { dry_run, allow_fewer_racks: fewer.checked });
  /** @param {Plan} plan */
  const show = (plan) => ({
    content: [
      p(
        `The replicas of broker ${id} will be moved away. Then it ${plan.voter ? "loses its vote and " : ""}is removed from the cluster.`,
      ),
      ...planned(plan),
    ],
  });
  previewed(
    `Decommission broker ${id}`,
    () => request(true),
    show,
    ["Decommission", () => request(false).then(reload)],
    [checkField("Allow replicas to end up in fewer racks", fewer)],
  );
}

/** @type {(verb: string, text: string, url: string, then?: typeof done) => HTMLElement} */
const undoing = (verb, text, url, then = reload) =>
  action(verb, ALTER, () =>
    checked(
      verb,
      () => ["DELETE", url],
      ({ partitions }) => [
        p(text),
        partitions > 0 && p(`This affects ${counted(partitions, "partition")}.`),
      ],
      ["Confirm", then],
    ),
  );

/** @type {(id: number, progress: Progress) => HTMLElement} */
export function brokerActions(id, { nodes }) {
  const state = nodes.find((one) => one.node === id)?.state;
  /** @param {string} what */
  const end = (what) => `admin/brokers/${id}/${what}`;
  const buttons =
    state === "decommissioning"
      ? [
          undoing(
            "Cancel decommission",
            "Moves in progress are cancelled. Finished moves are not undone.",
            end("decommission"),
          ),
        ]
      : [
          state === "drained"
            ? undoing("Undrain", `Broker ${id} may lead partitions again.`, end("drain"))
            : action("Drain", ALTER, () => drain(id)),
          action("Decommission", ALTER, () => decommission(id)),
        ];
  return actions(state && h("span", "warning", state), ...buttons);
}

/**
 * Returns the function that draws the progress into `place`.
 * @param {Element} place
 */
export function movesView(place) {
  /** @type {{atMs: number, bytes: number}[]} */
  let samples = [];
  /** @param {Progress} progress */
  return ({ moves, nodes, stalls }) => {
    const leaving = nodes.filter((one) => one.state === "decommissioning");
    const bytes = Math.max(
      moves.reduce((sum, one) => sum + one.bytes_left, 0),
      leaving.reduce((sum, one) => sum + one.bytes, 0),
    );
    samples = [...samples, { atMs: performance.now(), bytes }].slice(-SAMPLES_MAX);
    const rate = ((samples[0].bytes - bytes) * 1000) / (performance.now() - samples[0].atMs);
    const speed =
      rate > 0 && bytes > 0 ? `, ${size(Math.round(rate))}/s, about ${duration(bytes / rate)}` : "";
    const rows = table(
      moves.slice(0, LISTED_MAX),
      [
        ["Partition", (one) => `${one.topic}-${one.partition}`, "text"],
        ["Adding", (one) => one.adding.join(", ")],
        ["Removing", (one) => one.removing.join(", ")],
        ["Left", (one) => size(one.bytes_left), "number"],
        [
          "Progress",
          (one) =>
            h("progress", {
              value: 1 - one.bytes_left / Math.max(1, one.bytes * one.adding.length),
            }),
        ],
      ],
      "No partition is being moved.",
    );
    const cancel = undoing(
      "Cancel moves",
      "All moves in progress are cancelled, and their partitions keep the old replicas. A decommission starts its moves again.",
      "admin/moves",
      done,
    );
    update(
      place,
      h("h2", {}, "Moves"),
      ...leaving.map((one) =>
        p(
          `Broker ${one.node} is being decommissioned: ${counted(one.partitions, "partition")} left.`,
        ),
      ),
      ...nodes
        .filter((one) => one.state === "decommissioned")
        .map((one) => h("p", "faint", `Node ${one.node} is decommissioned.`)),
      ...stalls.map((why) => h("p", "warning", `Stalled: ${why}.`)),
      moves.length > 0 &&
        h(
          "p",
          "actions",
          `${counted(moves.length, "partition")} and ${size(bytes)} left${speed}.`,
          cancel,
        ),
      rows,
      unlisted(moves.length),
    );
  };
}
