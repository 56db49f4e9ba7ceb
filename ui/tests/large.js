// The pages of a node with many jobs and rules: what is folded, what comes first, and how much fits on a screen.

import assert from "node:assert/strict";
import { test } from "node:test";
import { DESKTOP, queryPath } from "./support/browser.js";
import { MARKUP } from "./support/data.js";
import { checkLayout } from "./support/layout.js";
import { scenario, servers } from "./support/scenario.js";
import { startNode, until, write } from "./support/servers.js";

const times = (count, make) => Array.from({ length: count }, (_, i) => make(i));
const alerts = (exprs) => Object.entries(exprs).map(([alert, expr]) => ({ alert, expr }));

const UNMATCHED = {
  WrongLabel: `up{job=${JSON.stringify(MARKUP)}} == 0`,
  WrongDivisor: "up / on(job) sum by (job) (rate(typo[5m])) > 1",
  NeitherSide: "typo or (other_typo unless up)",
};
/** Quiet, and not for want of series in the last hour. */
const MATCHED = {
  RightLabel: 'up{job="job-3"} > 1',
  OneSide: "typo or up > 1",
  Exception: "up > 1 unless typo",
  Absence: "absent(typo) > 1",
  Yesterday: "typo offset 1d",
  LongRange: "rate(typo[1d])",
  LongSubquery: "max_over_time(typo[1d:1h])",
};

/** 30 jobs of 20 targets, of which the last job is down, and 30 firing rules before those with problems. */
async function start() {
  const job = (i) => ({
    job_name: `job-${i}`,
    metrics_path: i === 29 ? "/missing" : "/metrics",
    static_configs: times(20, (n) => ({ targets: [servers.addresses.app], labels: { n: `${n}` } })),
  });
  const firing = (i) => ({ alert: `Firing${i}`, expr: "vector(1)", annotations: { summary: MARKUP } });
  const groups = [
    { name: "firing", rules: times(30, firing) },
    { name: "recorded", rules: times(20, (i) => ({ record: `one:${i}`, expr: "vector(1)" })) },
    { name: "last", rules: alerts({ ...MATCHED, ...UNMATCHED, Broken: "up / on() up" }) },
  ];
  const global = { scrape_interval: "10s", evaluation_interval: "2s" };
  write("large-rules.yml", JSON.stringify({ groups }));
  write("large.yml", JSON.stringify({ global, rule_files: ["large-rules.yml"], scrape_configs: times(30, job) }));
  const node = await startNode("large", ["--config.file=large.yml"]);
  await until(async () => (await node.data("query", { query: "count(up)" })).result[0].value[1] === "600");
  await until(async () => (await node.data("targets")).activeTargets.every((t) => t.health !== "unknown"));
  return evaluated(node);
}

async function evaluated(node) {
  await until(async () => {
    const rules = (await node.data("rules")).groups.flatMap((group) => group.rules);
    return rules.length && rules.every((rule) => rule.health === (rule.name === "Broken" ? "err" : "ok"));
  });
  return node;
}

let started, ruler;
const node = () => (started ??= start());

const onScreen = (all) =>
  all.evaluateAll((found) => found.filter((one) => one.getBoundingClientRect().bottom <= innerHeight).length);
const hasCount = (all, count) => until(async () => (await all.count()) === count);
const large = (name, steps) => scenario(`large: ${name}`, steps, { node });

large("jobs fold", async ({ page, open, click, enter, sees, role, rows, inspect }) => {
  const [jobs, tables] = [page.locator("main h2"), page.locator("main table")];
  await open("targets");
  await sees("has nothing at /missing");
  assert.equal(await jobs.first().textContent(), "job-29");
  assert.equal(await tables.count(), 0);
  assert((await onScreen(jobs)) >= 15);
  await inspect("large-targets");
  await checkLayout(page);
  await page.setViewportSize(DESKTOP);
  await enter("Filter", 'n="7" job=~"job-[12]"');
  await hasCount(tables, 2);
  await enter("Filter", "");
  await role("combobox", "Job").selectOption("job-3");
  await hasCount(jobs, 1);
  await hasCount(rows("Targets"), 20);
  assert((await onScreen(rows("Targets"))) >= 12);
  await role("combobox", "Job").selectOption("All jobs");
  await hasCount(jobs, 30);
  await hasCount(tables, 0);
  await click("job-3", "heading");
  await hasCount(tables, 1);
  await click("Collapse all");
  await hasCount(tables, 0);
  await click("Expand all");
  await hasCount(tables, 30);
});

large("alerts fold", async ({ page, open, click, sees, inspect }) => {
  const [rules, tables] = [page.locator("main h2"), page.locator("main table")];
  await open("alerts");
  await sees("3 rules match no series");
  await sees(MARKUP);
  assert.equal(await rules.first().textContent(), "Broken");
  assert((await onScreen(rules)) >= 15);
  await page.getByText("3 rules match no series").click();
  await click("WrongDivisor", "heading");
  await sees(/^typo$/, page.locator(".notice"));
  await inspect("large-alerts");
  await checkLayout(page);
  await click("Expand all");
  await hasCount(tables, 30);
  await hasCount(rules, 41);
  await click("Collapse all");
  await hasCount(rules, 31);
  await hasCount(tables, 0);
});

large("rules that fail or match no series come first", async ({ page, open, click, sees, inspect }) => {
  await open("rules");
  await sees("3 rules match no series");
  const texts = (selector) => page.locator(`main summary ${selector}`).allTextContents();
  assert.deepEqual(await texts("h2"), ["1 failing rule", "3 rules match no series", "firing", "last", "recorded"]);
  assert.deepEqual(await texts("code"), ["Broken", ...Object.keys(UNMATCHED)]);
  await inspect("large-rules");
  await checkLayout(page);
  await click("Failing 1");
  await hasCount(page.locator("main h2"), 1);
  await sees("found duplicate series");

  await open("rules?search=RightLabel");
  await sees(/^ *ok$/);
  await open("rules?search=LongRange");
  await page.waitForLoadState("networkidle");
  await sees("not checked");

  await page.route(/label\/__name__\/values/, (route) =>
    route.fulfill({ json: { status: "success", data: [], warnings: ["a node is down"] } }),
  );
  await open("rules");
  await sees("Could not check which rules match no series: a node is down");
  assert.equal(await page.getByText("no series", { exact: true }).count(), 0);
});

scenario(
  "large: rules that read another server are not checked for series",
  async ({ page, open, sees }) => {
    await open("rules?search=RightLabel");
    await sees("not checked");
    await page.waitForLoadState("networkidle");
    assert.doesNotMatch(await page.locator("main").innerText(), /no series/);
  },
  {
    async node() {
      write("ruler.yml", "{global: {evaluation_interval: 2s}, rule_files: [large-rules.yml]}");
      const flags = ["--config.file=ruler.yml", `--query=${(await node()).url}`];
      return evaluated((ruler = await startNode("ruler", flags)));
    },
  },
);

large("the error of a rule stays out of the headline", async ({ page, open, sees, inspect }) => {
  await open("cluster");
  await sees(/fails in rule Broken$/, page.locator(".lead"));
  await sees(/^found duplicate series/, page.locator(".verdict"));
  await inspect("large-cluster");
});

large("the count of series stands above the result", async ({ open, role, sees }) => {
  await open(queryPath({ expr: "up" }));
  const count = role("status", "Size of the result");
  await sees("600 series", count);
  assert.equal(await onScreen(count), 1);
});

// They would slow the later tests.
test("large: end the nodes", async () => [await started, ruler].forEach((one) => one?.child.kill("SIGKILL")));
