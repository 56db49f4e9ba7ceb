// No page has elements that overlap or are clipped, and no style sheet changes the classes of another.

import assert from "node:assert/strict";
import fs from "node:fs";
import { test } from "node:test";
import { PAST, queryPath } from "./support/browser.js";
import { END } from "./support/data.js";
import { checkLayout, layoutFaults } from "./support/layout.js";
import { scenario, servers } from "./support/scenario.js";

/** What the links of the navigation do not show. */
const WITH_INPUT = [
  queryPath({ expr: "up" }),
  queryPath({ ...PAST, expr: "rate(shop_requests_total[5m])", tab: "graph" }),
  `backtest?${new URLSearchParams({ query: "rate(shop_requests_total[2m]) > 90", range: "2h", end: END })}`,
  "series?match=up",
  "cluster?node=n1",
];

scenario("layout of every page", async ({ page, open, role }) => {
  await open("status");
  await role("link", "Flags").waitFor();
  const links = await page.locator("nav a").evaluateAll((all) => all.map((link) => link.getAttribute("href")));
  assert(links.includes("blocks"));
  for (const path of [...links.filter((link) => !link.startsWith("consoles")), ...WITH_INPUT]) {
    await open(path);
    await page.waitForFunction(() => document.querySelector("main[data-page]") && !document.querySelector(".progress"));
    await checkLayout(page);
  }
});

scenario("a short block at the end of the timeline is visible", async ({ page, open }) => {
  const { blocks } = await servers.first.data("blocks");
  await open(`blocks?max-time=${Math.max(...blocks.map((block) => block.minTime)) + 1}`);
  await page.locator(".block").first().waitFor();
  const room = await page
    .locator(".block")
    .evaluateAll((all) => all.map((one) => one.parentElement.clientWidth - one.offsetLeft));
  assert(Math.min(...room) >= 3, `${room}`);
});

scenario("layout faults are found", async ({ page, open }) => {
  await open("blocks");
  for (const [style, fault] of [
    ["height: 20px", /sticks out of div.timeline/],
    ["height: 20px; overflow: hidden", /is clipped by div.timeline/],
    ["margin-top: -30px", /div.timeline .* overlaps/],
  ]) {
    await page
      .locator(".timeline")
      .first()
      .evaluate((one, text) => (one.style.cssText = text), style);
    assert.match((await page.evaluate(layoutFaults)).join("\n"), fault);
  }
});

test("a class without a scope belongs to one style sheet", () => {
  const owners = {};
  for (const sheet of fs.readdirSync("src/styles")) {
    for (const [name] of fs.readFileSync(`src/styles/${sheet}`, "utf8").matchAll(/^\.[\w-]+(?=,| \{)/gm))
      assert.equal((owners[name] ??= sheet), sheet, `${name} is in ${owners[name]} and in ${sheet}`);
  }
  assert.equal(owners[".card"], "components.css");
});
