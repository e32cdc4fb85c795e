// The URL after the #: the names of a page, and the parameters that hold its times, filters and
// selections, so that the URL can be sent to somebody else.

/** @returns {string[]} */
export function names() {
  const hash = location.hash || (location.pathname.endsWith("/docs") ? "#/docs" : "#/");
  try {
    return hash.split("?")[0].slice(2).split("/").map(decodeURIComponent);
  } catch {
    return [hash];
  }
}

export const parameters = () => new URLSearchParams(location.hash.split("?").slice(1).join("?"));

/** @param {string} name */
export const parameter = (name) => parameters().get(name) ?? "";

/**
 * Changes parameters without loading the page again. An empty value removes its parameter.
 * @param {Record<string, string | string[]>} values
 */
export function remember(values) {
  const all = parameters();
  for (const [name, value] of Object.entries(values)) {
    all.delete(name);
    for (const one of [value].flat()) if (one !== "") all.append(name, one);
  }
  const page = location.hash.split("?")[0] || "#/";
  history.replaceState(null, "", all.size > 0 ? `${page}?${all}` : page);
}

/** Loads the current page again. */
export const reload = () => dispatchEvent(new Event("hashchange"));
