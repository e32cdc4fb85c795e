// The timeline of a topic's window with its write activity. One or two cuts are picked on it with
// the pointer, or typed into one field each, and are kept in the URL.

import { parameter, remember } from "./address.js";
import { ask, oneAtATime, path, query } from "./api.js";
import { attempt, button, field, fill, h, problemBox, svg } from "./dom.js";
import { count, time } from "./format.js";
import { parseCut, zoned } from "./times.js";

/**
 * @typedef {{from_ms: number, to_ms: number, oldest_ms: number, newest_ms: number,
 *   has_archive: boolean, appended: number[]}} Activity
 */

const INTERVALS = 90;
/** A cut that is moved with the keys loads its state once it has rested for this long. */
const REST_MS = 200;
const ZOOM = 4;
const SPAN_MIN_MS = 400;

/**
 * @param {AbortSignal} left
 * @param {string} topic
 * @param {[parameter: string, label: string][]} names the one or two cuts
 * @param {() => unknown} changed is called when a cut has been picked
 */
export function timeline(left, topic, names, changed) {
  /** @type {Activity | undefined} */
  let view;
  const [bars, marks] = [svg("g", {}), svg("g", { class: "picked" })];
  const picture = svg(
    "svg",
    { viewBox: "0 0 1 1", preserveAspectRatio: "none", role: "img" },
    bars,
    marks,
  );
  const [problem, axis, next] = [problemBox(), h("div", "axis faint"), oneAtATime(left)];
  let resting = 0;
  left.addEventListener("abort", () => clearTimeout(resting));

  const cuts = names.map(([name, label]) => {
    const text = h("input", {
      value: parameter(name),
      placeholder: `${name === "from" ? "" : "latest, "}15m, today 06:58 or 0:120`,
      title: "The up and down keys move this time along the timeline.",
    });
    const cut = { name, label, text, ms: NaN };
    text.onkeydown = (event) => {
      const step = { ArrowUp: 1, ArrowDown: -1 }[event.key];
      if (!step) return;
      event.preventDefault();
      place(cut, (Number.isNaN(cut.ms) ? 1 : partOf(cut)) + step / INTERVALS);
      clearTimeout(resting);
      resting = window.setTimeout(changed, REST_MS);
    };
    return cut;
  });

  /** @param {{ms: number}} cut */
  const partOf = ({ ms }) =>
    view
      ? (Math.min(ms, view.newest_ms) - view.from_ms) / Math.max(1, view.to_ms - view.from_ms)
      : NaN;

  /** @type {(cut: {name: string, text: HTMLInputElement, ms: number}, part: number) => void} */
  function place(cut, part) {
    if (!view) return;
    const isLatest = part >= 1 && !parameter("view_to") && cut.name !== "from";
    cut.ms = view.from_ms + Math.min(1, Math.max(0, part)) * (view.to_ms - view.from_ms);
    cut.text.value = isLatest ? "" : zoned(cut.ms);
    draw();
  }

  function draw() {
    const parts = cuts.map(partOf);
    const known = parts.filter((part) => !Number.isNaN(part));
    const lines = known.map((x) => svg("line", { x1: x, x2: x, y1: 0, y2: 1 }));
    const range =
      known.length === 2
        ? [
            svg("rect", {
              x: Math.min(...known),
              width: Math.abs(known[1] - known[0]),
              y: 0,
              height: 1,
            }),
          ]
        : [];
    marks.replaceChildren(...range, ...lines);
  }

  const load = () =>
    attempt(problem, async () => {
      const period = query({
        from_ms: parameter("view_from"),
        to_ms: parameter("view_to"),
        intervals: String(INTERVALS),
      });
      /** @type {Activity} */
      const found = await ask("GET", path`state/${topic}/activity` + period, undefined, next());
      view = found;
      const most = Math.max(1, ...found.appended);
      const rects = found.appended.map((appended, at) => {
        // The square root keeps a single record visible next to a burst.
        const height = appended && Math.max(0.04, Math.sqrt(appended / most));
        return svg("rect", { x: at / INTERVALS, width: 0.85 / INTERVALS, y: 1 - height, height });
      });
      bars.replaceChildren(...rects);
      const written = `${count(found.appended.reduce((sum, one) => sum + one, 0))} written`;
      picture.ariaLabel = `Write activity: ${written}`;
      const older =
        found.has_archive && found.from_ms === found.oldest_ms
          ? "; earlier times are read from the archive"
          : "";
      fill(
        axis,
        ...[time(found.from_ms).slice(0, -4), written + older, time(found.to_ms).slice(0, -4)].map(
          (text) => h("span", {}, text),
        ),
      );
      draw();
    });

  /** @param {number} factor the new width, as a multiple of the current one */
  function zoom(factor) {
    if (!view) return;
    const times = cuts.map((cut) => cut.ms).filter((ms) => !Number.isNaN(ms));
    const middle = times.length > 0 ? (Math.min(...times) + Math.max(...times)) / 2 : view.to_ms;
    const span = Math.max(SPAN_MIN_MS, (view.to_ms - view.from_ms) * factor);
    const to = Math.min(view.newest_ms, Math.max(view.oldest_ms + span, middle + span / 2));
    remember({
      view_from: to - span > view.oldest_ms ? String(Math.round(to - span)) : "",
      view_to: to < view.newest_ms ? String(Math.round(to)) : "",
    });
    load();
  }

  /** @param {PointerEvent} event */
  const partAt = (event) => {
    const box = picture.getBoundingClientRect();
    return (event.clientX - box.left) / box.width;
  };
  picture.onpointerdown = (down) => {
    const start = partAt(down);
    picture.setPointerCapture(down.pointerId);
    place(cuts[0], start);
    picture.onpointermove = (event) => {
      const now = partAt(event);
      if (cuts.length === 1) place(cuts[0], now);
      else if (Math.abs(event.clientX - down.clientX) > 3) {
        place(cuts[0], Math.min(start, now));
        place(cuts[1], Math.max(start, now));
      }
    };
  };
  picture.onlostpointercapture = () => {
    picture.onpointermove = null;
    changed();
  };

  const zooms = h(
    "div",
    "zooms",
    Object.assign(
      button("+", () => zoom(1 / ZOOM)),
      { ariaLabel: "Zoom in", title: "Zoom in" },
    ),
    Object.assign(
      button("−", () => zoom(ZOOM)),
      { ariaLabel: "Zoom out", title: "Zoom out" },
    ),
  );
  return {
    element: h("div", "card timeline", picture, zooms, axis, problem),
    fields: cuts.map(({ label, text }) => Object.assign(field(label, text), { className: "cut" })),
    load,
    /** Returns the cuts in the notation of the HTTP API, and keeps them in the URL. */
    async values(/** @type {AbortSignal} */ over) {
      const typed = cuts.map(({ text }) => text.value);
      const parsed = await Promise.all(typed.map((text) => parseCut(text, over)));
      over.throwIfAborted();
      const all = Object.fromEntries(
        parsed.map(({ cut, time_ms }, at) => {
          const own = Object.assign(cuts[at], { ms: time_ms ?? NaN });
          if (cut.endsWith("Z") && own.text.value === typed[at]) own.text.value = zoned(own.ms);
          return [own.name, cut === "latest" && own.name !== "from" ? "" : cut];
        }),
      );
      draw();
      remember(all);
      return all;
    },
    /** Sets the first cut to the start of the timeline, unless it has a value. */
    beginAtStart() {
      if (!cuts[0].text.value) place(cuts[0], 0);
    },
    /** Sets the first cut to a time before the latest writes, unless it has a value. */
    beginBeforeLatest() {
      const busy = view?.appended.findLastIndex(Boolean) ?? 0;
      if (!cuts[0].text.value) place(cuts[0], (busy - INTERVALS / 10) / INTERVALS);
    },
  };
}

/**
 * Returns the sentences that qualify a state.
 * @param {Headers} headers
 */
export const caveats = (headers) => [
  headers.has("ottla-cut-by") && " The cut was chosen by record timestamps.",
  headers.has("ottla-source") && " It was read from the archive.",
  headers.has("ottla-may-have-expired") && " Some of its records may already have expired then.",
  Number(headers.get("ottla-keyless")) > 0 &&
    ` Records without a key: ${count(Number(headers.get("ottla-keyless")))}.`,
];
