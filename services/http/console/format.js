// Formats numbers and times for display. An unknown value is shown as a dash.

const WHOLE = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

/** @param {number | null} number */
export function count(number) {
  return number === null ? "–" : WHOLE.format(number);
}

/** @param {number | null} bytes */
export function size(bytes) {
  if (bytes === null) return "–";
  const power = Math.min(4, Math.floor(Math.log2(Math.max(bytes, 1)) / 10));
  const unit = ["B", "KiB", "MiB", "GiB", "TiB"][power];
  return `${(bytes / 1024 ** power).toFixed(power === 0 ? 0 : 1)} ${unit}`;
}

/** @param {number | null} seconds */
export function duration(seconds) {
  if (seconds === null) return "–";
  if (seconds < 120) return `${seconds.toFixed(seconds < 10 ? 1 : 0)} s`;
  if (seconds < 7200) return `${count(seconds / 60)} min`;
  return seconds < 172800 ? `${count(seconds / 3600)} h` : `${count(seconds / 86400)} d`;
}

/**
 * Formats a time in the browser's time zone, like its time inputs. A record's timestamp may be any
 * number.
 * @param {number} ms
 */
export function time(ms) {
  const local = new Date(ms - new Date(ms).getTimezoneOffset() * 60000);
  if (ms < 0 || Number.isNaN(local.getTime())) return "–";
  return local.toISOString().replace("T", " ").replace("Z", "");
}

/** @type {(number: number, noun: string) => string} */
export const counted = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;

/**
 * Indents JSON without converting its numbers, which may exceed JavaScript's precision. Text that
 * is not JSON is returned unchanged.
 * @param {string} text
 */
export function indented(text) {
  try {
    JSON.parse(text);
  } catch {
    return text;
  }
  let depth = 0;
  const line = () => `\n${"  ".repeat(Math.min(depth, 20))}`;
  return text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]|\s+/g, (token) => {
    const opens = token === "{" || token === "[";
    const closes = token === "}" || token === "]";
    depth += Number(opens) - Number(closes);
    if (opens || token === ",") return token + line();
    if (closes) return line() + token;
    return token === ":" ? ": " : token.trim();
  });
}
