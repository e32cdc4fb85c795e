// The formats in which the keys and the values of a topic are shown. The browser remembers them.

import { reload } from "./address.js";
import { choice, field } from "./dom.js";

export const FORMATS = "string long integer short double float boolean uuid bytes json".split(" ");

/** @type {(topic: string, part: string) => string} */
const storageKey = (topic, part) => `${part.toLowerCase()}_format ${topic}`;

/** @type {(topic: string, part: "Key" | "Value") => string | undefined} */
export const formatOf = (topic, part) =>
  FORMATS.find((name) => name === localStorage.getItem(storageKey(topic, part)));

/**
 * Returns the parameters that name the chosen formats.
 * @type {(topic: string) => Record<string, string>}
 */
export function formats(topic) {
  const [key, value] = [formatOf(topic, "Key"), formatOf(topic, "Value")];
  return { ...(key && { key_format: key }), ...(value && { value_format: value }) };
}

/**
 * Returns the parameters that decode a topic's records. The default is text, because numbers may
 * exceed JavaScript's precision.
 * @type {(topic: string, decode?: "text" | "json") => Record<string, string>}
 */
export const decoding = (topic, decode = "text") => ({ decode, ...formats(topic) });

/** @type {(topic: string, part: "Key" | "Value") => HTMLElement} */
export function formatChoice(topic, part) {
  /** @type {[string, string][]} */
  const named = FORMATS.map((name) => [name, name]);
  const chosen = choice([["", "text or schema"], ...named]);
  chosen.value = formatOf(topic, part) ?? "";
  chosen.onchange = () => {
    localStorage.setItem(storageKey(topic, part), chosen.value);
    reload();
  };
  return field(`${part}s as`, chosen);
}
