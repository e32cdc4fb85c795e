// Tests the console of a broker that requires a login. User `reader` may read only `shop-orders`.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { SITE, browser } from "./chromium.js";

after(() => browser.close());

test("the browser is asked for a password, and its user sees what they may", async () => {
  const httpCredentials = { username: "reader", password: "reader-secret" };
  const page = await browser.newPage({ httpCredentials });
  await page.goto(`${SITE}/#/topics`);
  const topic = page.getByRole("link", { name: "shop-orders" });
  await topic.waitFor();
  assert.equal(await page.getByText("salaries").count(), 0);
  await topic.click();
  await page.getByText("paid").first().waitFor();
});
