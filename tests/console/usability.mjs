// Tests of the console's forms and layout in Chromium. `usability.rs` starts the broker and creates its data.
// SCREENSHOTS names a directory for pictures of every page. PICTURE names a file for the picture in the manual.
import assert from "node:assert/strict";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { Person } from "./person.mjs";

const { PICTURE, SCREENSHOTS } = process.env;
const LAPTOP = { width: 1366, height: 768 };
const PHONE = { width: 390, height: 664 };
const TRAFFIC_SECONDS = 45;
const PAGES = {
  overview: "./",
  topics: "topics",
  topic: "topic?name=orders",
  "topic-with-traffic": "topic?name=page-views",
  "topic-settings": "configuration?topic=page-views",
  "create-topic": "create-topic",
  records: "records?topic=orders",
  "rejected-search": "records?topic=orders&start=noon&partition=1",
  record: "record?topic=orders&partition=0&offset=7",
  produce: "produce?topic=orders",
  groups: "groups",
  "idle-group": "group?id=billing",
  "active-group": "group?id=shipping",
  reset: "reset?id=billing&to=latest",
  transactions: "transactions",
  graphs: "graphs",
  moves: "moves",
  mirrors: "mirrors",
  configuration: "configuration",
  users: "users",
  acls: "rules",
  quotas: "quotas",
  login: "login",
  "not-found": "nothing",
};

const root = await Person.at("", { viewport: LAPTOP });
const { page } = root;
const typed = (name) => page.locator(`[name=${name}]`).inputValue();
const style = (element, property) => element.first().evaluate((it, name) => getComputedStyle(it)[name], property);

/** Writes at a changing rate, so that the graphs in the screenshots have a history. */
async function generateTraffic() {
  for (let second = 0; second < TRAFFIC_SECONDS; second++) {
    const file = '{"value":{"path":"/cart"}}\n'.repeat(900 + 600 * Math.sin(second / 6));
    assert.ok((await page.request.post("import", { data: { topic: "page-views", file } })).ok());
    await page.request.get("graphs");
    await sleep(1000);
  }
}

test("no page and no table scrolls sideways", async () => {
  if (SCREENSHOTS) await generateTraffic();
  const person = await Person.at("", { javaScriptEnabled: true });
  for (const [name, path] of Object.entries(PAGES)) {
    await person.page.goto(path);
    if (name === "records") await (await person.expand(2)).locator("summary").blur();
    for (const viewport of [PHONE, LAPTOP]) {
      await person.page.setViewportSize(viewport);
      const scrolls = await person.page.locator("html, .wide").evaluateAll((all) => all.some((it) => it.scrollWidth > it.clientWidth));
      for (const colorScheme of SCREENSHOTS ? ["dark", "light"] : []) {
        await person.page.emulateMedia({ colorScheme });
        await person.page.screenshot({ path: `${SCREENSHOTS}/${name}-${viewport.width}-${colorScheme}.png`, fullPage: true });
      }
      assert.ok(!scrolls, `${name} is wider than ${viewport.width}`);
    }
    if (PICTURE && name === "records") await person.page.screenshot({ path: PICTURE });
  }
  await person.page.close();
});

test("a typed offset or time is never ignored", async () => {
  await page.goto(PAGES.records);
  for (const start of ["1499", "2026-05-04 10:14:57"]) {
    await root.submit("Find", { "Offset, or time in UTC": start });
    assert.deepEqual(await root.records("key"), ["order-4497", "order-4498", "order-4499"]);
  }
  await page.goto(PAGES.reset);
  await root.submit("Preview", { "Time in UTC, offset or shift": "7" });
  await root.sees("Choose time, offset or shift");
  assert.equal(await page.getByRole("button", { name: "Commit these offsets" }).count(), 0);
});

test("a rejected form keeps its input", async () => {
  await page.goto("produce?topic=page-views");
  await root.submit("Produce", { Key: "k", Partition: "9", Value: "\ntwo\nlines" });
  await root.sees("page-views has no partition 9.");
  assert.deepEqual(await Promise.all(["key", "partition", "value"].map(typed)), ["k", "9", "\ntwo\nlines"]);
  await root.submit("Produce", { Partition: "1" });
  await root.sees("Done.", "two\nlines");

  await page.goto(PAGES["rejected-search"]);
  await root.sees("noon is not a valid time");
  assert.deepEqual([await typed("start"), await typed("partition"), await root.records("key")], ["noon", "1", []]);

  await page.goto("users");
  await root.submit("Set the password", { Password: "private-word", Mechanism: "SCRAM-SHA-256" });
  assert.equal(await typed("mechanism"), "SCRAM-SHA-256");
  assert.doesNotMatch(await page.content(), /private-word/);

  await page.goto("login");
  await root.submit("Log in", { User: "alice", Password: "mistyped" });
  assert.deepEqual([await typed("user"), await typed("password")], ["alice", ""]);
});

test("an import reports its count", async () => {
  await page.goto("produce?topic=page-views");
  const buffer = Buffer.from('{"value":1}\n'.repeat(3));
  await page.getByLabel("File of JSON Lines").setInputFiles({ name: "views.jsonl", mimeType: "text/plain", buffer });
  await root.submit("Import");
  await root.sees("Imported 3 records.");
});

test("the first screen of a phone shows keys, values, health and lag", async () => {
  const phone = await Person.at(PAGES.records, { viewport: PHONE });
  const isOnScreen = async (selector, index) => {
    const { x, y, width, height } = await phone.page.locator(selector).nth(index).boundingBox();
    assert.ok(width > 50 && x + width <= PHONE.width && y + height <= PHONE.height, selector);
  };
  await isOnScreen("#records .key", 2);
  await isOnScreen("#records .value", 2);
  for (const [name, column] of [["Topics", "Health"], ["Groups", "Lag"]]) {
    await phone.page.getByRole("button", { name: "Menu" }).press("Enter");
    await phone.follow(name);
    await isOnScreen(`[data-label=${column}]`, 0);
  }
  await phone.page.close();
});

test("a record is one line that opens in place, with its headers and coloured JSON", async () => {
  await page.goto(PAGES.records);
  assert.ok((await page.locator("#records details").nth(12).boundingBox()).y < LAPTOP.height);
  assert.doesNotMatch(await page.locator("#records").innerText(), /checkout/);
  const record = await root.expand(0);
  await root.sees('{\n  "id": 4499,', "source\ncheckout");
  const colours = new Set();
  for (const colorScheme of ["dark", "light"]) {
    await page.emulateMedia({ colorScheme });
    for (const token of ["name", "string", "digits", "keyword"]) colours.add(await style(record.locator(`pre .${token}`), "color"));
  }
  assert.equal(colours.size, 8);
});

test("a field filter selects the records of the list and of its export", async () => {
  await page.goto(`${PAGES.records}&start=1498`);
  await root.submit("Find", { "Field of the value": "customer.country = DE" });
  assert.deepEqual(await root.records("key"), ["order-4495", "order-4498"]);
  const exported = await page.request.get(await page.getByRole("link", { name: "Export JSON Lines" }).getAttribute("href"));
  assert.deepEqual((await exported.text()).match(/order-\d+/g), ["order-4495", "order-4498"]);

  const value = { note: "x".repeat(300_000) };
  assert.ok((await page.request.post("produce", { data: { topic: "page-views", key: "large", value } })).ok());
  await page.goto("records?topic=page-views&key=large&field=note");
  await root.sees("The field filter skipped 1 value");
});

test("internal topics come last and are counted separately", async () => {
  await page.goto("./");
  await root.sees("Topics\n6\nand 2 internal", "Partitions\n13\n");
  await root.follow("Topics");
  assert.deepEqual((await root.column(1)).slice(6), ["__consumer_offsets internal", "__transaction_state internal"]);
});

test("a topic shows its record count and retention, and the group list shows members", async () => {
  await page.goto(PAGES.topic);
  await root.sees("Records\n4,500", "Retention\nunlimited");
  await page.goto("topic?name=page-views");
  await root.sees("Retention\n1 day");
  await root.follow("Groups");
  assert.deepEqual(await root.column(4), ["0", "0", "1"]);
  await root.sees("1,250");
});

test("a topic is emptied only after its name is typed", async () => {
  for (const [topic, confirmation, ...texts] of [
    ["returns", "orders", "Nothing was deleted.", "Records\n120\n"],
    ["returns", "returns", "Done.", "Records\n0\n"],
    ["customers", "customers", "A compacted topic can be emptied only if", "Records\n120\n"],
  ]) {
    await page.goto(`topic?name=${topic}`);
    await root.submit("Delete all records", { "Type its name to confirm": confirmation });
    await root.sees(...texts);
  }
});

test("numbers have units, and graphs have axes", async () => {
  await page.goto(PAGES["topic-settings"]);
  const values = (await root.column(2)).join("\n");
  for (const text of ["1 day", "1.0 GiB", "unlimited"]) assert.ok(values.includes(text), values);
  assert.doesNotMatch(values, /9223372036854775807/);
  await page.goto(PAGES["idle-group"]);
  assert.deepEqual(await page.locator(".y-axis span").allTextContents(), ["2,000", "1,000", "0"]);
  assert.match(await page.locator(".x-axis").innerText(), /^(\d\d:\d\d\s){3}UTC$/);
});

test("dangerous actions are red, and the current page is marked", async () => {
  const isRed = async (name) => {
    const [red, green, blue] = (await style(page.getByRole("button", { name }), "backgroundColor")).match(/\d+/g).map(Number);
    return red > 2 * Math.max(green, blue);
  };
  for (const [path, marked, buttons] of [
    [PAGES.topic, ["Topics", "Summary"], { "Add partitions": false, "Delete all records": true, "Delete the topic": true }],
    [PAGES["topic-settings"], ["Topics", "Settings"], { Find: false }],
    [PAGES["idle-group"], ["Groups"], { "Delete the group": true }],
    [PAGES.reset, ["Groups"], { Preview: false, "Commit these offsets": true }],
  ]) {
    await page.goto(path);
    assert.deepEqual(await page.locator("[aria-current=page]").allTextContents(), marked);
    for (const [name, expected] of Object.entries(buttons)) assert.equal(await isRed(name), expected, name);
  }
});

test("a user who may not describe the cluster is not told that nothing is wrong", async () => {
  const alice = await Person.at("", { user: "alice" });
  await alice.sees("The health of the cluster is unknown.");
  assert.doesNotMatch(await alice.page.content(), /Nothing is wrong/);
  await page.goto("./");
  assert.doesNotMatch(await page.content(), /is unknown/);
});
