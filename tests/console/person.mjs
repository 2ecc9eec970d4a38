// Starts Chromium, and drives the console behind a proxy with a path prefix. JavaScript is off unless a test needs it.
import assert from "node:assert/strict";
import { execSync } from "node:child_process";
import { createRequire } from "node:module";
import { after } from "node:test";

import { proxy } from "./servers.mjs";

const { CHROMIUM, CONSOLE, MODULES } = process.env;
export const load = createRequire(`${MODULES}/`);
export const baseURL = await proxy(CONSOLE);
const executablePath = CHROMIUM ?? execSync("command -v chromium").toString().trim();
const browser = await load("playwright-core").chromium.launch({ executablePath });
after(() => browser.close());

/** A user with one browser tab. Buttons and links are operated with the keyboard. */
export class Person {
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

  /** @param {"offset" | "key" | "value"} part @returns {Promise<string[]>} that part of each listed record */
  records(part) {
    return this.page.locator(`#records summary .${part}`).allTextContents();
  }

  /** @param {number} index of a listed record @returns the record, opened in place */
  async expand(index) {
    const record = this.page.locator("#records details").nth(index);
    await record.locator("summary").press("Enter");
    return record;
  }

  /** @param {...string} texts */
  async sees(...texts) {
    const shown = await this.page.locator("main").innerText();
    for (const text of texts) assert.ok(shown.includes(text), `${this.page.url()} lacks ${text}:\n${shown}`);
  }
}
