// Tests in Chromium that the console leads from a wrong value to its repair, on a secured cluster.
// Each test has its own topic. With SCREENSHOTS set to a folder, the steps are saved there.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { after, test } from "node:test";
import { browser } from "./chromium.js";
import { AS_ADMIN, OTTLA, SITE, stop } from "./cluster.js";
import { MARKUP, apiOf, newUser } from "./user.js";

after(() => browser.close().then(stop));
const api = apiOf(SITE, "admin:admin-secret");
const { page, sees, press, apply, follow, field, column, closed } = await newUser(SITE);
const WINDOW = { "cleanup.policy": "compact", "ottla.state.window.ms": "1d" };
const JOB = `job ${MARKUP}`;

/** @param {string} hash */
const open = (hash) => page.goto("about:blank").then(() => page.goto(`${SITE}/#/topics/${hash}`));
/** @type {(name: string, config?: object, partitions?: number) => Promise<unknown>} */
const create = (name, config = WINDOW, partitions = 1) =>
  api("POST", "/admin/topics", { name, partitions, config, replication_factor: 1 });
/** @type {(topic: string, client: string, values: Record<string, unknown>, ...options: string[]) => void} */
function write(topic, client, values, ...options) {
  for (const [key, value] of Object.entries(values)) {
    const record = [topic, ...options, "-k", key, JSON.stringify(value)];
    execFileSync(OTTLA, [...AS_ADMIN, "-X", `client.id=${client}`, "produce", ...record], {
      stdio: "pipe",
    });
  }
}
/** @type {(topic: string, ...keys: string[]) => Promise<any[]>} */
const valuesOf = (topic, ...keys) =>
  Promise.all(
    keys.map(async (key) => JSON.parse((await api("GET", `/state/${topic}/keys/${key}`)).value)),
  );
/** @type {(text: string, name: string) => Promise<void>} */
const pressInRow = (text, name) =>
  page
    .getByRole("row")
    .filter({ hasText: text })
    .getByRole("button", { name, exact: true })
    .press("Enter");
/** @param {string} name */
const seesDialog = (name) => page.getByRole("dialog", { name, exact: true }).waitFor();
/** @param {string} head */
const inDialog = (head) =>
  page.getByRole("dialog").last().locator(`td[data-head="${head}"]`).allTextContents();
/** @param {string} name */
async function checkLook(name) {
  assert.equal(await page.locator("main img").count(), 0);
  if (process.env.SCREENSHOTS)
    await page.screenshot({ path: `${process.env.SCREENSHOTS}/repair-${name}.png` });
}

await page.goto(SITE);
await field("User").fill("admin");
await field("Password").fill("admin-secret");
await page.keyboard.press("Enter");
await sees("Log out");

test("a wrong value leads to its writer, its changes, the plan and the result, without typing", async () => {
  await create("accounts", WINDOW, 2);
  /** @type {(limit: number, spent: number, version: number) => object} */
  const account = (limit, spent, version) => ({ monthly_credit_limit: limit, spent, version });
  const [good, bad] = [account(500, 0, 1), account(0, 0, 2)];
  write("accounts", "shop", { ann: good, bob: good, cid: good });
  write("accounts", JOB, { ann: bad, bob: bad });
  write("accounts", "shop", {
    ann: account(0, 9, 3),
    bob: account(0, 2, 3),
    cid: account(500, 4, 2),
  });

  await open("accounts/state");
  await follow("bob");
  await sees("3 records in the log");
  assert.deepEqual(await column("Writer"), [
    "shopUser:admin",
    `${JOB}User:admin`,
    "shopUser:admin",
  ]);
  await checkLook("history");
  await press("Blame");
  const name = page.getByRole("dialog").getByText(".monthly_credit_limit");
  await name.waitFor();
  const lineCount = await name.evaluate((cell) => {
    const range = document.createRange();
    range.selectNodeContents(cell);
    return range.getClientRects().length;
  });
  assert.equal(lineCount, 1);
  await checkLook("blame");
  await page.getByRole("dialog").getByRole("link", { name: JOB }).first().press("Enter");

  await sees("2 known writers.");
  assert.deepEqual(await column("Writer"), [`${JOB}User:admin`, "shopUser:admin"]);
  assert.deepEqual(await column("Keys"), ["2", "3"]);
  await checkLook("writers");
  await pressInRow(JOB, "Undo .monthly_credit_limit");
  await sees("2 writes chosen. 2 keys will be corrected.");
  assert.equal(await field("Only the field").inputValue(), ".monthly_credit_limit");
  await sees("Every write changes .version.");
  await checkLook("plan");
  assert.equal(await page.locator("input:focus").count(), 0);
  await field("Treat .version as").selectOption("version_fields");
  const sent = page.waitForRequest(/\/undo$/);
  await press("Undo");
  assert.equal((await sent).postDataJSON().live, true);
  await seesDialog("Undone");
  await sees("2 keys corrected.");
  await checkLook("result");
  assert.deepEqual(await valuesOf("accounts", "ann", "bob", "cid"), [
    account(500, 9, 4),
    account(500, 2, 4),
    account(500, 4, 2),
  ]);
  await press("Close");
  await sees("0 added, 2 changed, 0 removed.");
  await sees(".monthly_credit_limit: 0 → 500");
  await checkLook("changes");
});

test("ticked keys and a chosen writer narrow the plan together", async () => {
  await create("cards");
  write("cards", "setup", { ann: { limit: 5, spent: 0 }, bob: { limit: 5, spent: 0 } });
  write("cards", JOB, { ann: { limit: 0, spent: 0 }, bob: { limit: 0, spent: 0 } });
  write("cards", "shop", { ann: { limit: 0, spent: 9 } });
  await open("cards/diff?from=0:2");
  await field("Choose ann").press("Space");
  await press("Undo writes");
  await field("Writer").selectOption({ label: `${JOB} (User:admin)` });
  await press("Preview");
  await sees("1 write chosen. 1 key will be corrected.");
  await checkLook("writer");
  await press("Undo");
  await seesDialog("Undone");
  await press("Close");
  assert.deepEqual(await valuesOf("cards", "ann", "bob"), [
    { limit: 5, spent: 9 },
    { limit: 0, spent: 0 },
  ]);
});

test("ticked keys narrow the plan, and any field can be a sum", async () => {
  await create("wallets");
  write("wallets", "shop", { ann: { cents: 100 }, bob: { cents: 100 } });
  write("wallets", "job", { ann: { cents: 150 }, bob: { cents: 150 } });
  write("wallets", "shop", { ann: { cents: 157 } });
  await open("wallets/diff?from=0:2&to=0:4");
  await field("Choose ann").press("Space");
  await press("Undo writes");
  await sees("Only the 1 ticked key.");
  await press("Preview");
  await sees("left alone: 1 field");
  assert.deepEqual(await inDialog("Action"), ["conflict"]);
  await field("Treat the field").fill("cents");
  await field("As").selectOption("sums");
  await sees("1 key will be corrected");
  await press("Undo");
  await seesDialog("Undone");
  await press("Close");
  await sees(".cents: 157 → 107");
  assert.deepEqual(await valuesOf("wallets", "ann", "bob"), [{ cents: 107 }, { cents: 150 }]);
});

test("where the writer is unknown, blame offers the undo by producer id, header or time", async () => {
  await create("plain", { "cleanup.policy": "delete" });
  write("plain", "shop", { ann: { limit: 5 }, bob: { limit: 5 } });
  write("plain", "job", { ann: { limit: 0 }, bob: { limit: 0 } }, "-H", "source=job");
  await open("plain/writers");
  await sees("0 known writers.");
  assert.deepEqual(await column("Writer"), ["unknown"]);
  await open("plain/history?key=tann");
  await press("Blame");
  await sees("only for the topic's window");
  assert.match(String(await inDialog("Writer")), /^unknown/);
  await checkLook("unknown");
  for (const by of ["producer id", "time"]) {
    await press(`Undo by ${by}`);
    await sees("1 key will be corrected");
    assert.equal(await page.locator("dialog :invalid").count(), 0);
    await press("Cancel");
    await page.getByRole("dialog", { name: "Undo writes" }).waitFor({ state: "detached" });
  }
  await press("Undo by header source");
  await sees("2 keys will be corrected");
  await press("Undo");
  await seesDialog("Undone");
  await press("Close");
  await sees("3 records in the log");
  assert.equal((await column("Change"))[0], ".limit: 0 → 5");
});

test("a key in several partitions makes a live undo incomplete, and a transaction corrects it", async () => {
  await create("moved", WINDOW, 2);
  write("moved", "shop", { ann: { limit: 5 }, bob: { limit: 5 } }, "--partition", "0");
  write("moved", "job", { ann: { limit: 0 } }, "--partition", "0");
  write("moved", "job", { bob: { limit: 0 } }, "--partition", "1");
  await open("moved/writers");
  await pressInRow("job", "Undo writes");
  await sees("Left for another undo: 1 key.");
  assert.deepEqual(await inDialog("Action"), ["scattered", "undo"]);
  await press("Plan as one transaction");
  await sees("2 keys will be corrected");
  await field("Apply").selectOption("live");
  await apply("Undo");
  await seesDialog("The undo is incomplete");
  await checkLook("incomplete");
  await press("Plan the rest as one transaction");
  await sees("1 key will be corrected");
  await press("Undo");
  await seesDialog("Undone");
  await press("Close");
  await sees("0 added, 2 changed, 0 removed.");
  assert.deepEqual(await valuesOf("moved", "ann", "bob"), [{ limit: 5 }, { limit: 5 }]);
});

test("an undo that leaves unknown keys says so in its plan and its result", async () => {
  await create("late", { "cleanup.policy": "delete" });
  write("late", "shop", { ann: { limit: 5 }, bob: { limit: 5 } });
  write("late", "job", { ann: { limit: 0 } });
  await api("PATCH", "/admin/topics/late/config", { "ottla.state.window.ms": "1d" });
  write("late", "job", { bob: { limit: 0 } });
  await open("late/writers");
  await pressInRow("job", "Undo writes");
  await field("From").fill("0:2");
  await field("Apply").selectOption("transaction");
  await press("Preview");
  await sees("Left alone, because the correction is unknown: 1 key.");
  await press("Undo");
  await seesDialog("The undo is incomplete");
  assert.deepEqual(await inDialog("Action"), ["unknown", "undo"]);
  assert.deepEqual(await valuesOf("late", "ann", "bob"), [{ limit: 0 }, { limit: 5 }]);
});

test("no result that may leave a key wrong looks like a success", async () => {
  await create("mocked");
  write("mocked", "shop", { ann: 1 });
  write("mocked", "job", { ann: 2 });
  const plan = await api("POST", "/state/mocked/undo?dry_run", { from: "0:1", to: "latest" });
  for (const [shortfall, text] of /** @type {const} */ ([
    [{ lacks_writes: true }, "Writes of the period are gone"],
    [{ impossible: 1 }, "the correction is impossible: 1 key"],
    [{ remaining: 1 }, "Plan the rest"],
    [{ concurrent: [MARKUP] }, MARKUP],
  ])) {
    await page.route(/\/undo$/, (route) => route.fulfill({ json: { ...plan, ...shortfall } }), {
      times: 1,
    });
    await open("mocked/writers");
    await pressInRow("job", "Undo writes");
    await press("Undo");
    await seesDialog("The undo is incomplete");
    await sees(text);
  }
});

test("the summaries of a long plan and of its result are in view", async () => {
  await create("many");
  for (const value of [1, 2]) {
    const messages = Array.from({ length: 150 }, (_, n) => ({ key: `k${n}`, value }));
    await api("POST", "/produce/many", { messages });
  }
  await open("many/diff?from=0:150");
  await press("Undo writes");
  for (const [button, summary] of [
    ["Preview", "150 keys will be corrected"],
    ["Undo", "150 keys corrected"],
  ]) {
    await press(button);
    const box = await page.getByText(summary).boundingBox();
    assert.ok(box && box.y >= 0 && box.y < 700, summary);
    await sees("50 more are not listed.");
  }
});

test("long keys and double values are shown, written, blamed and undone in their formats", async () => {
  await create("rates");
  // JavaScript's numbers cannot hold this key.
  const key = "9007199254740993";
  await open("rates/messages");
  for (const [part, format] of [
    ["Keys as", "long"],
    ["Values as", "double"],
  ]) {
    await sees("No records.");
    const read = page.waitForResponse(/admin\/topics\/rates$/);
    await field(part).selectOption(format);
    await read;
  }
  await sees("No records.");
  for (const [at, record] of [`${key} 1.5`, "7 2.5", `${key} -0.25`, "7 3.5"].entries()) {
    await press("Produce");
    await field("Key").fill(record.split(" ")[0]);
    await field("Value").fill(record.split(" ")[1]);
    await press("Preview");
    if (at === 2) await sees("1.5 → -0.25");
    await press("Send");
    await sees(`at offset ${at}.`);
    await closed();
  }
  const [first] = (await api("GET", "/api/v1/topics/rates/records")).records;
  assert.deepEqual([first.key, first.value], ["\0 \0\0\0\0\0\x01", { base64: "P/gAAAAAAAA=" }]);
  assert.deepEqual(await column("Key"), ["7", key, "7", key]);
  assert.equal((await column("Value"))[1], "-0.25double");
  await checkLook("formats");
  await press("3");
  await press("Edit a copy");
  await press("Preview");
  await sees("the same value");
  await press("Cancel");

  await follow("State");
  await sees("Keys: 2.");
  await follow(key);
  await sees("2 records in the log");
  assert.deepEqual(await column("Change"), ["1.5 → -0.25", "1.5"]);
  assert.equal(await field("Key").inputValue(), key);
  await press("Blame");
  await sees("whole value");
  assert.deepEqual(await inDialog("Value"), ["-0.25"]);
  await press("Close");
  await field("Key").fill("7");
  await press("Show");
  await sees("2.5 → 3.5");

  await open("rates/diff?from=0:2");
  await sees("1.5 → -0.25");
  await field(`Choose ${key}`).press("Space");
  await press("Undo writes");
  await press("Preview");
  await sees("1 key will be corrected");
  const line = await Promise.all(["Key", "Now", "Earlier"].map(inDialog));
  assert.deepEqual(line.flat(), [key, "-0.25", "1.5"]);
  await press("Undo");
  await seesDialog("Undone");
  await press("Close");
  await sees("0 added, 1 changed, 0 removed.");
  assert.deepEqual(await column("Key"), [key]);
  assert.deepEqual(await column("Fields"), ["-0.25 → 1.5"]);
});
