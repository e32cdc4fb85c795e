// For scripts/bench http: measures the time from an empty cache to the first row of the topic list,
// and of the state of topic `keys`, now and in its past. Each turn has new cuts, which the broker
// has not cached.

import { SITE, browser } from "./chromium.js";

/** @type {{partitions: {partition: number, end_offset: number}[]}} */
const { partitions } = await (await fetch(`${SITE}/admin/topics/keys`)).json();

for (let turn = 0; turn < 5; turn++) {
  await fetch(`${SITE}/produce/keys`, { method: "POST", body: '{"key": "new", "value": 1}' });
  const past = partitions.map(
    (one) => `${one.partition}:${Math.round(one.end_offset * 0.75) + turn}`,
  );
  for (const [name, hash] of [
    ["the topics", "topics"],
    ["a state of a million keys", "topics/keys/state"],
    ["its past", `topics/keys/state?at=${past}`],
  ]) {
    const page = await browser.newPage();
    await page.goto(`${SITE}/#/${hash}`);
    const shown = await page.waitForFunction(
      () => document.querySelector("td") && performance.now(),
    );
    const bytes = await page.evaluate(() => {
      const files = performance
        .getEntries()
        .filter((one) => one.toJSON().initiatorType !== "fetch");
      return files.reduce((sum, one) => sum + (one.toJSON().transferSize ?? 0), 0);
    });
    console.log(`console shows ${name} after, ms\t${await shown.jsonValue()}`);
    if (hash === "topics") console.log(`console's files, KiB\t${bytes / 1024}`);
    await page.close();
  }
}
await browser.close();
