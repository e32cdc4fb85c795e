// Requests to the broker that served this page. Paths are relative, so that a proxy can add a
// prefix.

/** An error, with a hint about what to do next. */
export class Problem extends Error {
  /** @param {{detail: string, hint: string}} problem */
  constructor({ detail, hint }) {
    super(detail);
    this.hint = hint;
  }
}

/**
 * A template tag for paths that percent-encodes each interpolated name.
 * @param {TemplateStringsArray} parts
 * @param {(string | number)[]} names
 */
export function path(parts, ...names) {
  return String.raw(parts, ...names.map(encodeURIComponent));
}

/**
 * Builds a query string from the values that are not empty.
 * @param {Record<string, string>} values
 */
export function query(values) {
  return `?${new URLSearchParams(Object.entries(values).filter(([, value]) => value !== ""))}`;
}

/**
 * @param {string} method
 * @param {string} url
 * @param {unknown} [body]
 * @returns {Promise<any>} the JSON of the response, as described in /openapi.json
 */
export async function ask(method, url, body) {
  return json(await fetchOk(url, { method, body: JSON.stringify(body) }));
}

/**
 * Returns the last `most` lines of an NDJSON response of any length, or undefined if `over` aborts.
 * @param {string} url
 * @param {AbortSignal} over
 * @param {number} most
 * @returns {Promise<{headers: Headers, last: any[], total: number} | undefined>}
 */
export async function lines(url, over, most) {
  /** @type {string[]} */
  let last = [];
  let [rest, total] = ["", 0];
  /** @param {string} text */
  const write = (text) => {
    const whole = (rest + text).split("\n");
    rest = whole.pop() ?? "";
    total += whole.length;
    last = last.concat(whole).slice(-most);
  };
  try {
    const { headers, body } = await fetchOk(url, { signal: over });
    await body?.pipeThrough(new TextDecoderStream()).pipeTo(new WritableStream({ write }));
    return { headers, last: last.map((line) => JSON.parse(line)), total };
  } catch (error) {
    if (over.aborted) return undefined;
    if (error instanceof Problem) throw error;
    throw new Problem({ detail: "the response was interrupted", hint: "try again" });
  }
}

/** @param {Response} response */
const json = (response) =>
  response.headers.get("content-type")?.includes("json") ? response.json() : undefined;

/** @type {(url: string, request: RequestInit) => Promise<Response>} */
async function fetchOk(url, request) {
  const response = await fetch(url, request).catch(() => {
    throw new Problem({ detail: "the broker does not respond", hint: "is it running?" });
  });
  if (response.ok) return response;
  const detail = `the response status is ${response.status} ${response.statusText}`;
  const body = await json(response);
  if (body?.error_code) throw new Problem({ detail: body.message, hint: "" });
  throw new Problem(body ?? { detail, hint: "check the proxy in front of the broker" });
}
