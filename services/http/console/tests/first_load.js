// For scripts/bench http: measures the time from an empty cache to the first row of the topic list.

import { SITE, browser } from "./chromium.js";

for (let turn = 0; turn < 5; turn++) {
  const page = await browser.newPage();
  await page.goto(`${SITE}/#/topics`);
  const shown = await page.waitForFunction(() => document.querySelector("td") && performance.now());
  const bytes = await page.evaluate(() => {
    const files = performance.getEntries().filter((one) => !one.name.includes("/admin/"));
    return files.reduce((sum, one) => sum + (one.toJSON().transferSize ?? 0), 0);
  });
  console.log(`console shows the topics after, ms\t${await shown.jsonValue()}`);
  console.log(`console's files, KiB\t${bytes / 1024}`);
  await page.close();
}
await browser.close();
