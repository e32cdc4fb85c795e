// Tests in Chromium that the console says what a change will do, and shows what the broker has
// found. Each test has its own topics.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { SITE, browser } from "./chromium.js";
import { MARKUP, apiOf, newUser } from "./user.js";

const { page, sees, press, apply, follow, field, column, closed } = await newUser(SITE);
const api = apiOf(SITE);
after(() => browser.close());

/** @param {string} hash */
const open = (hash) => page.goto(`${SITE}/#/${hash}`);
/** @type {(topic: string, ...messages: object[]) => Promise<unknown>} */
const write = (topic, ...messages) => api("POST", `/produce/${topic}`, { messages });
/** @type {(name: string, partitions: number, config?: object) => Promise<unknown>} */
const create = (name, partitions, config) =>
  api("POST", "/admin/topics", { name, partitions, config });
/** @type {(topic: string, query?: string) => Promise<any[]>} */
const stored = async (topic, query = "") =>
  (await api("GET", `/api/v1/topics/${topic}/records?${query}`)).records;
/** @type {(text: string, button: string) => Promise<void>} */
const pressInRow = (text, button) =>
  page
    .getByRole("row")
    .filter({ has: page.getByText(text, { exact: true }) })
    .getByRole("button", { name: button })
    .press("Enter");

/** @type {(key: string, value: string) => Promise<void>} */
async function preview(key, value) {
  await pressInRow(key, "Edit");
  await field("Value").fill(value);
  await press("Preview");
}

test("a setting says how many records it deletes, and then needs the topic's name", async () => {
  await create("audit", 2, { "retention.ms": -1 });
  const ages = Array.from({ length: 500 }, (_, n) => (n < 200 ? 10 * 86_400_000 : 60_000));
  await write(
    "audit",
    ...ages.map((age, n) => ({ value: "x", partition: n % 2, timestamp: Date.now() - age })),
  );
  await open("topics/audit/config");
  for (const [key, value, effect] of [
    ["retention.ms", "30d", "older than 30 days: none at the moment"],
    ["retention.ms", "", "older than 7 days: up to 200 of 500 records"],
    ["retention.ms", "-1", "Nothing changes"],
    ["retention.bytes", "1", "beyond 1 bytes: up to about 500 of 500"],
    ["cleanup.policy", "compact", "all but the last of each key: up to 500"],
  ]) {
    await preview(key, value);
    await sees(effect);
    await press("Cancel");
    await closed();
  }
  // The plan of another value cannot be confirmed.
  await preview("retention.ms", "30d");
  await sees("none at the moment");
  await field("Value").fill("30");
  await field("Value").press("Enter");
  await sees("older than 30 milliseconds: up to 500 of 500 records");
  await field("Type the topic's name").fill("other");
  await press("Save");
  await sees("the name does not match");
  const config = async () => JSON.stringify(await api("GET", "/admin/topics/audit/config"));
  assert.match(await config(), /"retention.ms","value":"-1"/);
  await field("Type the topic's name").fill("audit");
  await press("Save");
  await closed();
  assert.match(await config(), /"retention.ms","value":"30"/);
});

test("a policy that starts retention and a shorter window have a plan too", async () => {
  await create("prices", 1, { "cleanup.policy": "compact", "ottla.state.window.ms": "7d" });
  await write("prices", { key: "tea", value: 1, timestamp: 1 });
  /** @param {object} keys */
  const deletes = async (keys) =>
    (await api("PATCH", "/admin/topics/prices/config?dry_run", keys)).plan.deletes.join();
  assert.match(await deletes({ "cleanup.policy": null }), /7 days: up to 1 of 1/);
  assert.match(await deletes({ "ottla.state.window.ms": "1h" }), /past states .* 1 hour$/);
  assert.equal(await deletes({ "retention.ms": 1, "ottla.state.window.ms": "8d" }), "");
});

test("a correction, a tombstone and a later value go to the partition that has the key", async () => {
  await create("people", 4);
  const hashed = (await api("POST", "/produce/people/plan", { key: "ann", value: "" })).partition;
  const partition = (hashed + 1) % 4;
  await write("people", { key: "ann", value: { age: 30 }, partition });
  await open("topics/people");
  for (const [at, shown] of [".age: 30 → 31", "The tombstone goes", "The record goes"].entries()) {
    await press("Produce");
    await field("Key").fill("ann");
    await field("Value").fill('{"age": 31}');
    await field("Tombstone, which deletes the key").setChecked(at === 1);
    await press("Preview");
    await sees(`partition ${partition}, which has its key`);
    await sees(shown);
    await press("Send");
    await sees(`Stored in partition ${partition} at offset ${at + 1}.`);
  }
  await press("Produce");
  await field("Key").fill("ann");
  await field("Partition").fill(String(hashed));
  await press("Preview");
  await sees(`Partition ${partition} has a record of this key`);
  await press("Cancel");
});

test("a copy keeps its line breaks, and follows its new key", async () => {
  await create("notes", 2);
  const originals = [
    { key: "crlf", value: "a\r\nb\r\n", partition: 0 },
    { key: "mixed\n", value: "a\r\nb\nc\r", partition: 0 },
  ];
  await write(
    "notes",
    ...originals,
    ...originals.map(({ key }) => ({ key: `${key}2`, value: "", partition: 1 })),
  );
  await open("topics/notes?partition=0");
  for (const [at, { key, value }] of originals.entries()) {
    await press(String(at));
    await press("Edit a copy");
    for (const name of ["Key", "Value"])
      await field(name).fill(`${await field(name).inputValue()}2`);
    await apply("Send");
    await sees(`Stored in partition 1 at offset ${at + 2}.`);
    const copy = (await stored("notes", "partition=1")).at(-1);
    assert.deepEqual([copy.key, copy.value], [`${key}2`, `${value}2`]);
  }
});

test("a filter lists the newest matches first, page by page, from uneven partitions", async () => {
  await create("visits", 3);
  const start = Date.now() - 10_000;
  const all = Array.from({ length: 2000 }, (_, n) => ({
    value: `${n % 8 ? "miss" : "hit"} ${n}`,
    partition: n < 300 || n % 80 === 0 ? 0 : 1,
    timestamp: start + n,
  }));
  await write("visits", ...all);
  await open("topics/visits?filter=hit");
  const listed = [];
  for (const status of ["The newest 100 matching", "The previous 100", "back to the start"]) {
    if (listed.length > 0) await press("Next page");
    await sees(status);
    listed.push(...(await column("Value")));
  }
  assert.deepEqual(
    listed,
    all
      .map((one) => one.value)
      .filter((value) => value.startsWith("hit"))
      .reverse(),
  );
});

test("a change late in a value is on the first screen of a phone", async () => {
  await create("carts", 1);
  /** @param {number} last */
  const cart = (last) => ({
    items: Array.from({ length: 10 }, (_, n) => ({
      name: `item ${n}`,
      cents: n < 9 ? 1000 : last,
    })),
  });
  for (const last of [1000, 0])
    await write(
      "carts",
      { key: "ann", value: cart(last) },
      { key: "bob", value: "x".repeat(300) + last },
    );
  await page.setViewportSize({ width: 360, height: 640 });
  await open("topics/carts/diff?from=0:2");
  await sees("2 changed");
  const start = `…${"x".repeat(30)}`;
  assert.deepEqual(await column("Fields"), [
    ".items[9].cents: 1000 → 0",
    `${start}1000 → ${start}0`,
  ]);
  const [change, buttons] = await Promise.all(
    ["ins", ".pinned"].map((part) => page.locator(part).first().boundingBox()),
  );
  assert.ok(change && buttons && change.y + change.height <= Math.min(640, buttons.y));
  assert.equal(await page.locator("main input:not([type=checkbox])").count(), 3);
  await page.setViewportSize({ width: 1280, height: 800 });
});

test("every way to write a time is local, and an ambiguous one is refused", async () => {
  await create("clock", 1);
  await open("topics/clock/state");
  await sees("Keys: 0.");
  for (const [typed, read] of /** @type {const} */ ([
    ["yesterday 06:58", / 06:58:00 \+0[12]:00$/],
    ["2020-07-29 06:58", /^2020-07-29 06:58:00 \+02:00$/],
    ["2020-12-29 06:58 UTC", /^2020-12-29 07:58:00 \+01:00$/],
  ])) {
    const before = page.url();
    await field("At").fill(typed);
    await press("Show");
    await page.waitForURL((url) => url.href !== before);
    assert.match(await field("At").inputValue(), read);
  }
  await field("At").fill("2020-10-25 02:30");
  await press("Show");
  await sees("ambiguous or skipped");
});

test("conditions narrow a state, and then only chosen keys can be reverted", async () => {
  await create("limits", 1);
  await write(
    "limits",
    ...[0, 1, 2, 3].map((n) => ({
      key: `k${n}`,
      value: { n, plan: n % 2 ? "old gold" : "basic" },
    })),
  );
  await open("topics/limits/state?at=0:4");
  await sees("Revert all keys");
  await field("Where").fill("plan = old gold");
  await press("Show");
  await sees("Keys: 2.");
  await field("And").fill("n>1");
  await press("Show");
  await sees("Keys: 1.");
  await page.reload();
  await sees("Keys: 1.");
  assert.deepEqual(await column("Key"), ["k3"]);
  assert.equal(await page.getByText("Revert all keys").count(), 0);
});

test("a queue gets a dead-letter topic, and its failed jobs are sent again", async () => {
  const group = encodeURIComponent(`workers ${MARKUP}`);
  const queue = `/queues/${group}/jobs`;
  const take = async () => {
    for (;;) {
      const [job] = (await api("GET", `${queue}?from=start`)).messages;
      if (job) return job;
    }
  };
  /** @type {(job: {receipt: string}, letters: number) => Promise<void>} */
  const reject = async (job, letters) => {
    await api("POST", queue, { reject: [job.receipt] });
    while ((await stored("dlq.jobs")).length < letters) await setTimeout(50);
  };
  await create("jobs", 1);
  await create("dlq.jobs", 1, { "errors.deadletterqueue.group.enable": true });
  await write("dlq.jobs", {
    value: "of another group",
    headers: { "__dlq.errors.group": "other" },
  });
  await write("jobs", { key: "a", value: "broken.png", headers: { size: "small" } });
  const first = await take();
  await open(`groups/${group}/dead-letters`);
  await sees("keeps no dead letters");
  await follow("Settings");
  await sees("ottla.share.retry.backoff.ms");
  await preview("errors.deadletterqueue.topic.name", "dlq.typo");
  await sees("stay unfinished unless dlq.typo exists");
  await field("Value").fill("dlq.jobs");
  await apply("Save");
  await closed();
  await reject(first, 2);
  await follow("Dead letters");
  await sees("1 dead letter from");
  await press("Send again");
  await sees("broken.png");
  await press("Send");
  await sees("Sent as 0:1");

  await api("PATCH", `/admin/consumer-groups/${group}/config`, {
    "errors.deadletterqueue.copy.record.enable": true,
  });
  const second = await take();
  assert.deepEqual([second.key, second.value, second.headers], ["a", "broken.png", first.headers]);
  await reject(second, 3);
  await api("POST", "/admin/topics/jobs/trim");
  await page.reload();
  await pressInRow("not copied", "Send again");
  await sees("its dead letter has no copy");
  await press("Cancel");
  await pressInRow("broken.png", "Send again");
  await sees("The original is gone");
  await press("Send");
  await sees("Sent as 0:2");
  assert.deepEqual(
    (await stored("jobs")).map((one) => [one.value, one.headers]),
    [["broken.png", []]],
  );
});
