// User journeys through the console in Chromium, behind a proxy with a path prefix. JavaScript is off unless a journey needs it.
// `browser.rs` starts the broker and creates its data.
import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { readFile } from "node:fs/promises";
import { createRequire } from "node:module";
import { after, test } from "node:test";

import { foreignSite, proxy, registry } from "./servers.mjs";

const { CHROMIUM, CONSOLE, MARKUP, MODULES, PICTURE, REGISTRY_PORT } = process.env;
const load = createRequire(`${MODULES}/`);
const baseURL = await proxy(CONSOLE);
await registry(Number(REGISTRY_PORT));
const executablePath = CHROMIUM ?? execSync("command -v chromium").toString().trim();
const browser = await load("playwright-core").chromium.launch({ executablePath });
after(() => browser.close());

/** A user with one browser tab. Buttons and links are operated with the keyboard. */
class Person {
  /** Opens `path` and logs in when redirected. @param {string} path */
  static async at(path, { user = "root", ...options } = {}) {
    const person = new Person();
    person.page = await browser.newPage({ baseURL, javaScriptEnabled: false, ...options });
    person.page.setDefaultTimeout(60_000);
    await person.page.goto(path);
    await person.submit("Log in", { User: user, Password: "secret" });
    return person;
  }

  /** @param {string} name of a link or a button that leads to another page */
  async follow(name, role = "link") {
    await Promise.all([this.page.waitForEvent("load"), this.page.getByRole(role, { name, exact: true }).first().press("Enter")]);
  }

  /** @param {string} button @param {Record<string, string>} fields by their labels */
  async submit(button, fields = {}) {
    const form = this.page.locator("form", { has: this.page.getByRole("button", { name: button, exact: true }) });
    for (const [name, value] of Object.entries(fields)) {
      const select = form.getByRole("combobox", { name, exact: true });
      await ((await select.count()) ? select.selectOption(value) : form.getByLabel(name, { exact: true }).fill(value));
    }
    await this.follow(button, "button");
  }

  /** @param {string} name of a link @returns {Promise<string>} the path of the file */
  async download(name) {
    const [download] = await Promise.all([this.page.waitForEvent("download"), this.page.getByRole("link", { name }).press("Enter")]);
    return download.path();
  }

  /** @param {number} number column number, starting at 1 @returns {Promise<string[]>} that column of the first table */
  column(number) {
    return this.page.locator("table").first().locator(`td:nth-child(${number})`).allTextContents();
  }

  /** @param {...string} texts */
  async sees(...texts) {
    const shown = await this.page.locator("main").innerText();
    for (const text of texts) assert.ok(shown.includes(text), `${this.page.url()} lacks ${text}:\n${shown}`);
  }
}

const root = await Person.at("topics");

test("search by key, text, header and time over all partitions", async () => {
  for (const [fields, keys] of [
    [{ Key: "truck-7" }, ["truck-7"]],
    [{ "Text anywhere": '"order":12,' }, ["truck-12"]],
    [{ Header: "origin=shop-15" }, ["truck-15"]],
    [{ From: "time", "Offset, or time in UTC": "2026-05-04 09:03:18" }, ["truck-198", "truck-199"]],
  ]) {
    await root.page.goto("records?topic=orders");
    await root.submit("Find", fields);
    assert.deepEqual(await root.column(4), keys);
  }
  await root.page.goBack();
  await root.follow("Next");
  assert.equal((await root.column(4))[0], "truck-149");
});

test("the list of topics has size, rate and health", async () => {
  await root.follow("Topics");
  await root.submit("Find", { "Order by": "size" });
  assert.match(await root.page.locator("tbody tr").first().innerText(), /^orders\t2\t1\t\d+\.\d KiB\t[\d.]*\tin sync/);
  await root.submit("Find", { "Part of the name": " PAY " });
  assert.deepEqual(await root.column(1), ["payments"]);
  if (PICTURE) {
    const { page } = await Person.at("records?topic=orders", { javaScriptEnabled: true });
    await page.screenshot({ path: PICTURE });
  }
});

test("lag by group, topic and partition", async () => {
  await root.follow("Groups");
  await root.submit("Find", { "Order by": "lag" });
  assert.equal((await root.column(5))[0], "70");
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
  assert.deepEqual(await root.column(1), ["0", "1", "2"]);
  await root.follow("Topic configuration");
  await root.sees("retention.ms\t3600000\t604800000\tthis topic");
  await root.follow("retention.ms");
  await root.submit("Set", { "New value": "soon" });
  await root.sees("INVALID_CONFIG", "retention.ms");
  await root.page.goBack();
  await root.submit("Set", { "New value": "" });
  await root.sees("\nretention.ms\t604800000\t604800000\tdefault");
});

test("a live tail shows a record that is produced, and its replay", async () => {
  const watcher = await Person.at("records?topic=copies", { javaScriptEnabled: true });
  await watcher.page.getByRole("button", { name: "Live tail" }).press("Enter");
  await root.page.goto("produce?topic=copies");
  await root.submit("Produce", { Key: "new", Value: "<b>two\nlines", "Headers, one name=value per line": "origin=console" });
  assert.equal(await readFile(await root.download("Download the value"), "utf8"), "<b>two\nlines");
  await watcher.page.locator("tbody tr").waitFor();
  await root.submit("Replay");
  await root.sees("Record 1 in partition", "origin", "console");
  await watcher.page.locator("tbody tr").nth(1).waitFor();
  assert.deepEqual(await watcher.column(2), ["1", "0"]);
  assert.deepEqual(await watcher.column(5), ["<b>two\nlines", "<b>two\nlines"]);
  await watcher.page.close();
});

test("the records of a search are exported and imported", async () => {
  await root.page.goto("records?topic=orders&text=wipers");
  const file = await root.download("Export as JSON Lines");
  await root.page.goto("produce?topic=copies");
  await root.page.getByLabel("File of JSON Lines").setInputFiles(file);
  await root.submit("Import");
  assert.equal((await root.column(5)).filter((value) => value.includes("wipers")).length, 40);
});

test("record formats are detected, and one click selects another format", async () => {
  await root.page.goto("records?topic=encoded&from=oldest");
  await root.sees('{"a":27,"b":"foo"}', "avro", '{"c":{"a":150}}', '{"2":"testing"}', "Schema 3", "fffe");
  await root.follow("3");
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
  await root.sees("producer_byte_rate\t1048576");
  await root.follow("ACLs");
  await root.submit("Add ACL", { Principal: "User:bob", Operation: "Read", Pattern: "Prefixed", Name: "ord" });
  const bob = await Person.at("topics", { user: "bob" });
  assert.deepEqual(await bob.column(1), ["orders"]);
  await root.page.getByText("Remove", { exact: true }).press("Enter");
  await root.submit("Yes, remove");
  await bob.follow("Records");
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
  const table = await readFile(await person.download("Export as CSV"), "utf8");
  assert.equal(table.split(`,"'${shown.replace('"', '""')}`).length, 4, table);
  await person.follow("0");
  assert.equal(await readFile(await person.download("Download the value"), "utf8"), MARKUP);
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
