// Times that the user types. The broker parses them, as it does for the command line. A time
// without a zone is in the browser's zone, like the times that the console shows.

import { Problem, ask, query } from "./api.js";
import { choice, field, h } from "./dom.js";
import { time } from "./format.js";

const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;

/** @param {number} ms */
export const cutAt = (ms) => new Date(Math.round(ms)).toISOString();

/**
 * Writes a local time with its offset from UTC, so that the command line reads the same instant.
 * @param {number} ms
 */
export function zoned(ms) {
  const minutes = -new Date(ms).getTimezoneOffset();
  const offset = cutAt(Math.abs(minutes) * 60000).slice(11, 16);
  return `${time(Math.round(ms)).replace(/\.000$/, "")} ${minutes < 0 ? "-" : "+"}${offset}`;
}

/** @type {(text: string, over?: AbortSignal) => Promise<{cut: string, time_ms: number | null}>} */
export const parseCut = (text, over) =>
  ask("GET", `api/v1/time${query({ text: text.trim() || "latest", zone })}`, undefined, over);

/**
 * Form fields for a position in a topic: one of `words`, an offset or a time.
 * @param {string} name
 * @param {[value: string, text: string][]} words
 */
export function placeFields(name, words, initial = "") {
  const kind = choice([...words, ["offset", "An offset"], ["time", "A time"]]);
  const offset = h("input", { type: "number", min: "0", required: true });
  const typed = h("input", { required: true, placeholder: "15m or today 06:58" });
  const fields = [field(name, kind), field("Offset", offset), field("Local time", typed)];
  const show = () => {
    fields[1].hidden = offset.disabled = kind.value !== "offset";
    fields[2].hidden = typed.disabled = kind.value !== "time";
  };
  if (initial.startsWith("@")) {
    const ms = initial.endsWith("Z") ? Date.parse(initial.slice(1)) : NaN;
    [kind.value, typed.value] = ["time", Number.isNaN(ms) ? initial.slice(1) : zoned(ms)];
  } else if (/^\d+$/.test(initial)) [kind.value, offset.value] = ["offset", initial];
  else if (words.some(([word]) => word === initial)) kind.value = initial;
  kind.oninput = show;
  show();
  /** Returns the position in the notation of the HTTP API. */
  const place = async (/** @type {AbortSignal} */ over) => {
    if (kind.value !== "time") return kind.value === "offset" ? offset.value : kind.value;
    const { time_ms } = await parseCut(typed.value, over);
    if (time_ms !== null) return `@${cutAt(time_ms)}`;
    throw new Problem({ detail: "a time needs its date", hint: "write it as today 00:30" });
  };
  return { fields, place };
}
