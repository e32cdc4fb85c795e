// Renders /openapi.json as API documentation.

import { ask } from "./api.js";
import { attempt, fill, h, problemBox, table, title } from "./dom.js";

/**
 * @typedef {{$ref?: string, type?: string | string[], description?: string, items?: Schema,
 *   properties?: Record<string, Schema>, anyOf?: Schema[]}} Schema
 * @typedef {Record<string, Schema>} Schemas
 * @typedef {{description: string, content?: Record<string, {schema?: Schema}>}} Body
 * @typedef {{description: string, requestBody?: Body, responses: Record<string, Body>,
 *   parameters: {name: string, in: string, description: string}[],
 *   "x-codeSamples": {source: string}[]}} Operation
 * @typedef {[name: string, kind: string, meaning: string]} Field
 */

export function docsPage() {
  const [problem, list] = [problemBox(), h("div")];
  attempt(problem, async () => {
    /** @type {{paths: Record<string, Record<string, Operation>>, components: {schemas: Schemas}}} */
    const { paths, components } = await ask("GET", "openapi.json");
    const routes = Object.entries(paths).flatMap(([path, methods]) =>
      Object.entries(methods).map(([method, operation]) =>
        route(`${method.toUpperCase()} ${path}`, operation, components.schemas),
      ),
    );
    fill(list, ...routes);
  });
  return [title("HTTP API", h("a", { href: "openapi.json" }, "openapi.json")), problem, list];
}

/** @param {string} text with code between backticks */
function prose(text) {
  return h("span", {}, ...text.split("`").map((part, at) => (at % 2 ? h("code", {}, part) : part)));
}

/** @type {(name: string, operation: Operation, schemas: Schemas) => HTMLElement} */
function route(name, operation, schemas) {
  /** @param {Body} [body] */
  const schemaOf = (body) => body?.content?.["application/json"]?.schema ?? {};
  const [body, answers] = [schemaOf(operation.requestBody), Object.entries(operation.responses)];
  return h(
    "details",
    "card",
    h("summary", {}, h("strong", {}, name), h("div", "faint", prose(operation.description))),
    h("pre", {}, operation["x-codeSamples"][0].source.replace("localhost:8080", location.origin)),
    section(
      "Parameters",
      operation.parameters.map((one) => [one.name, one.in, one.description]),
    ),
    body.description && h("p", {}, prose(body.description)),
    section("Body", fields(body, schemas)),
    section("Response", fields(schemaOf(answers[0][1]), schemas)),
    section(
      "Status",
      answers.map(([status, one]) => [status, "", one.description]),
    ),
  );
}

/** @type {(name: string, rows: Field[]) => HTMLElement | false} */
function section(name, rows) {
  const list = table(rows, [
    ["Name", ([field]) => h("code", {}, field)],
    ["", ([, kind]) => kind],
    ["Meaning", ([, , meaning]) => prose(meaning), "text"],
  ]);
  return rows.length > 0 && h("div", {}, h("h2", {}, name), list);
}

/**
 * Returns all fields at any depth, each with its path from the top.
 * @type {(schema: Schema, schemas: Schemas, way?: string) => Field[]}
 */
function fields(schema, schemas, way = "") {
  if (schema.$ref) return fields(schemas[schema.$ref.replace(/.*\//, "")], schemas, way);
  if (schema.items) return fields(schema.items, schemas, `${way}[]`);
  if (schema.anyOf) return schema.anyOf.flatMap((one) => fields(one, schemas, way));
  return Object.entries(schema.properties ?? {}).flatMap(([key, inner]) => {
    const name = way ? `${way}.${key}` : key;
    /** @type {Field} */
    const own = [name, [inner.type ?? []].flat().join(" or "), inner.description ?? ""];
    return [own, ...fields(inner, schemas, name)];
  });
}
