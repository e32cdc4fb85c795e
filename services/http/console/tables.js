// The Iceberg tables of topics: their list, and the columns, snapshots and settings of one.

import { Problem, ask, oneAtATime, path, query } from "./api.js";
import { configuration } from "./config.js";
import {
  ROWS_MAX,
  attempt,
  filter,
  h,
  keepFresh,
  leftOut,
  matches,
  p,
  problemBox,
  sentences,
  table,
  tile,
  title,
  update,
} from "./dom.js";
import { count, size, time } from "./format.js";
import { ifAllowed } from "./rights.js";

/**
 * @typedef {{id: string, committed_ms: number, at: string, rows: number | null,
 *   errors: number | null, size_bytes: number | null}} Snapshot
 * @typedef {{name: string, type: any}} Field
 * @typedef {{kind: string, location: string, columns: Field[], snapshots: Snapshot[],
 *   warnings: string[]}} Table
 */

/** Each refresh reads the object store. */
const REFRESH_MS = 5000;

/** @type {(topic: string, over: AbortSignal) => Promise<Table | Problem>} */
const describe = (topic, over) =>
  ask("GET", path`admin/topics/${topic}/table`, undefined, over).catch((error) => {
    if (![403, 404, 502].includes(error.status)) throw error;
    return error;
  });

/** @type {import("./dom.js").Column<Snapshot>[]} */
const FIGURES = [
  ["Committed", (one) => time(one.committed_ms).slice(0, -4)],
  ["Rows", (one) => count(one.rows), "number"],
  ["Errors", (one) => h("span", one.errors ? "warning" : "", count(one.errors)), "number"],
  ["Size", (one) => size(one.size_bytes), "number"],
];

/** @type {import("./main.js").Page} */
export function tablesPage(left) {
  /** @type {{topic: string, kind?: string, newest?: Snapshot, note?: string}[]} */
  let rows = [];
  const [problem, list, next] = [problemBox(), h("div"), oneAtATime(left)];
  const wanted = filter("Filter tables", () => attempt(problem, show));
  /** @typedef {import("./dom.js").Column<(typeof rows)[0]>} Column */
  /** @type {Column[]} */
  const columns = [
    ["Topic", ({ topic }) => h("a", { href: path`#/topics/${topic}/table` }, topic), "text"],
    ["Kind", (one) => one.kind],
    ...FIGURES.map(
      ([head, cell, kind]) =>
        /** @type {Column} */ ([head, ({ newest }) => newest && cell(newest), kind]),
    ),
    ["Note", ({ note }) => note && h("span", "warning", note), "text"],
  ];

  async function show() {
    const over = next();
    const matching = rows.filter((one) => matches(wanted, one.topic));
    const shown = matching.slice(0, ROWS_MAX);
    const none = "No tables. The Table tab of a topic turns its table on.";
    const draw = () =>
      update(list, table(shown, columns, none), leftOut(matching.length - ROWS_MAX));
    draw();
    for (const row of shown.filter((one) => !one.kind)) {
      const found = await describe(row.topic, over);
      if (found instanceof Problem) row.note = `${found.message}: ${found.hint}`;
      else [row.kind, row.newest, row.note] = [found.kind, found.snapshots[0], found.warnings[0]];
      draw();
    }
  }

  attempt(problem, async () => {
    /** @type {{identifiers: {name: string}[]}} */
    const { identifiers } = await ask("GET", "iceberg/v1/namespaces/ottla/tables");
    rows = identifiers.flatMap(({ name }) => (name.endsWith("~errors") ? [] : [{ topic: name }]));
    await show();
  });
  return [title("Tables", wanted), problem, list];
}

/** @type {(type: any) => string} */
function typeName(type) {
  if (typeof type === "string") return type;
  const inner =
    type.fields?.map((/** @type {Field} */ one) => `${one.name}: ${typeName(one.type)}`) ??
    [type.element, type.key, type.value].filter(Boolean).map(typeName);
  return `${type.type}<${inner.join(", ")}>`;
}

/** @type {(topic: string, found: Table) => Node[]} */
const described = (topic, { kind, location, columns, snapshots, warnings }) => [
  ...sentences(warnings),
  h(
    "div",
    "tiles",
    tile("Kind", kind),
    ...FIGURES.map(([head, cell]) => snapshots[0] && tile(head, cell(snapshots[0]))),
  ),
  p(
    "The catalog names it ",
    h("code", {}, `ottla.${topic}`),
    ". Its files are in ",
    h("code", {}, location),
    ".",
  ),
  h("h2", {}, "Columns"),
  table(columns, [
    ["Column", (one) => one.name, "field"],
    ["Type", (one) => typeName(one.type), "field"],
  ]),
  h("h2", {}, "Newest snapshots"),
  table(snapshots, [
    ["Snapshot", (one) => one.id],
    ...FIGURES,
    [
      "",
      ({ at }) =>
        at && h("a", { href: path`#/topics/${topic}/state` + query({ at }) }, "State then"),
    ],
  ]),
];

/** @type {import("./main.js").Page} */
export function tableTab(left, topic) {
  const place = h("div");
  const refresh = async () => {
    const found = await describe(topic, left);
    if (found instanceof Problem)
      update(place, ...sentences([`${found.message}: ${found.hint}`], "card"));
    else update(place, ...described(topic, found));
  };
  return [
    keepFresh(left, refresh, REFRESH_MS),
    place,
    h("h2", {}, "Settings"),
    ...ifAllowed(["DESCRIBE_CONFIGS", "topic"], () =>
      configuration(path`admin/topics/${topic}/config`, ["topic", topic], /^ottla\.table/),
    ),
  ];
}
