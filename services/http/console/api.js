// Requests to the broker that served this page. Paths are relative, so that a proxy can add a
// prefix.

/** An error, with a hint about what to do next. */
export class Problem extends Error {
  /** @param {{detail: string, hint: string, status?: number}} problem */
  constructor({ detail, hint, status }) {
    super(detail);
    this.hint = hint;
    this.status = status;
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
 * @param {Record<string, string | string[]>} values
 */
export function query(values) {
  const pairs = Object.entries(values).flatMap(([name, all]) =>
    [all].flat().map((one) => [name, one]),
  );
  return `?${new URLSearchParams(pairs.filter(([, value]) => value !== ""))}`;
}

/**
 * @param {string} method
 * @param {string} url
 * @param {unknown} [body]
 * @param {AbortSignal} [signal]
 * @returns {Promise<any>} the JSON of the response, as described in /openapi.json
 */
export async function ask(method, url, body, signal) {
  return json(await fetchOk(url, { method, body: JSON.stringify(body), signal }));
}

/**
 * Asks what a request would do. It fails where the request would.
 * @type {typeof ask}
 */
export const dryRun = (method, url, body, signal) =>
  ask(method, `${url}${url.includes("?") ? "&" : "?"}dry_run=true`, body, signal);

/**
 * Returns the first or the last `most` lines of an NDJSON response of any length.
 * @param {string} url
 * @param {AbortSignal} over
 * @param {number} most
 * @param {"first" | "last"} which
 * @returns {Promise<{headers: Headers, rows: any[], total: number}>}
 */
export async function lines(url, over, most, which) {
  const { headers, body } = await fetchOk(url, { signal: over });
  const reader = body?.pipeThrough(new TextDecoderStream()).getReader();
  /** @type {string[]} */
  let kept = [];
  let [rest, total] = ["", 0];
  while (reader && (which === "last" || total < most)) {
    const { value, done } = await reader.read().catch(() => {
      over.throwIfAborted();
      throw new Problem({ detail: "the response was interrupted", hint: "try again" });
    });
    if (done) break;
    const whole = (rest + value).split("\n");
    rest = whole.pop() ?? "";
    if (whole.at(-1)?.startsWith('{"error":'))
      throw new Problem(JSON.parse(String(whole.pop())).error);
    total += whole.length;
    kept = which === "last" ? kept.concat(whole).slice(-most) : kept.concat(whole).slice(0, most);
  }
  await reader?.cancel().catch(() => {});
  over.throwIfAborted();
  return { headers, rows: kept.map((line) => JSON.parse(line)), total };
}

/**
 * Returns a function that cancels the previous request and gives the signal for the next one.
 * @param {AbortSignal} left
 */
export function oneAtATime(left) {
  let running = new AbortController();
  return () => {
    running.abort();
    running = new AbortController();
    return AbortSignal.any([left, running.signal]);
  };
}

/** @param {Response} response */
const json = (response) =>
  response.headers.get("content-type")?.includes("json") ? response.json() : undefined;

/** @type {(url: string, request: RequestInit) => Promise<Response>} */
async function fetchOk(url, request) {
  // With this header the browser does not show its own password prompt.
  const headers = { "X-Requested-With": "console" };
  const response = await fetch(url, { ...request, headers }).catch(() => {
    request.signal?.throwIfAborted();
    throw new Problem({ detail: "the broker does not respond", hint: "check that it is running" });
  });
  if (response.ok) return response;
  if (response.status === 401 && !url.startsWith("api/v1/session"))
    dispatchEvent(new Event("loggedout"));
  const detail = `the response status is ${response.status} ${response.statusText}`;
  const body = await json(response);
  if (response.status === 410 && body) body.hint = "pick a time on the timeline";
  // The schema registry and the Iceberg catalog have their own formats.
  if (body?.error_code || body?.error)
    throw new Problem({ detail: (body.error ?? body).message, hint: "", status: response.status });
  throw new Problem(body ?? { detail, hint: "check the proxy in front of the broker" });
}
