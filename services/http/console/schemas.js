// The schema registry: subjects, their versions, and the text of each.

import { parameter } from "./address.js";
import { ask, path, query } from "./api.js";
import {
  ROWS_MAX,
  attempt,
  button,
  choice,
  field,
  fill,
  filter,
  h,
  keepFresh,
  leftOut,
  matches,
  problemBox,
  table,
  tile,
  title,
  update,
} from "./dom.js";
import { indented } from "./format.js";
import { action } from "./rights.js";
import { compared, register, setLevel } from "./schema_changes.js";

/**
 * @typedef {{name: string, subject: string, version: number}} Reference
 * @typedef {{version: number, id: number, schemaType?: string, schema: string,
 *   references?: Reference[]}} Version
 */

/** @type {(subject: string, version?: number) => string} */
const place = (subject, version) => path`#/schemas/${subject}/${version ?? "latest"}`;

/** @param {AbortSignal} left */
export function schemasPage(left) {
  const list = h("div");
  const wanted = filter("Filter subjects", draw);
  /** @type {string[]} */
  let subjects = [];

  function draw() {
    const found = subjects.filter((name) => matches(wanted, name));
    const rows = table(
      found.slice(0, ROWS_MAX),
      [["Subject", (name) => h("a", { href: place(name) }, name), "text"]],
      subjects.length > 0 ? "None." : "No subjects yet.",
    );
    update(list, rows, leftOut(found.length - ROWS_MAX));
  }

  const problem = keepFresh(left, async () => {
    subjects = await ask("GET", "schema-registry/subjects");
    draw();
  });
  return [
    title(
      "Schemas",
      wanted,
      button("New schema", () => register(), "primary"),
    ),
    problem,
    list,
  ];
}

/** @type {import("./main.js").Page} */
export function subjectPage(_left, subject, version) {
  const [head, problem, content] = [title(subject), problemBox(), h("div")];
  attempt(problem, async () => {
    /** @type {[number[], Version, {compatibilityLevel?: string}]} */
    const [versions, one, config] = await Promise.all([
      ask("GET", path`schema-registry/subjects/${subject}/versions`),
      ask("GET", path`schema-registry/subjects/${subject}/versions/${version || "latest"}`),
      // A user who may read a schema may not be allowed to see its compatibility level.
      ask("GET", path`schema-registry/config/${subject}?defaultToGlobal=true`).catch(() => ({})),
    ]);
    const chosen = choice(versions.reverse().map((number) => [String(number), String(number)]));
    chosen.value = String(one.version);
    chosen.onchange = () => (location.hash = place(subject, Number(chosen.value)));
    const other = choice([
      ["", "None"],
      ...versions
        .filter((number) => number !== one.version)
        .map((number) => /** @type {[string, string]} */ ([String(number), String(number)])),
    ]);
    other.value = parameter("with");
    other.onchange = () =>
      (location.hash = place(subject, one.version) + query({ with: other.value }));
    head.append(
      field("Version", chosen),
      field("Compare with", other),
      action("New version", ["WRITE", "topic"], () => register(subject, one)),
      action("Set compatibility", ["ALTER_CONFIGS", "topic"], () =>
        setLevel(subject, config.compatibilityLevel),
      ),
    );
    /** @type {Version | ""} */
    const second =
      other.value &&
      (await ask("GET", path`schema-registry/subjects/${subject}/versions/${other.value}`));
    const [older, newer] = second ? [one, second].sort((a, b) => a.version - b.version) : [];
    const facts = [
      tile("Id", one.id),
      tile("Format", one.schemaType ?? "AVRO"),
      tile("Compatibility", config.compatibilityLevel?.toLowerCase().replace("_", " ") ?? "–"),
    ];
    const references =
      one.references &&
      table(one.references, [
        ["Refers to", (used) => used.name, "text"],
        [
          "Subject",
          (used) => h("a", { href: place(used.subject, used.version) }, used.subject),
          "text",
        ],
        ["Version", (used) => used.version, "number"],
      ]);
    const text = h(
      "div",
      "card",
      second ? compared(older, newer) : h("pre", {}, indented(one.schema)),
    );
    fill(
      content,
      h("div", "tiles", ...facts),
      references && h("h2", {}, "References"),
      references,
      h("h2", {}, second ? `From version ${older.version} to ${newer.version}` : "Schema"),
      text,
    );
  });
  return [head, problem, content];
}
