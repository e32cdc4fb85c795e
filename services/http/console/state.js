// The state of a topic at a cut, page by page, and the history of a key.

import { lines, path, query } from "./api.js";
import { attempt, button, dialogue, field, fill, h, problemBox, table } from "./dom.js";
import { count } from "./format.js";
import { COLUMNS, DECODED, brief } from "./messages.js";

/** @typedef {import("./messages.js").Message} Message */

const PAGE_RECORDS = 100;

/** @type {import("./main.js").Page} */
export function stateTab(left, topic) {
  const at = h("input", { placeholder: "latest, 15m or 0:120,1:98" });
  const local = h("input", { type: "datetime-local", step: "1" });
  local.oninput = () => (at.value = local.value && new Date(local.value).toISOString());
  at.oninput = () => (local.value = "");
  const prefix = h("input", { type: "search" });
  const [problem, list] = [problemBox(), h("div")];
  const status = h("p", { className: "faint", role: "status" });
  const more = h("button", { hidden: true }, "Next page");
  let reading = new AbortController();
  left.addEventListener("abort", () => reading.abort());

  /** @param {Message} one */
  const historyButton = (one) =>
    button("History", () => attempt(problem, () => history(topic, one, reading.signal)));

  /** @param {Record<string, string>} asked */
  async function read(asked) {
    reading.abort();
    const over = (reading = new AbortController()).signal;
    more.hidden = true;
    fill(list);
    fill(status, "Reading the log…");
    const url = path`state/${topic}` + query({ ...asked, ...DECODED, limit: String(PAGE_RECORDS) });
    const page = await lines(url, over, PAGE_RECORDS).finally(() => over.aborted || fill(status));
    if (!page) return;
    fill(list, table(page.last, [...COLUMNS, ["", historyButton]], "No keys."));
    const keyless = Number(page.headers.get("ottla-keyless"));
    fill(
      status,
      `Keys: ${count(Number(page.headers.get("ottla-keys")))}.`,
      ` Cut: ${page.headers.get("ottla-cut")?.replaceAll(",", ", ")}`,
      page.headers.has("ottla-cut-by") ? ", by the records' timestamps." : ".",
      page.headers.has("ottla-source") && " Read from the archive.",
      keyless > 0 && ` Records without a key: ${count(keyless)}.`,
    );
    const after = page.headers.get("ottla-next") ?? "";
    more.hidden = !after;
    more.onclick = () => attempt(problem, () => read({ ...asked, after }));
  }

  const show = () => attempt(problem, () => read({ at: at.value.trim(), prefix: prefix.value }));
  const form = h("form", "bar", field("At", at), field("Local time", local));
  form.append(field("Key begins with", prefix), h("button", { type: "submit" }, "Show"));
  form.onsubmit = (event) => {
    event.preventDefault();
    show();
  };
  show();
  return [form, problem, status, list, h("div", "bar", more)];
}

/** @type {(topic: string, one: Message, over: AbortSignal) => Promise<void>} */
async function history(topic, one, over) {
  const key = one.key_bytes ?? one.key;
  // Send the key in base64, because a browser resolves ".." in a path and "" would be no segment.
  const bytes = new TextEncoder().encode(typeof key === "string" ? key : "");
  const encoded = btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
  const base64 = key instanceof Object ? key.base64 : encoded || "=";
  const url = path`state/${topic}/keys/${base64}/history` + query({ base64: "true", ...DECODED });
  const all = await lines(url, over, PAGE_RECORDS);
  if (!all) return;
  const some = all.total > PAGE_RECORDS && `The newest ${PAGE_RECORDS} of ${count(all.total)}.`;
  const columns = COLUMNS.filter(([head]) => head !== "Key");
  dialogue("History", [h("p", {}, brief(one.key, "")), some, table(all.last.reverse(), columns)]);
}
