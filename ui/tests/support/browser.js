// Chromium, and the checks that hold for every page.

import assert from "node:assert/strict";
import fs from "node:fs";
import path from "node:path";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { END } from "./data.js";
import { OUTPUT, PATIENCE_MS } from "./servers.js";

export const DESKTOP = { width: 1360, height: 860 };
const PHONE = { width: 360, height: 740 };

export function launch() {
  const executablePath =
    process.env.CHROMIUM ??
    process.env.PATH.split(path.delimiter)
      .map((dir) => path.join(dir, "chromium"))
      .find(fs.existsSync);
  assert(executablePath, "chromium is not on the PATH. Install it, or name it in CHROMIUM.");
  return chromium.launch({
    executablePath,
    args: ["--disable-gpu", "--disable-quic", "--disable-background-networking", "--disable-component-update"],
  });
}

/** The address of a query page with one panel. `PAST` selects the time of the blocks. */
export const queryPath = (fields) =>
  `query?${new URLSearchParams(Object.entries(fields).map(([name, value]) => [`g0.${name}`, value]))}`;
export const PAST = { end_input: new Date(END * 1000).toISOString().slice(0, 19).replace("T", " ") };

/** Takes screenshots in both themes and on a phone, and checks accessibility, width, and that text stayed text. */
async function inspect(page, name) {
  await page.waitForFunction(() => !document.querySelector(".progress"));
  assert.equal(await page.locator(".injected").count(), 0, "text became markup");
  if (!(await page.evaluate(() => "axe" in window))) await page.evaluate(axe.source);
  for (const [suffix, size, colorScheme] of [
    ["phone-dark", PHONE, "dark"],
    ["light", DESKTOP, "light"],
  ]) {
    await page.setViewportSize(size);
    await page.emulateMedia({ colorScheme });
    await page.waitForSelector(`html[data-mantine-color-scheme=${colorScheme}]`);
    await page.screenshot({ path: `${OUTPUT}/${name}-${suffix}.png`, animations: "disabled" });
    const { violations } = await page.evaluate(() => window.axe.run({ resultTypes: ["violations"], preload: false }));
    assert.deepEqual(
      violations.map(({ id, nodes }) => `${name} ${id}: ${nodes[0].html} ${nodes[0].failureSummary}`),
      [],
    );
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), size.width, `${name} is too wide`);
  }
}

/** A new browser profile. `problems` collects errors of the console, dialogs, and requests outside the node's prefix. */
export async function newUser(browser, node, options = {}) {
  const page = await browser.newPage({
    viewport: DESKTOP,
    timezoneId: "UTC",
    reducedMotion: "reduce",
    permissions: ["clipboard-read", "clipboard-write"],
    ...options,
  });
  page.setDefaultTimeout(PATIENCE_MS);
  const problems = [];
  page.on(
    "console",
    (message) => message.type() === "error" && problems.push(`${message.text()} ${message.location().url}`),
  );
  page.on("pageerror", (error) => problems.push(error.stack));
  page.on("dialog", (dialog) => problems.push(dialog.message()) && dialog.dismiss());
  page.on("request", (request) => request.url().startsWith(`${node.url}/`) || problems.push(request.url()));
  const role = (kind, name) => page.getByRole(kind, { name, exact: true }).first();
  return {
    page,
    problems,
    role,
    open: (to) => page.goto(`${node.url}/${to}`),
    click: (name, kind = "button") => role(kind, name).click(),
    sees: (text, within = page) => within.getByText(text).filter({ visible: true }).first().waitFor(),
    rows: (table) => role("table", table).locator("> tbody > tr"),
    param: (name) => new URL(page.url()).searchParams.get(name),
    inspect: (name) => inspect(page, name),
    async enter(label, text) {
      await page.getByLabel(label, { exact: true }).first().fill(text);
      await page.keyboard.press("Enter");
    },
  };
}
