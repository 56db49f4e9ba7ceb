// The editor, the table and the explanation of the query page.

import assert from "node:assert/strict";
import { PAST, queryPath } from "./support/browser.js";
import { MARKUP } from "./support/data.js";
import { scenario } from "./support/scenario.js";
import { until } from "./support/servers.js";

scenario("typing a query with completion", async ({ page, open, sees, role, click, inspect, param }) => {
  await open("");
  await sees("No query yet");
  await page.keyboard.type("app_memo");
  await role("option", /^app_memory_bytes/).waitFor();
  await page.keyboard.press("Tab");
  await sees(/cheap Would read (about|at least) [1-9]\d* series/);
  assert.equal(param("g0.expr"), null);
  await page.keyboard.press("Enter");
  await sees("(1.5 MiB) 1572864");
  await sees(JSON.stringify(MARKUP));
  await page.getByText("Where this answer came from").click();
  await sees("Head (recent samples)");
  await inspect("query-table");

  await page.reload();
  await click("Add query");
  await page.keyboard.press("Control+ArrowUp");
  await page.keyboard.press("Enter");
  assert.equal(param("g1.expr"), "app_memory_bytes");
  await click("History");
  await sees("app_memory_bytes", role("dialog"));
});

scenario("the metric explorer builds a selector", async ({ open, click, enter, sees, inspect, param }) => {
  await open("query");
  await click("Metric explorer");
  await enter("Filter", "app mem");
  await sees(MARKUP);
  await inspect("metric-explorer");
  await click("Labels of app_memory_bytes");
  await click(`${MARKUP} (1)`);
  await click("Insert");
  await click("Execute");
  await sees("(2 KiB) 2048");
  assert.equal(param("g0.expr"), `app_memory_bytes{area=${JSON.stringify(MARKUP)}}`);
});

scenario(
  "an error has its place and a fix",
  async ({ page, open, sees, inspect }) => {
    await open(queryPath({ expr: `up{a=${JSON.stringify(MARKUP)}} +\nup{b="größe"} + rate(app_orders_total)` }));
    await sees("Add a range to the selector");
    assert.equal(await page.locator("mark").textContent(), "app_orders_total");
    await inspect("query-error");
  },
  { provokes: /status of 400/ },
);

scenario("explaining an empty result", async ({ page, open, click, sees, rows, inspect }) => {
  await open(
    queryPath({
      expr: "sum by (service) (rate(shop_requests_total[5m] offset 1m)) / (shop_requests_total * 2)",
      ...PAST,
    }),
  );
  await click("see which part of the expression has no series");
  await until(async () => (await rows("Matching").getByText("no match").count()) === 6);
  await until(async () => (await page.locator(".tree").getByText("3 series").count()) === 5);
  await inspect("query-explain");
  await click("shop_requests_total[5m] offset 1m");
  await sees("It reads data from 1m earlier.");
  await page.getByText("Which nodes are asked").click();
  await sees(/request to n\d/);
});

scenario("tables of all result types", async ({ page, open, enter, click, sees, rows }) => {
  await open(queryPath({ expr: "load_rows", ...PAST }));
  await sees("1–50 of 10,000");
  await click("Value");
  assert.match(await rows("Result").first().textContent(), /n="9999"/);
  await click("Next page");
  assert.match(await rows("Result").first().textContent(), /n="9949"/);
  await enter("Filter", 'n=~"77." n!=770');
  await until(async () => (await rows("Result").count()) === 9);
  await enter("Filter", "");
  for (const [expr, text] of [
    ["1/0", "+Inf"],
    [JSON.stringify(MARKUP), MARKUP],
    ['load_rows{n="7"}[5m]', `7 at ${PAST.end_input}`],
  ]) {
    await enter("Expression", expr);
    await sees(text, rows("Result"));
  }
  await enter("Expression", "last_over_time(app_wait_seconds[1h])");
  await click("Now");
  await page.getByText("count 10, sum 20").click();
  await sees("(0.5, +Inf]");
});

scenario("time zone, theme and keys", async ({ page, open, click, enter, role, param, inspect }) => {
  await open(queryPath({ expr: "time()", moment_input: "2026-03-29 00:30:00" }));
  await click(/^Settings/);
  await role("combobox", "Time zone").selectOption("Europe/Berlin");
  await inspect("settings");
  await role("combobox", "Theme").selectOption("Dark");
  await page.reload();
  await page.waitForSelector("html[data-mantine-color-scheme=dark]");
  assert.equal(await role("textbox", "Time").inputValue(), "2026-03-29 01:30:00");
  // Summer time begins between the two.
  await enter("Time", "2026-03-29 3:30");
  assert.equal(param("g0.end_input"), "2026-03-29 01:30:00");
  await page.keyboard.press("Tab");
  await page.keyboard.type("gt");
  await role("heading", "Targets").waitFor();
  await page.keyboard.type("?");
  await role("dialog", "Keyboard shortcuts").waitFor();
  await page.keyboard.press("Escape");
  await page.setViewportSize({ width: 360, height: 740 });
  await click("Menu");
  await click("Flags", "link");
  await role("heading", "Flags").waitFor();
});
