// Requests to the broker that served this page. Paths are relative, so a proxy may put a prefix
// in front of them.

/** A failure, with the next step. */
export class Problem extends Error {
  /** @param {{detail: string, hint: string}} told */
  constructor({ detail, hint }) {
    super(detail);
    this.hint = hint;
  }
}

/**
 * A template for paths, in which names stay names whatever their letters.
 * @param {TemplateStringsArray} parts
 * @param {(string | number)[]} names
 */
export function path(parts, ...names) {
  return String.raw(parts, ...names.map(encodeURIComponent));
}

/**
 * A query of those values that are not empty.
 * @param {Record<string, string>} values
 */
export function query(values) {
  return `?${new URLSearchParams(Object.entries(values).filter(([, value]) => value !== ""))}`;
}

/**
 * @param {string} method
 * @param {string} url
 * @param {unknown} [body]
 * @returns {Promise<any>} the answer's JSON, whose form /openapi.json tells
 */
export async function ask(method, url, body) {
  const response = await fetch(url, { method, body: JSON.stringify(body) }).catch(() => {
    throw new Problem({ detail: "the broker does not answer", hint: "is it running?" });
  });
  const isJson = response.headers.get("content-type")?.includes("json");
  const answer = isJson ? await response.json() : undefined;
  if (response.ok) return answer;
  const detail = `the answer is ${response.status} ${response.statusText}`;
  throw new Problem(answer ?? { detail, hint: "look at the proxy in front of the broker" });
}
