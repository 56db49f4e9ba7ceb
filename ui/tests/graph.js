// The graph: its points, zooming, links, comparison, heat maps, exemplars.

import assert from "node:assert/strict";
import fs from "node:fs";
import { PAST, queryPath } from "./support/browser.js";
import { END, MARKUP, WEEK } from "./support/data.js";
import { scenario, servers } from "./support/scenario.js";
import { until } from "./support/servers.js";

const RATE = "sum by (service) (rate(shop_requests_total[5m]))";
const graph = (expr, more) => queryPath({ expr, tab: "graph", ...PAST, ...more });

/** Reads time and value of all points with the arrow keys, as a screen reader would; one list for each series. */
function readPoints(chart, rows, steps) {
  return chart.evaluate(
    async (element, { rows, steps }) => {
      const press = async (key) => element.dispatchEvent(new KeyboardEvent("keydown", { key, bubbles: true }));
      const found = Array.from({ length: rows }, () => []);
      for (let step = 0; step < steps; step++) {
        await press("ArrowLeft");
        for (const points of found) {
          const [time, text] = [...element.querySelector(".tooltip").children].map((part) => part.textContent);
          if (!text.startsWith("no value"))
            points.unshift([Date.parse(`${time}Z`) / 1000, parseFloat(text.split("(").pop())]);
          await press("ArrowUp");
        }
      }
      return found;
    },
    { rows, steps },
  );
}

/** The share of the canvas that has a color other than gray. */
const painted = (page) =>
  page.locator("canvas").evaluate((canvas) => {
    const pixels = new Uint32Array(canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height).data.buffer);
    return (
      pixels.filter((pixel) => pixel >>> 24 > 128 && Math.abs((pixel & 255) - ((pixel >> 16) & 255)) > 50).length /
      pixels.length
    );
  });

scenario("the graph has the points of Prometheus", async ({ page, open, role }) => {
  // No step falls on a sample, because Prometheus 2 and 3 differ in whether a range includes its start.
  const [end, step] = [END - 7, 90];
  for (const query of [
    RATE,
    'load_lines{n=~"[12]"} > 200',
    "histogram_quantile(0.9, rate(shop_latency_seconds_bucket[5m]))",
  ]) {
    const theirs = async (shift) =>
      (
        await servers.prometheus.data("query_range", { query, start: end - shift - 3600, end: end - shift, step })
      ).result.map(({ values }) => values.map(([time, value]) => [time + shift, +value]));
    const want = [...(await theirs(0)), ...(await theirs(WEEK))];
    await open(graph(query, { end_input: end, res_step: step, compare: "1w" }));
    await until(async () => (await painted(page)) > 0.001);
    const found = await readPoints(role("application", new RegExp(`^Graph of ${want.length} series`)), want.length, 41);
    const rounded = (series) => series.map((points) => points.map(([time, value]) => [time, value.toPrecision(10)]));
    assert.deepEqual(rounded(found), rounded(want));
  }
});

scenario("zooming, comparing and sharing", async ({ page, open, click, role, rows, param, inspect }) => {
  await open(graph(RATE));
  await click("Compare with last week");
  await until(async () => (await rows("Legend").count()) === 6);
  await inspect("query-graph");
  const { x, y, width } = await page.locator(".overlay").boundingBox();
  await page.mouse.move(x + width / 4, y + 100);
  await page.mouse.down();
  await page.mouse.move(x + width / 2, y + 100, { steps: 3 });
  await page.mouse.up();
  await until(() => /^(14m5\ds|15m(\ds)?)$/.test(param("g0.range_input")));
  assert(Math.abs(Date.parse(`${param("g0.end_input")}Z`) / 1000 - (END - 1800)) < 10);
  await page.goBack();
  await role("application").press("+");
  await until(() => param("g0.range_input") === "30m");

  await role("combobox", "Display").selectOption("Stacked");
  await click('{service="cart"}');
  await click("Options");
  await role("combobox", "Unit").selectOption("bits/s");
  await inspect("query-options");
  const legend = await rows("Legend").allTextContents();
  await click("Copy link");
  await role("button", "Copied").waitFor();
  await page.goto(await page.evaluate(() => navigator.clipboard.readText()));
  await role("application", /^Graph of 2 series/).waitFor();
  assert.deepEqual(await rows("Legend").allTextContents(), legend);
  assert.equal(await role("combobox", "Display").inputValue(), "stacked");

  await click("More");
  const [download] = await Promise.all([page.waitForEvent("download"), click("Download CSV", "menuitem")]);
  assert.match(
    fs.readFileSync(await download.path(), "utf8"),
    /^series,time,value,period\n"{service=""cart""}",\S+Z,[\d.]+,selected\n/,
  );
  await page.getByText("Where this answer came from").click();
  await role("table", "Sources").waitFor();
});

scenario("links of Prometheus 2 and Thanos", async ({ open, role, sees }) => {
  await open(
    `${graph(RATE, { tab: 0, stacked: 1, range_input: "15m", step_input: 60, deduplicate: 0, store_matches: "[]" }).replace("query", "graph")}&g1.expr=6*7&g1.tab=1`,
  );
  await role("application", /^Graph of 3 series/).waitFor();
  await sees("42", role("table", "Result"));
  const values = [role("combobox", "Display"), role("textbox", "Range"), role("textbox", "Step")].map((field) =>
    field.inputValue(),
  );
  assert.deepEqual(await Promise.all(values), ["stacked", "15m", "1m"]);
  await open(
    graph("vector(1e308)", {
      range_input: "x",
      end_input: "9999-99-99",
      res_step: -1,
      unit: MARKUP,
      store_matches: "{",
    }),
  );
  await role("application", /^Graph of 1 series/).waitFor();
});

scenario("a graph of 1,000 series", async ({ page, open, role, enter }) => {
  await open(graph("load_lines"));
  await role("application", /^Graph of 1,000 series/).waitFor();
  await until(async () => (await painted(page)) > 0.3);
  await enter("Filter", "n=7");
  await until(async () => (await painted(page)) < 0.05);
});

scenario("heat maps and exemplars", async ({ page, open, click, role, sees, inspect }) => {
  await open(graph("rate(shop_latency_seconds_bucket[5m])", { display_mode: "heatmap" }));
  await until(async () => (await painted(page)) > 0.2);
  await inspect("query-heatmap");
  const buckets = await readPoints(role("application"), 9, 1);
  assert.equal(Math.round(buckets.reduce((sum, [[, rate]]) => sum + rate, 0)), 50);
  await open(graph("last_over_time(app_wait_seconds[1h])", { end_input: "", range_input: "1m" }));
  await page.waitForSelector(".overlay");
  assert.deepEqual(
    (await readPoints(role("application", /^Heat map/), 2, 1)).map(([[, count]]) => count),
    [3, 7],
  );

  await open(graph("app_orders_total", { end_input: "", range_input: "1m" }));
  await click("Exemplars");
  await page.locator(".marker").last().click();
  await sees(JSON.stringify(MARKUP), role("dialog", "Exemplar"));
  await click("Close");
  await inspect("query-exemplars");
});

scenario("the axis fits the series that is shown", async ({ page, open }) => {
  await page.addInitScript(() => {
    const { prototype } = CanvasRenderingContext2D;
    const { fillText, clearRect } = prototype;
    prototype.fillText = function (text, ...more) {
      window.drawn?.push(text);
      fillText.call(this, text, ...more);
    };
    prototype.clearRect = function (...all) {
      if (this.canvas.isConnected) window.drawn = [];
      clearRect.apply(this, all);
    };
  });
  const top = () => page.evaluate(() => Math.max(...(window.drawn ?? []).map(Number).filter(Number.isFinite)));
  const named = (value, size) => `label_replace(vector(${value}), "size", "${size}", "", "")`;
  await open(graph(`${named(800, "large")} or ${named("time() % 600 / 100", "small")}`));
  await until(async () => (await top()) === 800);
  await page.locator("main table button", { hasText: "small" }).first().click();
  await until(async () => (await top()) > 4 && (await top()) < 7);
});
