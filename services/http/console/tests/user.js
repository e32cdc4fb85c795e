// A page with the steps that a user takes in it. Every test fails on a script error, a breach of
// the content security policy, or a request to another host.

import assert from "node:assert/strict";
import { afterEach } from "node:test";
import { browser } from "./chromium.js";

export const MARKUP = `<img src=x onerror="alert(1)">/?#%`;

/** @type {string[]} */
const mishaps = [];
afterEach(() => assert.deepEqual(mishaps.splice(0), []));

/** @param {string} site */
export async function newUser(site) {
  const page = await (await browser.newContext({ timezoneId: "Europe/Berlin" })).newPage();
  page.on("pageerror", (error) => mishaps.push(String(error.stack)));
  page.on("request", (asked) => asked.url().includes(site) || mishaps.push(asked.url()));
  page.on("console", (said) => /Security Policy/.test(said.text()) && mishaps.push(said.text()));
  /** Only a dialog can be used while one is open. */
  const active = async () =>
    (await page.getByRole("dialog").count()) ? page.getByRole("dialog").last() : page;
  /** Presses a button with the keyboard, once it is enabled. */
  async function press(/** @type {string} */ name) {
    const button = (await active()).getByRole("button", { name, exact: true, disabled: false });
    await button.first().press("Enter");
  }
  return {
    page,
    /** @param {string | RegExp} text */
    sees: (text) => page.getByText(text).filter({ visible: true }).first().waitFor(),
    press,
    /** @param {string} verb the button that confirms the preview of a form */
    apply: (verb) => press("Preview").then(() => press(verb)),
    /** @param {string} name */
    follow: (name) => page.getByRole("link", { name, exact: true }).first().press("Enter"),
    /** @param {string} name */
    field: (name) => page.getByLabel(name, { exact: true }).last(),
    /** @param {string} head */
    column: (head) => page.locator(`td[data-head="${head}"]`).allTextContents(),
    closed: () => page.getByRole("dialog").waitFor({ state: "detached" }),
  };
}

/**
 * Returns a function that calls the HTTP API as a script would.
 * @type {(site: string, login?: string) => (method: string, path: string, body?: unknown) => Promise<any>}
 */
export const apiOf = (site, login) => async (method, path, body) => {
  const headers = new Headers(login ? { authorization: `Basic ${btoa(login)}` } : {});
  const response = await fetch(site + path, { method, headers, body: JSON.stringify(body) });
  const text = await response.text();
  assert.ok(response.ok, text);
  return text && JSON.parse(text);
};
