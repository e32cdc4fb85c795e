// The console's flows on a secured cluster, as an administrator and as a user with few rights. Of
// three brokers, one is dead. Buttons and links are pressed with the keyboard. The tests build on
// each other. With SCREENSHOTS set to a folder, the last test saves every page there.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { readFile } from "node:fs/promises";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { browser } from "./chromium.js";
import { AS_ADMIN, OTTLA, SITE, brokers, ottla, stop, until } from "./cluster.js";
import { MARKUP, apiOf, newUser } from "./user.js";

after(() => browser.close().then(stop));
const api = apiOf(SITE, "admin:admin-secret");
const [admin, clerk] = [await newUser(SITE), await newUser(SITE)];
const { page, sees, press, apply, follow, field, column, closed } = admin;
const isCluster = brokers.length > 1;

/** @type {(hash: string, user?: typeof admin) => Promise<unknown>} */
const open = (hash, user = admin) =>
  user.page.goto("about:blank").then(() => user.page.goto(`${SITE}/#/${hash}`));
/** @param {Record<string, unknown>} values */
const write = (values) =>
  api("POST", "/produce/accounts", {
    messages: Object.entries(values).map(([key, value]) => ({ key, value })),
  });
/** @param {string} key */
const valueOf = async (key) =>
  (await api("GET", `/state/accounts/keys/${encodeURIComponent(key)}`)).value;
/** @type {(fields: object[]) => string} */
const avro = (fields) => JSON.stringify({ type: "record", name: "Order", fields });
const FIELDS = [
  { name: "item", type: "string" },
  { name: "cents", type: "long" },
];

await until(
  "all brokers are alive",
  async () =>
    (await api("GET", "/api/v1/cluster")).brokers.filter((/** @type {any} */ one) => one.alive)
      .length === brokers.length,
);
for (const [name, policy] of [
  ["accounts", "compact"],
  ["orders", "delete"],
  ["salaries", "delete"],
]) {
  await api("POST", "/admin/topics", { name, partitions: 3, config: { "cleanup.policy": policy } });
}
await api("POST", "/produce/salaries", { transaction_id: "first", value: "confidential" });
await api("POST", "/schema-registry/subjects/salaries-value/versions", { schema: '"string"' });
ottla("group seek billing --topic orders --to start");
ottla("group seek billing --topic salaries --to start");
if (isCluster) {
  await until(
    "the cluster is healthy",
    async () => (await api("GET", "/api/v1/cluster")).verdict === "healthy",
  );
  brokers[2].kill("SIGKILL");
  await until(
    "broker 3 is offline",
    async () => !(await api("GET", "/api/v1/cluster")).brokers[2].alive,
  );
}

/** @type {(user: typeof admin, name: string, password: string) => Promise<void>} */
async function logIn({ page, field }, name, password) {
  await field("User").fill(name);
  await field("Password").fill(password);
  await page.keyboard.press("Enter");
}

test("the login page refuses a wrong password, and leads to the page that was asked for", async () => {
  await open("security");
  await logIn(admin, "admin", "wrong");
  await sees("the password or the token is wrong");
  await logIn(admin, "admin", "admin-secret");
  await sees("Log out");
  await sees("These are the SCRAM users");
  assert.equal(await page.evaluate(() => document.cookie), "");
});

test("a user gets a password, ACLs and a quota, and the check names the rule", async () => {
  await press("New user");
  await field("Name").fill("clerk");
  await field("Password").fill("clerk-secret");
  await apply("Save");
  await sees("SCRAM-SHA-256, SCRAM-SHA-512");
  await follow("ACLs");
  for (const [resource, name] of [
    ["TOPIC", "accounts"],
    ["TOPIC", "orders"],
    ["GROUP", "billing"],
    ["TOPIC", "spare"],
  ]) {
    await press("New ACL");
    await field("Principal").fill("clerk");
    await field("Resource").selectOption(resource);
    await field("Name").fill(name);
    await apply("Create");
    await page.getByRole("cell", { name }).waitFor();
  }
  await page.getByRole("row", { name: /spare/ }).getByText("Delete").press("Enter");
  await sees("loses this right");
  await press("Delete");
  await closed();
  await page.getByRole("cell", { name: "orders" }).waitFor();
  assert.equal((await api("GET", "/admin/acls")).acls.length, 3);
  await field("Principal").fill("clerk");
  await field("Name").fill("orders");
  await press("Check");
  await sees("ALLOW User:clerk READ TOPIC LITERAL orders");
  await field("Operation").selectOption("WRITE");
  await press("Check");
  await sees("none allows this");

  await follow("Quotas");
  await press("New quota");
  await field("User").fill("clerk");
  await field("Limit on each broker").fill("1000000");
  await apply("Save");
  await sees("1,000,000");
  assert.match(ottla("quota list"), /clerk .*producer_byte_rate +1000000/);
  await press("Delete");
  await press("Delete");
  await sees("None.");
});

test("a schema is registered, checked, compared and given a level", async () => {
  await follow("Schemas");
  await press("New schema");
  await field("Subject").fill("orders-value");
  await field("Schema").fill(avro(FIELDS));
  await apply("Register");
  await closed();
  await press("New version");
  await field("Schema").fill(avro([...FIELDS, { name: "note", type: "string" }]));
  await press("Preview");
  await sees("Not compatible.");
  await field("Schema").fill(avro([...FIELDS, { name: "note", type: "string", default: "" }]));
  await press("Preview");
  await sees(/^Compatible\.$/);
  await press("Register");
  await closed();
  await field("Compare with").selectOption("1");
  await sees("From version 1 to 2");
  assert.match((await page.locator("ins").allTextContents()).join(""), /"note"/);
  assert.doesNotMatch((await page.locator("ins, del").allTextContents()).join(""), /cents/);
  await press("Set compatibility");
  await field("Level").selectOption("FULL");
  await press("Save");
  await sees(/^full$/);
});

test("a record is encoded with the topic's schema, and raw bytes are a choice that shows", async () => {
  await open("topics/orders");
  await press("Produce");
  await field("Value encoding").waitFor();
  await field("Key").fill("=1+1");
  await field("Value").fill('{"item": "Tea", "cents": "many"}');
  await press("Preview");
  await sees(/does not fit schema .* at \/cents/);
  await field("Value").fill('{"item": "Tea", "cents": 9007199254740993}');
  await apply("Send");
  await sees('{"item":"Tea","cents":9007199254740993,"note":""}');
  await press("Produce");
  await field("Value").fill('{"item": "raw", "cents": 1}');
  await field("Value encoding").selectOption("Raw bytes, without the schema");
  await sees("will fail on this record");
  await apply("Send");
  await sees("not decoded");
});

test("records are filtered by field, sent again and downloaded with all digits", async () => {
  await field("Filter").fill("item=TEA cents>9007199254740992");
  await press("Show");
  await sees("1 of 2 records match");
  await page.locator("td[data-head=Offset] button").press("Enter");
  await press("Send again");
  await press("Send");
  await sees("Stored in partition");
  const { records } = await api("GET", "/api/v1/topics/orders/records?key=%3D1%2B1");
  assert.equal(records.length, 2);
  assert.deepEqual(records[0].value, records[1].value);
  await page.reload();
  await sees("2 of 3 records match");
  /** @param {string} name */
  const saved = async (name) => {
    const [file] = await Promise.all([page.waitForEvent("download"), press(name)]);
    return readFile(await file.path(), "utf8");
  };
  assert.match(await saved("Download CSV"), /,'=1\+1,.*,Tea,9007199254740993,"",/);
  const json = await saved("Download JSON");
  assert.match(json, /"value":\{"item":"Tea","cents":9007199254740993,/);
  const offsets = (/** @type {any[]} */ all) => all.map((one) => one.offset);
  assert.deepEqual(offsets(JSON.parse(json)), offsets(records));
});

test("a long scan can be cancelled", async () => {
  await page.route("**/records?*", () => {});
  await press("Show");
  await page.getByRole("progressbar").waitFor();
  await press("Cancel");
  await sees("Cancelled");
  await page.unrouteAll();
});

let link = "";

test("a past state is picked on the timeline, and its changes are shown by field", async () => {
  await write({
    ann: { plan: "gold", limit: 5 },
    bob: { plan: "basic", limit: 1 },
    [MARKUP]: { [MARKUP]: 1 },
  });
  await setTimeout(20);
  const good = Date.now();
  await setTimeout(2000);
  await write({
    ann: { plan: "gold", limit: 0 },
    bob: null,
    cid: { plan: "new" },
    [MARKUP]: { [MARKUP]: 2 },
  });
  await open(`topics/accounts/state?view_from=${good}`);
  await sees("4 written");
  await sees("Keys: 3.");
  assert.deepEqual((await column("limit")).filter(Boolean), ["0"]);
  await field("At").press("ArrowDown");
  await sees("Changes since");
  await field("At").fill(new Date(good).toISOString());
  await press("Show");
  await sees("Changes since");
  assert.deepEqual((await column("limit")).filter(Boolean).sort(), ["1", "5"]);
  await page.getByRole("img", { name: "Write activity" }).click({ position: { x: 20, y: 20 } });
  await page.waitForURL(
    (url) => !url.hash.includes(encodeURIComponent(new Date(good).toISOString())),
  );
  await follow("Changes since");
  await sees("1 added, 2 changed, 1 removed.");
  assert.ok((await column("Fields")).includes(".limit: 5 → 0"));
  await field("Choose ann").press("Space");
  link = page.url().split("#/")[1];
  assert.equal(await page.locator("main img").count(), 0);
});

test("a user with few rights lands on their topics, opens a link, and is told what they lack", async () => {
  await open("", clerk);
  await logIn(clerk, "clerk", "clerk-secret");
  await clerk.sees("accounts");
  assert.deepEqual(await clerk.column("Topic"), ["accounts", "orders"]);
  /** @type {[hash: string, shown: string, button?: string, lacks?: string][]} */
  const pages = [
    ["topics/orders", "not decoded", "Produce", "WRITE on topic orders"],
    ["topics/orders/consumers", "billing", "Empty topic", "DELETE on topic orders"],
    ["topics/orders/charts", "The last hour", "Add partitions", "ALTER on topic orders"],
    ["topics/orders/config", "lacks DESCRIBE_CONFIGS on topic orders"],
    ["topics/accounts/state", "Keys: 3.", "Delete topic", "DELETE on topic accounts"],
    ["topics/accounts/history?key=tann", "2 records", "Revert to this", "WRITE on topic accounts"],
    ["groups/billing", "Empty", "Delete group", "DELETE on group billing"],
    ["schemas/orders-value", "cents", "New version", "WRITE on topic orders"],
    ["transactions", "No transaction is open"],
    ["brokers", "lacks DESCRIBE on the cluster"],
    ["security", "lacks DESCRIBE on the cluster"],
    ["copies", "lacks DESCRIBE on the cluster"],
    [link, "1 added, 2 changed", "Revert chosen keys", "WRITE on topic accounts"],
  ];
  for (const [hash, shown, button, lacks] of pages) {
    await open(hash, clerk);
    await clerk.sees(shown);
    assert.deepEqual(await clerk.page.locator(".problem:not(:empty)").allTextContents(), [], hash);
    assert.equal(await clerk.page.getByText("salaries").count(), 0, hash);
    if (!button) continue;
    await clerk.press(button);
    await clerk.sees(`User:clerk lacks ${lacks}`);
  }
  assert.ok(await clerk.field("Choose ann").isChecked());
  await open("topics/salaries", clerk);
  await clerk.sees("User:clerk lacks DESCRIBE on topic salaries");
  await assert.rejects(
    apiOf(SITE, "clerk:clerk-secret")("GET", "/admin/topics/salaries"),
    /User:clerk needs DESCRIBE on topic/,
  );
  await open("topics", clerk);
  await clerk.press("New topic");
  await clerk.field("Name").fill("mine");
  await clerk.press("Preview");
  await clerk.sees(/CREATE/);
});

test("chosen keys and then all keys are reverted, except one that was written after the preview", async () => {
  await press("Revert chosen keys");
  await sees("1 key will get the value");
  assert.equal(await valueOf("ann"), '{"plan":"gold","limit":0}');
  await press("Revert");
  await sees("1 key reverted");
  assert.equal(await valueOf("ann"), '{"plan":"gold","limit":5}');
  await press("Close");
  await press("Choose all listed");
  await press("Revert chosen keys");
  await sees("3 keys will get the value");
  await press("Cancel");
  await press("Revert all keys");
  await sees("1 changed, 1 brought back, 1 deleted");
  await write({ cid: "newer" });
  await press("Revert");
  await sees("2 keys reverted");
  await sees("written after the preview");
  assert.deepEqual(
    [await valueOf("bob"), await valueOf("cid")],
    ['{"plan":"basic","limit":1}', "newer"],
  );
  await open("topics/accounts/history?key=tann");
  await sees("3 records");
  assert.deepEqual((await column("Change")).slice(0, 2), [".limit: 0 → 5", ".limit: 5 → 0"]);
});

test("blame finds a faulty job, and an undo keeps what others have written since", async () => {
  const from = (await api("GET", "/state/accounts/window")).to;
  await write({ dan: '{"limit":5,"spent":0}', eve: '{"limit":5,"spent":0}' });
  for (const key of ["dan", "eve"])
    ottla(`produce accounts -H source=job -k ${key} {"limit":0,"spent":0}`);
  await open("topics/accounts/history?key=tdan");
  await press("Blame");
  const blamed = page.getByRole("dialog").getByRole("row").filter({ hasText: "source=job" });
  assert.match(await blamed.innerText(), /^\.limit\s+0\s/);
  await open(`topics/accounts/diff?from=${from}`);
  await press("Undo writes");
  await field("Header").fill("source=job");
  await field("If changed again since").selectOption("earlier");
  await press("Preview");
  await sees("2 keys will be corrected");
  await write({ eve: '{"limit":7,"spent":0}' });
  await press("Undo");
  await sees("other changes than its plan");
  await field("If changed again since").selectOption("later");
  await press("Preview");
  await sees("left alone: 1 field");
  await write({ dan: '{"limit":0,"spent":9}' });
  await press("Undo");
  await sees("1 key corrected");
  await press("Close");
  await sees("0 added, 1 changed, 0 removed.");
  assert.deepEqual(
    [await valueOf("dan"), await valueOf("eve")],
    ['{"limit":5,"spent":9}', '{"limit":7,"spent":0}'],
  );
});

test("an open transaction is aborted", async () => {
  const producer = spawn(OTTLA, [
    ...AS_ADMIN,
    "produce",
    "salaries",
    "--transactional-id",
    "stuck",
  ]);
  try {
    producer.stdin.write("raise\n");
    await follow("Transactions");
    await sees("salaries:");
    await assert.rejects(api("DELETE", "/admin/transactions/stuck?started_ms=1"), /begun another/);
    await api("POST", "/produce/salaries", {
      messages: [0, 1, 2].map((partition) => ({ partition, value: "later" })),
    });
    for (const from of ["", "start"]) {
      await open(`topics/salaries?filter=later&from=${from}`);
      await sees("2 of 3 records match");
      await sees("An open transaction holds back up to 2 later records.");
      assert.equal(await page.getByText("up to the end").count(), 0);
    }
    await follow("Transactions");
    await press("Abort");
    await sees("Its producer is fenced");
    await press("Abort");
    await sees("No transaction is open");
    assert.match(ottla("transaction list"), /stuck +\d+ +(Empty|CompleteAbort)/);
  } finally {
    producer.kill("SIGKILL");
  }
});

test("charts and backups show what was written", async () => {
  await open("topics/accounts/charts");
  await page.getByRole("img", { name: /Records in per second: at most (0\.|[1-9])/ }).waitFor();
  await open("groups/billing");
  await page.getByRole("img", { name: /Lag in records: at most [1-9]/ }).waitFor();
  await follow("Overview");
  await page.getByRole("img", { name: /99th percentile: at most (?!0\.00)/ }).waitFor();
  if (isCluster) await sees("The share of broker 3 is missing");
  await follow("Backups");
  await sees(/^20\d\d-\d\d-\d\d /);
  await sees("There are no links");
});

test("a table is turned on, and shows its columns and rows", async () => {
  await open("topics/orders/table");
  await sees("set ottla.table to state or log");
  await page
    .getByRole("row", { name: /^ottla\.table Keep/ })
    .getByText("Edit")
    .press("Enter");
  await field("Value").fill("log");
  await apply("Save");
  await page.getByRole("row", { name: "cents long" }).waitFor();
  await follow("Tables");
  await sees(/^log$/);
  assert.deepEqual(await Promise.all(["Topic", "Rows", "Errors"].map(column)), [
    ["orders"],
    ["2"],
    ["1"],
  ]);
  await assert.rejects(
    apiOf(SITE, "clerk:clerk-secret")("GET", "/admin/topics/salaries/table"),
    /lacks READ/,
  );
});

test("a user who may only write gets a plan without the key's record", async () => {
  const acl = { principal: "clerk", operation: "WRITE", resource: "TOPIC", name: "salaries" };
  const ask = () =>
    apiOf(SITE, "clerk:clerk-secret")("POST", "/produce/salaries/plan", { key: "ann", value: {} });
  await api("POST", "/produce/salaries", { key: "ann", value: { cents: 1 } });
  await assert.rejects(ask, /lacks WRITE/);
  await api("POST", "/admin/acls", acl);
  const { last, fields, warnings } = await ask();
  assert.deepEqual([last, fields], [null, []]);
  assert.match(warnings[0], /may be in another partition: User:clerk lacks READ/);
  await api("DELETE", "/admin/acls", acl);
});

test("every page fits a phone", async () => {
  const tabs = ["consumers", "charts", "table", "partitions", "config"].map(
    (tab) => `topics/orders/${tab}`,
  );
  const past = [
    "topics/accounts/state",
    link,
    "topics/accounts/writers",
    "topics/accounts/history?key=tann",
  ];
  const others =
    "topics topics/orders groups groups/billing tables schemas schemas/orders-value/2?with=1 transactions brokers clients security security/acls security/quotas copies login";
  for (const [at, hash] of ["", ...tabs, ...past, ...others.split(" ")].entries()) {
    await page.setViewportSize({ width: 360, height: 740 });
    await open(hash);
    await page.locator("main :is(.table, .card:not(.timeline))").first().waitFor();
    const bytes = await page.evaluate(() =>
      performance
        .getEntries()
        .filter((one) => one.name.includes("/console/"))
        .reduce((sum, one) => sum + one.toJSON().transferSize, 0),
    );
    assert.ok(bytes <= 150 * 1024, `${hash}: ${bytes} bytes`);
    const isWider = await page.$$eval("html, .table", (all) =>
      all.some((one) => one.scrollWidth > one.clientWidth),
    );
    assert.ok(!isWider, hash);
    if (!process.env.SCREENSHOTS) continue;
    await setTimeout(500);
    await page.screenshot({ path: `${process.env.SCREENSHOTS}/phone-${at}.png` });
    await page.setViewportSize({ width: 1280, height: 800 });
    for (const colorScheme of /** @type {const} */ (["dark", "light"])) {
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: `${process.env.SCREENSHOTS}/${colorScheme}-${at}.png` });
    }
  }
  await page.setViewportSize({ width: 1280, height: 800 });
});

test("a group loses its offsets, and is deleted", async () => {
  await open("groups/billing");
  await press("Delete offsets");
  await field("Topic").selectOption("salaries");
  await page.getByRole("dialog").getByRole("cell", { name: "salaries" }).first().waitFor();
  await press("Delete");
  await closed();
  assert.doesNotMatch(ottla("group lag billing"), /salaries/);
  await press("Delete group");
  await sees("will be deleted with these offsets");
  await press("Delete");
  await sees("None.");
});

test("a topic grows, is deleted and undeleted, and is emptied up to its preview", async () => {
  const described = async () => (await api("GET", "/api/v1/topics/orders/records")).records.length;
  await open("topics/orders/partitions");
  await press("Add partitions");
  await field("New number of partitions").fill("4");
  await press("Preview");
  await sees("The topic has 3 partitions");
  await press("Add");
  await page.getByRole("row", { name: /^3 / }).waitFor();
  await press("Delete topic");
  await sees("up to 3 records. It can be undeleted for 60 min");
  await field("Type the topic's name").fill("orders");
  await press("Delete");
  await sees("Deleted topics");
  await press("Undelete");
  await press("Undelete");
  await follow("orders");
  assert.equal(await described(), 3);
  await assert.rejects(
    api("POST", "/admin/topics/orders/trim", { topic_id: "other" }),
    /created again/,
  );
  await press("Empty topic");
  await sees("Up to 3 records");
  await api("POST", "/produce/orders", { value: "later" });
  await field("Type the topic's name").fill("orders");
  await press("Empty");
  await closed();
  assert.equal(await described(), 1);
});

test("a broker is drained, a dead one is decommissioned, and the rest are balanced", async () => {
  await follow("Brokers");
  await press("Drain");
  await sees(isCluster ? /will hand over [1-9]/ : "No other broker can lead");
  await press("Drain");
  await sees(/^drained$/);
  await press("Undrain");
  await press("Confirm");
  await closed();
  await press("Decommission");
  await sees("node 1 cannot be decommissioned");
  await press("Cancel");
  await press("Balance");
  await sees(/\d+ moves?, with/);
  await press("Cancel");
  if (!isCluster) return;
  await page
    .getByRole("row", { name: /^Broker 3/ })
    .getByText("Decommission")
    .press("Enter");
  await sees("loses its vote");
  await press("Decommission");
  await sees("Node 3 is decommissioned");
  const { partitions } = await api("GET", "/admin/topics/accounts");
  const moves = partitions.map((/** @type {any} */ one) => ({
    topic: "accounts",
    partition: one.partition,
    from: one.replicas,
    to: [1],
  }));
  await api("POST", "/admin/moves", { moves });
  await until(
    "the moves have ended",
    async () => (await api("GET", "/admin/moves")).moves.length === 0,
  );
  await press("Balance");
  await sees(/[1-9]\d* moves?, with/);
  await press("Start");
  await closed();
  await until(
    "the balance is even",
    async () => (await api("GET", "/admin/balance")).moves.length === 0,
  );
});

test("another site can change nothing with the session, and logging out ends it", async () => {
  const other = await page.context().newPage();
  await other.goto(`${SITE.replace("127.0.0.1", "other.test")}/live`);
  const [cookie] = await page.context().cookies();
  await other.evaluate(
    (site) =>
      fetch(`${site}/produce/intruder`, {
        method: "POST",
        mode: "no-cors",
        credentials: "include",
        body: '{"value": 1}',
      }).then(String),
    SITE,
  );
  assert.doesNotMatch(ottla("topic list"), /intruder/);
  const status = async () =>
    (await fetch(`${SITE}/admin/topics`, { headers: { cookie: `${cookie.name}=${cookie.value}` } }))
      .status;
  assert.equal(await status(), 200);

  await open("topics", clerk);
  await clerk.sees("accounts");
  await open("security");
  await press("Delete");
  await press("Delete");
  await clerk.field("Password").waitFor();
  await press("Log out");
  await field("Password").waitFor();
  assert.equal(await status(), 401);
});
