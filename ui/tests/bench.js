// Measures the size and the time of a first load, a table of 10,000 series, and zooming a graph of 1,000 series.
// Usage: KOIOS_BIN=… npm run bench -- [rounds]. Prints the median and the range of the rounds.

import { launch, newUser, PAST, queryPath } from "./support/browser.js";
import { startNode, writeData } from "./support/servers.js";

const ROUNDS = Number(process.argv[2] ?? 5);
const FRAMES = 180;

const node = await startNode("bench", writeData());
const browser = await launch();
const figures = {};
const record = (name, value) => (figures[name] ??= []).push(Math.round(value));

/** Runs in the page. Sends one input for each frame and returns the times between frames, milliseconds. */
async function frameTimes({ input, frames }) {
  const times = [];
  for (let frame = 0; frame <= frames; frame++) {
    times.push(await new Promise(requestAnimationFrame));
    const direction = frame % 90 < 60 ? 1 : -1;
    if (input === "scrolling") scrollBy(0, 12 * direction);
    else
      document
        .querySelector(".overlay")
        .dispatchEvent(new WheelEvent("wheel", { deltaY: -3 * direction, ctrlKey: true, clientX: 700, bubbles: true }));
  }
  return times.slice(1).map((time, i) => time - times[i]);
}

async function frames(page, name, input) {
  const times = await page.evaluate(frameTimes, { input, frames: FRAMES });
  record(`${name}: ${input}, frames/s`, (1000 * FRAMES) / times.reduce((a, b) => a + b));
  record(`${name}: ${input}, longest frame, ms`, Math.max(...times));
}

/** Records the longest time for which `action` kept the page from reacting. Chromium reports none under 50 ms. */
async function blocked(page, name, action) {
  await page.evaluate(() => (window.longest = 0));
  await action();
  await page.waitForTimeout(700);
  record(`${name}, longest task, ms`, await page.evaluate(() => window.longest));
}

for (let round = 0; round < ROUNDS; round++) {
  const { page, open, click, enter, sees } = await newUser(browser, node);
  await page.addInitScript(() => {
    new PerformanceObserver((tasks) =>
      tasks.getEntries().forEach((task) => (window.longest = Math.max(window.longest, task.duration))),
    ).observe({ type: "longtask" });
    addEventListener("focusin", () => (window.ready ??= performance.now()));
  });
  await open(queryPath(PAST));
  await page.waitForLoadState("networkidle");
  const entries = JSON.parse(await page.evaluate(() => JSON.stringify(performance.getEntries())));
  record("first load, kB", entries.reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0) / 1000);
  record("first contentful paint, ms", entries.find((entry) => entry.name === "first-contentful-paint").startTime);
  record("editor takes input, ms", await page.evaluate(() => window.ready));

  await blocked(page, "table of 10,000: showing", () => enter("Expression", "load_rows").then(() => sees("of 10,000")));
  await blocked(page, "table of 10,000: sorting", () => click("Value"));
  await frames(page, "table of 10,000", "scrolling");
  await blocked(page, "table of 10,000: filtering", () => enter("Filter", "77"));

  await open(queryPath({ tab: "graph", ...PAST }));
  await blocked(page, "graph of 1,000: showing", () => enter("Expression", "load_lines").then(() => sees("of 1,000")));
  await frames(page, "graph of 1,000", "zooming");
  await blocked(page, "graph of 1,000: new points after zooming", () =>
    page.waitForEvent("requestfinished", (request) => request.url().includes("query_range")),
  );
  await page.close();
}
await browser.close();

for (const [name, values] of Object.entries(figures)) {
  values.sort((a, b) => a - b);
  console.log(`${name.padEnd(62)} ${values[values.length >> 1]} (${values[0]} to ${values.at(-1)})`);
}
