// Splits JSON into its fields without converting numbers, which may exceed JavaScript's precision.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|-?\d[\d.eE+-]*/g;
const DEPTH_MAX = 5;

/** @param {string} text */
export function isJson(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

/**
 * Returns the fields of a JSON object by their paths, each as JSON text. An array is one field.
 * @param {unknown} text
 * @returns {Map<string, string> | undefined} undefined for anything but an object with fields
 */
export function fieldsOf(text) {
  if (typeof text !== "string" || !text.trimStart().startsWith("{") || !isJson(text))
    return undefined;
  // Every string and number becomes a string whose first letter says which it was.
  const marked = text.replace(TOKEN, (token) =>
    token[0] === '"' ? `"s${token.slice(1)}` : `"n${token}"`,
  );
  /** @param {string} token */
  const unmarked = (token) => (token[1] === "s" ? `"${token.slice(2)}` : token.slice(2, -1));
  /** @type {Map<string, string>} */
  const fields = new Map();
  /** @type {(object: object, way: string[]) => void} */
  const walk = (object, way) => {
    for (const [key, value] of Object.entries(object)) {
      const name = key.slice(1);
      const path = [...way, /^[^."]+$/.test(name) ? name : JSON.stringify(name)];
      const isObject =
        value instanceof Object && !Array.isArray(value) && Object.keys(value).length > 0;
      if (isObject && path.length < DEPTH_MAX) walk(value, path);
      else fields.set(path.join("."), JSON.stringify(value).replace(TOKEN, unmarked));
    }
  };
  try {
    walk(JSON.parse(marked), []);
  } catch {
    // The JSON is nested too deeply to be written again.
    return undefined;
  }
  return fields.size > 0 ? fields : undefined;
}

/** @param {string} json a field, which is shown without quotes if it is a string */
export const plain = (json) => (json[0] === '"' ? String(JSON.parse(json)) : json);
