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
  return json(await granted(url, { method, body: JSON.stringify(body) }));
}

/**
 * The last `most` lines of an answer in NDJSON, however many it has; nothing once it is `over`.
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
    const { headers, body } = await granted(url, { signal: over });
    await body?.pipeThrough(new TextDecoderStream()).pipeTo(new WritableStream({ write }));
    return { headers, last: last.map((line) => JSON.parse(line)), total };
  } catch (error) {
    if (over.aborted) return undefined;
    if (error instanceof Problem) throw error;
    throw new Problem({ detail: "the answer broke off", hint: "try again" });
  }
}

/** @param {Response} response */
const json = (response) =>
  response.headers.get("content-type")?.includes("json") ? response.json() : undefined;

/** @type {(url: string, request: RequestInit) => Promise<Response>} */
async function granted(url, request) {
  const response = await fetch(url, request).catch(() => {
    throw new Problem({ detail: "the broker does not answer", hint: "is it running?" });
  });
  if (response.ok) return response;
  const detail = `the answer is ${response.status} ${response.statusText}`;
  const told = await json(response);
  if (told?.error_code) throw new Problem({ detail: told.message, hint: "" });
  throw new Problem(told ?? { detail, hint: "look at the proxy in front of the broker" });
}
