// Tests of the console in Chromium, against a new broker. The tests build on each other.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { SITE, browser } from "./chromium.js";
import { MARKUP, apiOf, newUser } from "./user.js";

/** 12:00 in the browser's zone. */
const NOON = Date.parse("2026-01-15T11:00:00Z");

const { page, sees, press, apply, follow, field, column, closed } = await newUser(SITE);
const api = apiOf(SITE);
const values = () => column("Value");
after(() => browser.close());

test("the first page is small, and tells the verdict and the first step", async () => {
  await page.goto(SITE);
  await sees("Healthy");
  await sees("No topics yet");
  const bytes = await page.evaluate(() =>
    performance.getEntries().reduce((sum, one) => sum + (one.toJSON().transferSize ?? 0), 0),
  );
  assert.ok(bytes > 10_000 && bytes <= 150 * 1024, `${bytes} bytes`);
});

test("a topic is created after a name that is refused", async () => {
  await follow("Topics");
  await press("New topic");
  await field("Name").fill("my orders");
  await press("Preview");
  await sees("use up to 249 letters");
  await field("Name").fill("orders");
  await field("Partitions").fill("2");
  await apply("Create");
  await sees("No records.");
});

test("what is produced is shown as text, with all digits", async () => {
  await press("Produce");
  await field("Key").fill(MARKUP);
  await field("Value").fill('{"id":12345678901234567890123,"note":"a, \\"b\\""}');
  await field("Headers").fill(`by=${MARKUP}`);
  await field("Partition").fill("1");
  await apply("Send");
  await sees("Stored in partition 1 at offset 0.");
  await press("0");
  const json = '{\n  "id": 12345678901234567890123,\n  "note": "a, \\"b\\""\n}';
  assert.deepEqual(await page.locator("dialog pre").allTextContents(), [MARKUP, json, MARKUP]);
  assert.equal(await page.locator("main img").count(), 0);
  await press("Close");
});

test("records are found by offset, by time, page by page and by text", async () => {
  await api("PATCH", "/admin/topics/orders/config", { "retention.ms": -1 });
  const messages = Array.from({ length: 250 }, (_, n) => ({
    value: `order ${n}.`,
    partition: 0,
    timestamp: NOON + n * 60_000,
  }));
  await api("POST", "/produce/orders", { messages });
  await field("Partition").selectOption("0");
  await press("Show");
  await sees("The newest 100 records.");
  assert.equal((await values())[0], "order 249.");

  await field("From").selectOption("An offset");
  await field("Offset").fill("248");
  await press("Show");
  await sees("2 of 2 records");
  assert.deepEqual(await values(), ["order 248.", "order 249."]);

  await field("From").selectOption("A time");
  await field("Local time").fill("2026-01-15T13:00");
  await press("Show");
  await sees("2026-01-15 13:00:00.000");
  assert.equal((await values())[0], "order 60.");
  await press("Next page");
  await sees("90 of 90 records");
  assert.equal((await values())[0], "order 160.");

  await field("From").selectOption("The newest");
  await field("Filter").fill('"R 7."');
  await press("Show");
  await sees("1 of 250 records");
  assert.deepEqual(await values(), ["order 7."]);
});

test("the live tail shows what comes", async () => {
  await page.goto(`${SITE}/#/topics/orders/messages`);
  await sees("The newest 100 records.");
  await press("Live");
  await sees("Live: new records");
  await api("POST", "/produce/orders", { messages: [{ value: "one" }, { value: "two" }] });
  await sees(/^two$/);
  assert.deepEqual(await values(), ["two", "one"]);
});

test("a key is explained, and changed", async () => {
  await follow("Configuration");
  await field("Filter keys").fill("segment.ms");
  await page
    .getByRole("row", { name: /^segment\.ms \w+ \w+/ })
    .getByText("Edit")
    .click();
  await field("Value").fill("soon");
  await press("Preview");
  await sees("is not a duration");
  await field("Value").fill("2h");
  await apply("Save");
  await sees("7200000");
});

test("a group shows its lag, and is moved after a preview once it is empty", async () => {
  const group = encodeURIComponent(MARKUP);
  await api("POST", `/consumers/${group}`, { consumer_id: "<b>me", topics: ["orders"] });
  const me = `/consumers/${group}/${encodeURIComponent("<b>me")}`;
  await api("POST", `${me}/offsets`, { offsets: [{ partition: 0, offset: 200 }] });
  await follow("Clients");
  await page
    .getByRole("row", { name: /<b>me ottla\S* \d\S+ 127\.0\.0\.1/ })
    .first()
    .waitFor();
  await follow("Groups");
  await page.getByRole("row", { name: /Stable 1 orders 5\d [\d,]+ d$/ }).waitFor();
  await follow(MARKUP);
  await press("Reset offsets");
  await sees("200 read again");
  await field("To").selectOption("A time");
  await field("Local time").fill("2026-01-15T12:30");
  await sees("170 read again");
  await press("Move offsets");
  await sees("possible only while it is empty");
  await api("DELETE", me);
  assert.equal((await api("GET", `/admin/consumer-groups/${group}`)).offsets[0].committed, 200);
  await press("Move offsets");
  await closed();
  await page.getByRole("row", { name: /^orders 0 30 / }).waitFor();

  await press("Reset offsets");
  await field("To").selectOption("The end");
  await sees(/^22\d skipped$/);
  const late = await api("POST", "/produce/orders", { value: "after the preview", partition: 0 });
  await press("Move offsets");
  await closed();
  const { offsets } = await api("GET", `/admin/consumer-groups/${group}`);
  assert.equal(offsets[0].committed, late.offset);
});

test("a share group is among a topic's consumers, and is moved and deleted", async () => {
  const queue = "/queues/mailers/orders";
  while ((await api("GET", `${queue}?from=start`)).messages.length === 0);
  await api("DELETE", queue);
  await page.goto(`${SITE}/#/topics/orders/consumers`);
  await page.getByRole("row", { name: /^mailers share Empty 0 orders / }).waitFor();
  await follow("mailers");
  await sees("Start offset");
  await press("Reset offsets");
  await field("To").selectOption("The end");
  await sees(/^2\d\d skipped$/);
  await press("Move offsets");
  await closed();
  assert.equal((await api("GET", "/admin/consumer-groups/mailers")).lag, 0);
  await press("Delete group");
  await sees("share.auto.offset.reset");
  await press("Delete");
  await page.waitForURL(/#\/groups$/);
});

test("every page fits a phone", async () => {
  await page.setViewportSize({ width: 360, height: 740 });
  const topic = ["messages", "partitions", "config"].map((tab) => `topics/orders/${tab}`);
  for (const hash of ["", "topics", ...topic, "groups", "brokers", "brokers/1", "clients"]) {
    await page.goto(`${SITE}/#/${hash}`);
    await page.reload();
    await page.locator("td").first().waitFor();
    const wider = await page.$$eval("html, .table", (all) =>
      all.some((one) => one.scrollWidth > one.clientWidth),
    );
    assert.ok(!wider, hash);
  }
});

test("it is dark where the system is, unless it is told otherwise", async () => {
  const ground = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await ground();
  await page.emulateMedia({ colorScheme: "dark" });
  assert.notEqual(await ground(), light);
  await press("Switch theme");
  await page.reload();
  assert.equal(await ground(), light);
});

test("a state is shown at a cut, page by page, with the history of a key", async () => {
  const messages = Array.from({ length: 120 }, (_, n) => ({ key: `k${n}`, value: `v${n}` }));
  messages.push({ key: MARKUP, value: "old" }, { key: MARKUP, value: "new" });
  await api("POST", "/admin/topics", { name: "stock", partitions: 1 });
  await api("POST", "/produce/stock", { messages });
  await page.goto(`${SITE}/#/topics/stock/state`);
  await sees("Keys: 121. Cut: 0:122.");
  await press("Next page");
  await sees("v119");
  assert.equal((await values()).length, 21);

  await field("At").fill("0:121");
  await field("Key begins with").fill("<img");
  await press("Show");
  await sees("Keys: 1. Cut: 0:121.");
  await follow(MARKUP);
  await sees("2 records in the log");
  assert.deepEqual(await column("Change"), ["old → new", "old"]);
  await page.goBack();
  await sees("Keys: 1. Cut: 0:121.");

  await field("At").fill("2020-01-01T12:00");
  await press("Show");
  await sees("the oldest cut is");
  assert.deepEqual(await values(), []);
});

test("subjects show their versions, and records are decoded with all digits", async () => {
  await follow("Schemas");
  await sees("No subjects yet");
  const versions = `/schema-registry/subjects/${encodeURIComponent(MARKUP)}/versions`;
  for (const type of ["int", "long"]) {
    const schema = { type: "record", name: "Sum", doc: MARKUP, fields: [{ name: "cents", type }] };
    await api("POST", versions, { schema: JSON.stringify(schema) });
  }
  await follow(MARKUP);
  await sees('"type": "long"');
  await field("Version").selectOption("1");
  await sees('"type": "int"');
  assert.equal(await page.locator("main img").count(), 0);

  // The key is 1 in the first schema, and the value is the largest long in the second.
  await api("POST", "/produce/sums", {
    key: { base64: "AAAAAAEC" },
    value: { base64: "AAAAAAL+//////////8B" },
  });
  const sum = '{"cents":9223372036854775807}';
  await page.goto(`${SITE}/#/topics/sums/messages`);
  await sees(sum);
  await press("0");
  await sees(/^schema 2$/);
  await page.goto(`${SITE}/#/topics/sums/state`);
  await sees(/^9223372036854775807$/);
  await follow('{"cents":1}');
  await sees("1 record in the log");
  assert.deepEqual(await column("Change"), [sum]);
});

test("a key with a schema is found by its text, and a copy does not change its message type", async () => {
  const register = (/** @type {string} */ part, /** @type {object} */ body) =>
    api("POST", `/schema-registry/subjects/events-${part}/versions`, body);
  const fields = [{ name: "id", type: "int" }];
  await register("key", { schema: JSON.stringify({ type: "record", name: "Id", fields }) });
  const schema =
    'syntax = "proto3"; message Created { string id = 1; } message Cancelled { string id = 2; }';
  await register("value", { schemaType: "PROTOBUF", schema });
  const encoded = "key_schema=latest&value_schema=latest&value_message=Cancelled";
  await api("POST", `/produce/events?${encoded}`, { key: { id: 1 }, value: { id: "o1" } });
  await page.goto(`${SITE}/#/topics/events/history`);
  await field("Key").fill('{"id": 1}');
  await press("Show");
  await sees("1 record in the log");
  await press("0:0");
  await press("Edit a copy");
  await apply("Send");
  await sees("2 records in the log");
  const { records } = await api("GET", "/api/v1/topics/events/records");
  assert.deepEqual(
    records.map((/** @type {any} */ one) => one.value),
    [records[0].value, records[0].value],
  );
});

test("the routes are explained", async () => {
  await page.goto(`${SITE}/docs`);
  await page.getByText("POST /produce/{topic}", { exact: true }).click();
  await sees("Idempotency-Key");
  await sees("offsets[].error.kafka_code");
});

test("the page of another site changes nothing, nor does one under its own name", async () => {
  const other = await browser.newPage();
  const rebound = SITE.replace("127.0.0.1", "other.test");
  // A response without a content security policy stands in for that site's page.
  await other.goto(`${rebound}/live`);
  await other.evaluate(
    async (sites) => {
      for (const site of sites) {
        await fetch(`${site}/produce/intruder`, {
          method: "POST",
          mode: "no-cors",
          body: '{"value": 1}',
        });
        await fetch(`${site}/consume/orders?group=intruder`, { mode: "no-cors" }).catch(String);
      }
    },
    [SITE, rebound],
  );
  const all = [await api("GET", "/admin/topics"), await api("GET", "/admin/consumer-groups")];
  assert.doesNotMatch(JSON.stringify(all), /intruder/);
});

test("a topic is deleted only by its name", async () => {
  await page.goto(`${SITE}/#/topics/orders`);
  await press("Delete topic");
  await sees("This cannot be undone");
  await field("Type the topic's name").fill("order");
  await press("Delete");
  await sees("the name does not match");
  await field("Type the topic's name").fill("orders");
  await press("Delete");
  await sees("__consumer_offsets");
  assert.equal(await page.getByRole("link", { name: "orders" }).count(), 0);
});
