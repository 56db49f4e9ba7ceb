// Trying an alert on the past, and unused metrics. The values on the pages are compared with those of the API.

import assert from "node:assert/strict";
import { END, MARKUP } from "./support/data.js";
import { scenario, servers } from "./support/scenario.js";
import { until } from "./support/servers.js";

const { first, second } = servers;
const column = (rows, title) => rows.locator(`td[data-title="${title}"]`).allTextContents();
const counts = (all, field) => all.map((one) => one[field].toLocaleString("en-US"));

scenario("trying an alert on the past", async ({ page, open, click, enter, sees, role, rows, param, inspect }) => {
  await open("rules?search=MemoryLow");
  await page.locator("summary", { hasText: "MemoryLow" }).last().click();
  await click("Try it on the past", "link");
  await sees("still firing");
  await sees("onerror");
  assert.equal(param("rule"), "MemoryLow");
  assert.equal(await role("combobox", "Rule").locator(":checked").textContent(), "MemoryLow");
  await inspect("backtest-rule");

  const query = "rate(shop_requests_total[2m]) > 90";
  await open(`backtest?${new URLSearchParams({ query, range: "2h", end: END, step: "30s" })}`);
  await enter("Other thresholds", "45, 130");
  await enter("Other “for”", "10m");
  const { variants } = await first.data("backtest", [
    ...Object.entries({ query, start: END - 7200, end: END, step: 30, "for[]": "10m" }),
    ...[45, 130].map((threshold) => ["threshold[]", threshold]),
  ]);
  assert(new Set(counts(variants, "firingCount")).size > 2);
  await until(async () => (await column(rows("Variants"), "Firings")).length === 6);
  assert.deepEqual(await column(rows("Variants"), "Firings"), counts(variants, "firingCount"));
  assert.deepEqual(await column(rows("Variants"), "Distinct alerts"), counts(variants, "alertCount"));
  await click("threshold 45, for 10m");
  const time = (at) =>
    at === null ? "before the range" : new Date(at * 1000).toISOString().slice(0, 19).replace("T", " ");
  await sees(variants[3].query);
  assert.deepEqual(
    await column(rows("Firings"), "Fired"),
    variants[3].firings.map(({ firedAt }) => time(firedAt)),
  );
  await inspect("backtest");
  await click("Graph", "link");
  assert.equal(param("g0.expr"), variants[3].query);
});

scenario("finding unused metrics", async ({ page, open, click, sees, role, rows, inspect }) => {
  const selector = `{kind=${JSON.stringify(MARKUP)}}`;
  await second.data("query", { query: selector });
  const report = (more) => first.data("cluster/unused-metrics", more);
  const has = (list, name) => list.metrics.some((metric) => metric.name === name);
  const { unused, selectors } = await until(async () => {
    const data = await report();
    return has(data.unused, "app_unread") && has(data.matched, "app_spare") && data;
  });
  await open("unused-metrics");
  await sees("uses are known only for the last");
  assert.deepEqual(
    await column(rows("Unused metrics"), "Metric"),
    unused.metrics.map(({ name }) => name),
  );
  assert.deepEqual(await column(rows("Unused metrics"), "Series"), counts(unused.metrics, "series"));
  assert.deepEqual(await column(rows("Selectors"), "Metrics"), counts(selectors, "metrics"));
  await inspect("unused-metrics");
  await click(/^Ignore {kind=/, "checkbox");
  await sees("app_spare", role("table", "Unused metrics"));
  const { relabelConfigs } = await report({ "ignore_selector[]": selector });
  assert.match(relabelConfigs, /app_spare.*app_unread/);
  await click("Copy");
  assert.equal(await page.evaluate(() => navigator.clipboard.readText()), relabelConfigs);
});

scenario("previewing a retention", async ({ open, click, sees, role, inspect }) => {
  await second.data("query", { query: "count_over_time(shop_requests_total[1y])" });
  await open("unused-metrics");
  await role("textbox", "Planned retention").fill("- {selector: shop_requests_total, retention: 3d}");
  await click("Preview");
  await sees("shop_requests_total", role("table", "Readers"));
  await inspect("retention-preview");
});
