// User journeys through the console in Chromium. `browser.rs` starts the broker and creates its data.
import assert from "node:assert/strict";
import { readFile } from "node:fs/promises";
import { test } from "node:test";

import { baseURL, load, Person } from "./person.mjs";
import { foreignSite, registry } from "./servers.mjs";

const { MARKUP, REGISTRY_PORT } = process.env;
await registry(Number(REGISTRY_PORT));
const root = await Person.at("topics");

test("search by key, text, header and time over all partitions", async () => {
  for (const [fields, keys] of [
    [{ Key: "truck-7" }, ["truck-7"]],
    [{ "Text anywhere": '"order":12,' }, ["truck-12"]],
    [{ Header: "origin=shop-15" }, ["truck-15"]],
    [{ "Offset, or time in UTC": "2026-05-04 09:03:18" }, ["truck-198", "truck-199"]],
  ]) {
    await root.page.goto("records?topic=orders");
    await root.page.getByText("More options").press("Enter");
    await root.submit("Find", fields);
    assert.deepEqual(await root.records("key"), keys);
  }
  await root.page.goBack();
  await root.follow("Next");
  assert.equal((await root.records("key"))[0], "truck-149");
});

test("the list of topics has size, rate and health", async () => {
  await root.follow("Topics");
  await root.submit("Find", { "Order by": "size" });
  assert.match(await root.page.locator("tbody tr").first().innerText(), /^orders\tin sync\t200\t\d+\.\d KiB\t[\d.,]*\t2\t1\t/);
  await root.submit("Find", { "Part of the name": " PAY " });
  assert.deepEqual(await root.column(1), ["payments"]);
});

test("lag by group, topic and partition", async () => {
  await root.follow("Groups");
  await root.submit("Find", { "Order by": "lag" });
  assert.equal((await root.column(6))[0], "70");
  await root.follow("billing");
  await root.sees("Lag in orders\n70", "orders\t0\t30\t100\t70");
  await root.follow("orders");
  await root.sees("billing\t70");
});

test("a reset shows its preview first, and waits for members to stop", async () => {
  await root.page.goto("group?id=billing");
  await root.follow("Reset offsets");
  await root.submit("Preview", { "Reset to": "shift", "Time in UTC, offset or shift": "500" });
  await root.sees("30\t100\t0\tskips 70 records");
  await root.submit("Preview", { "Reset to": "time", "Time in UTC, offset or shift": "2026-05-04 09:00:20" });
  await root.sees("30\t10\t90\treads 20 records again");
  await root.submit("Commit these offsets");
  await root.sees("Done.", "orders\t0\t10\t100\t90");
  await root.page.goto("reset?id=dashboards");
  await root.sees("The group has members.");
});

test("a topic is created and configured, with its defaults in view", async () => {
  await root.follow("Topics");
  await root.follow("Create a topic");
  await root.submit("Create", { Name: "copies", Partitions: "3", "Configuration, one key=value per line": "retention.ms = 3600000\n" });
  assert.deepEqual(await root.column(1), ["Partition 0", "Partition 1", "Partition 2"]);
  await root.follow("Settings");
  const retention = root.page.locator("tr", { has: root.page.getByRole("link", { name: "retention.ms", exact: true }) });
  assert.match(await retention.innerText(), /1 hour\s+3600000\s+7 days\s+604800000\s+this topic/);
  await root.follow("retention.ms");
  await root.submit("Set", { "New value": "soon" });
  await root.sees("INVALID_CONFIG", "retention.ms");
  await root.submit("Set", { "New value": "" });
  assert.match(await retention.innerText(), /7 days\s+604800000\s+7 days\s+604800000\s+default/);
});

test("a live tail shows a record that is produced, and its replay", async () => {
  const watcher = await Person.at("records?topic=copies", { javaScriptEnabled: true });
  await watcher.page.getByRole("button", { name: "Live tail" }).press("Enter");
  await root.page.goto("produce?topic=copies");
  await root.submit("Produce", { Key: "new", Value: "<b>two\nlines", "Headers, one name=value per line": "origin=console" });
  assert.equal(await readFile(await root.download("Download the value"), "utf8"), "<b>two\nlines");
  await watcher.page.locator("#records details").waitFor();
  await root.submit("Replay");
  await root.sees("Record 1 in partition", "origin", "console");
  await watcher.page.locator("#records details").nth(1).waitFor();
  assert.deepEqual(await watcher.records("offset"), ["1", "0"]);
  assert.deepEqual(await watcher.records("value"), ["<b>two\nlines", "<b>two\nlines"]);
  await watcher.page.close();
});

test("the records of a search are exported and imported", async () => {
  await root.page.goto("records?topic=orders&text=wipers");
  const file = await root.download("Export JSON Lines");
  await root.page.goto("produce?topic=copies");
  await root.page.getByLabel("File of JSON Lines").setInputFiles(file);
  await root.submit("Import");
  assert.equal((await root.records("value")).filter((value) => value.includes("wipers")).length, 40);
});

test("record formats are detected, and one click selects another format", async () => {
  await root.page.goto("records?topic=encoded&from=oldest");
  for (const index of [0, 2]) await root.expand(index);
  await root.sees('{"a":27,"b":"foo"}', "avro", '{"c":{"a":150}}', '{"2":"testing"}', "Schema 3", "fffe");
  for (const [field, offset] of [["b=foo", "0"], ["c.a>149", "1"]]) {
    await root.submit("Find", { "Field of the value": field });
    assert.deepEqual(await root.records("offset"), [offset]);
  }
  await root.submit("Find", { "Field of the value": "" });
  await root.expand(3);
  await root.follow("Open the record");
  await root.page.getByRole("region", { name: "Value" }).getByRole("link", { name: "integer" }).press("Enter");
  await root.page.getByText("-2", { exact: true }).waitFor();
  await root.page.goto("records?topic=__consumer_offsets&text=billing");
  await root.sees('"group":"billing"', '"offset":30');
});

test("a new user gets a password, an ACL and a quota, and loses the ACL", async () => {
  await root.follow("Users");
  await root.submit("Set the password", { User: "bob", Password: "secret" });
  await root.follow("Quotas");
  await root.submit("Set the quota", { User: "bob", Limit: "1048576" });
  await root.sees("producer_byte_rate\t1.0 MiB/s");
  await root.follow("ACLs");
  await root.submit("Add ACL", { Principal: "User:bob", Operation: "Read", Pattern: "Prefixed", Name: "ord" });
  const bob = await Person.at("topics", { user: "bob" });
  assert.deepEqual(await bob.column(1), ["orders"]);
  await root.page.getByText("Remove", { exact: true }).press("Enter");
  await root.submit("Yes, remove");
  await bob.follow("Browse");
  await bob.sees("You need the permission Read on Topic orders.");
  await bob.submit("Log out");
  await bob.follow("Topics");
  await bob.sees("Log in");
});

test("markup, formulas and control characters stay text, even without the content policy", async () => {
  const person = await Person.at("", { javaScriptEnabled: true, bypassCSP: true });
  for (const [change, data] of [
    ["users", { name: MARKUP, password: "x" }],
    ["quotas", { user: MARKUP, limit: 1 }],
    ["rules", { principal: `User:${MARKUP}`, operation: "Read", name: MARKUP }],
  ]) assert.ok((await person.page.request.post(change, { data })).ok(), change);
  const [quoted, shown] = [encodeURIComponent(MARKUP), MARKUP.replace("\x1b", "␛").replace("\u202e", "�")];
  for (const path of [
    "users", "quotas", "rules", "groups", "transactions", "group?id=dashboards", `group?id=${quoted}`, `reset?id=${quoted}`,
    `topic?name=${quoted}`, "topic?name=hostile", "record?topic=hostile&partition=0&offset=0", `records?topic=hostile&key=${quoted}`,
  ]) {
    await person.page.goto(path);
    await person.sees(shown);
    assert.equal(await person.page.locator("img, script:not([src])").count(), 0, path);
  }
  const table = await readFile(await person.download("Export CSV"), "utf8");
  assert.equal(table.split(`,"'${shown.replace('"', '""')}`).length, 4, table);
  await person.expand(0);
  await person.follow("Open the record");
  assert.equal(await readFile(await person.download("Download the value"), "utf8"), MARKUP);
  await person.page.goto("produce?topic=hostile");
  await person.submit("Produce", { Partition: "9", Value: `</textarea>${MARKUP}` });
  assert.equal(await person.page.locator("[name=value]").inputValue(), `</textarea>${MARKUP}`);
  assert.equal(await person.page.locator("img, script:not([src])").count(), 0);
});

test("another site in the same browser neither reads nor changes anything", async () => {
  const person = await Person.at("", { javaScriptEnabled: true });
  await person.page.goto(await foreignSite());
  const outcomes = await person.page.evaluate(async (base) => {
    const send = (path, options) => fetch(base + path, { credentials: "include", ...options }).then((it) => it.text(), () => "refused");
    document.body.innerHTML = `<iframe src="${base}topics"></iframe>
      <form method="post" action="${base}create-topic"><input name="name" value="forged"><button>Win</button></form>`;
    await new Promise((loaded) => (document.querySelector("iframe").onload = loaded));
    return Promise.all([
      send("topics"),
      send("create-topic", { method: "POST", mode: "no-cors", body: new URLSearchParams({ name: "forged" }) }),
      send("create-topic", { method: "POST", headers: { "content-type": "application/json" }, body: '{"name":"forged"}' }),
    ]);
  }, baseURL);
  assert.deepEqual(outcomes, ["refused", "refused", "refused"]);
  assert.doesNotMatch(await person.page.frames()[1].content(), /orders/);
  await person.submit("Win");
  await person.page.getByText("Cross-site requests are not allowed.").waitFor();
  await person.page.goto("topics?search=forged");
  await person.sees("There are none.");
});

test("axe finds no violation in light and dark, and no page is wider than a phone", async () => {
  const { page } = await Person.at("", { javaScriptEnabled: true, bypassCSP: true });
  for (const path of [
    "", "graphs", "topics", "topic?name=orders&done=1", "create-topic", "records?topic=encoded", "record?topic=orders&partition=0&offset=0",
    "produce?topic=orders", "groups", "group?id=billing", "group?id=dashboards", "reset?id=billing&to=latest", "transactions", "moves",
    "configuration?search=log.retention", "configuration?topic=orders&search=retention", "users", "rules", "quotas", "login", "nothing",
  ]) {
    await page.goto(path);
    if (path.startsWith("records")) await page.locator("#records summary").last().press("Enter");
    await page.evaluate(load("axe-core").source);
    for (const [colorScheme, width] of [["light", 1280], ["dark", 360]]) {
      await page.emulateMedia({ colorScheme });
      await page.setViewportSize({ width, height: 720 });
      const violations = await page.evaluate(async () => (await globalThis.axe.run()).violations);
      assert.deepEqual(violations.map((it) => `${it.id}: ${it.nodes.map((node) => node.html)}`), [], `${path}, ${colorScheme}`);
      assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${path} is wider than ${width}`);
    }
  }
});
