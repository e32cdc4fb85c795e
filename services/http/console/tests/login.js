// Tests the console of a broker that requires a login. User `reader` may read only `shop-orders`.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { SITE, browser } from "./chromium.js";

after(() => browser.close());

test("a user for whom a proxy or the browser sends a password sees what they may", async () => {
  const authorization = `Basic ${btoa("reader:reader-secret")}`;
  const page = await browser.newPage({ extraHTTPHeaders: { authorization } });
  await page.goto(`${SITE}/#/topics`);
  const topic = page.getByRole("link", { name: "shop-orders" });
  await topic.waitFor();
  assert.equal(await page.getByText("salaries").count(), 0);
  assert.equal(await page.getByText("Log out").count(), 0);
  await topic.click();
  await page.getByText("paid").first().waitFor();
});
