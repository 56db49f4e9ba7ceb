// What must not mislead: old results, nodes that differ, and nodes that hang or are dead. The last scenarios end their nodes.

import assert from "node:assert/strict";
import { once } from "node:events";
import fs from "node:fs";
import http from "node:http";
import { after } from "node:test";
import { PAST, queryPath } from "./support/browser.js";
import { END } from "./support/data.js";
import { scenario, servers } from "./support/scenario.js";
import { startNode, until, write } from "./support/servers.js";

const { addresses } = servers;

async function downloaded(page, start) {
  const [download] = await Promise.all([page.waitForEvent("download"), start()]);
  return fs.readFileSync(await download.path(), "utf8");
}

scenario(
  "an old result goes or is marked",
  async ({ page, open, enter, sees, rows }) => {
    await open(queryPath({ expr: "vector(41)" }));
    await sees("41", rows("Result"));
    await enter("Expression", "rate(up)");
    await sees("The query is not valid");
    assert.equal(await rows("Result").count(), 0);
    await enter("Expression", "vector(42)");
    await sees("42", rows("Result"));
    await page.route(/api\/v1\/query\?/, () => {});
    await enter("Expression", "vector(43)");
    await sees("It belongs to the previous request.");
  },
  { provokes: /status of 400/ },
);

scenario("a day that does not exist, and the periods in CSV", async ({ page, open, click, enter, sees, param }) => {
  await open(queryPath({ expr: 'shop_requests_total{service="cart"}', compare: "1w", ...PAST }));
  await sees("1w earlier");
  await click("More");
  const csv = await downloaded(page, () => click("Download CSV", "menuitem"));
  assert.deepEqual(
    csv
      .trim()
      .split("\n")
      .map((line) => line.split(",").at(-1)),
    ["period", "selected", "1w earlier"],
  );
  await enter("Time", "2026-02-30 12:00");
  await sees("Write it like");
  assert.equal(param("g0.end_input"), PAST.end_input);
});

scenario("series that have ended count, and have their costs", async ({ page, open, click, sees, rows, inspect }) => {
  await open(`cardinality?end=${END + 1800}&range=1h`);
  await sees("10,000", rows("Metric").filter({ hasText: "load_rows" }));
  await click("Costs by metric", "heading");
  await sees("10,000", rows("Costs").filter({ hasText: "load_rows" }));
  await sees("3 (+0%)", rows("Costs").filter({ hasText: "shop_requests_total" }));
  await inspect("costs");
  assert.match(await downloaded(page, () => click("Download CSV")), /^value,series,.*\nload_rows,10000,10000,0,/);
  await click("Only live series");
  await until(async () => (await rows("Metric").count()) && !(await rows("Metric").getByText("load_rows").count()));
});

scenario("counting a metric is no use of it", async ({ open, click, sees, role, rows }) => {
  await open("cardinality?match=app_unread");
  await click("app_unread");
  await sees("part", rows("Label"));
  await open("unused-metrics");
  await sees("app_unread", role("table", "Unused metrics"));
});

const nodes = {};
let proxy, started;
after(() => {
  Object.values(nodes).forEach((node) => node.child.kill("SIGKILL"));
  proxy?.close().closeAllConnections();
});

const RULES = `groups: [{name: g, interval: 1s, rules: [
  {alert: Twin, expr: vector(1) > 5, labels: {level: low}},
  {alert: Twin, expr: vector(2) > 5, labels: {level: high}}]}]`;
const config = (name, password, retention) => `
rule_files: [${name}-rules/rules.yml]
scrape_configs:
  - {job_name: app, scrape_interval: 1s, basic_auth: {username: u, password: ${password}}, static_configs: [{targets: ["${addresses.app}"]}]}
koios: {cluster: {gossip_interval: 200ms}, storage: {retention: ${retention}}}`;

const allReady = () =>
  until(async () => (await nodes.x.data("cluster")).nodes.filter((node) => node.state === "ready").length === 3);

async function startCluster() {
  for (const name of ["x", "y", "z"]) {
    write(`${name}.yml`, config(name, "do-not-show", "20d"));
    write(`${name}-rules/rules.yml`, RULES);
    const flags = [`--config.file=${name}.yml`, "--web.enable-lifecycle", "--cluster.name=trust"];
    nodes[name] = await startNode(name, nodes.x ? [...flags, `--join=${nodes.x.gossip}`] : flags, "/koios");
  }
  await allReady();
  return nodes.x;
}

const cluster = () => (started ??= startCluster());
const onThree = (name, steps, provokes) => scenario(`three nodes: ${name}`, steps, { node: cluster, provokes });
const reload = (name) => fetch(`${nodes[name].url}/-/reload`, { method: "POST" });

async function visitAllPages(page, check) {
  const links = await page.locator("nav a").filter({ hasNotText: "Consoles" }).all();
  assert(links.length >= 19);
  for (const link of links) {
    await link.click();
    await page.getByRole("heading", { level: 1, name: await link.innerText() }).waitFor();
    await check(await link.getAttribute("href"));
    assert.doesNotMatch(await page.locator("body").innerText(), /healthy|This page cannot be shown/);
  }
}

scenario(
  "three nodes: URLs behind a proxy that rewrites the prefix",
  async ({ page, open, click, sees }) => {
    await open("cluster?node=y");
    await sees(`--url=${nodes.y.url}`);
    await open(queryPath({ expr: "vector(1)" }));
    await sees("1 series");
    await click("More");
    await click("Copy as curl", "menuitem");
    const [, url] = /^curl '(.*?)'/.exec(await page.evaluate(() => navigator.clipboard.readText()));
    assert(url.includes("/public/metrics/") && (await fetch(`${url}?query=1`)).ok, url);
  },
  {
    async node() {
      const { url } = await cluster();
      proxy = http.createServer((request, response) => {
        const to = request.url.replace("/public/metrics", url);
        const answer = (from) => from.pipe(response.writeHead(from.statusCode, from.headers));
        request.pipe(http.request(to, { method: request.method, headers: request.headers }, answer));
      });
      await once(proxy.listen(0, "127.0.0.1"), "listening");
      return { url: `http://127.0.0.1:${proxy.address().port}/public/metrics` };
    },
  },
);

onThree("a backtest keeps its rule and runs the new expression", async ({ open, enter, sees, role, rows }) => {
  await open("backtest?range=1m");
  await role("combobox", "Rule").selectOption("Twin: vector(2) > 5");
  await sees("It would not have fired");
  await role("textbox", "Expression").fill("vector(2) > 1");
  await enter("Other “for”", "5s");
  await sees("high", rows("Firings"));
  assert.equal(await role("combobox", "Rule").locator(":checked").textContent(), "Twin: vector(2) > 5");
});

onThree("a backtest can be stopped", async ({ open, rows }) => {
  await open("queries");
  const query = "max_over_time(quantile_over_time(0.5, sin(vector(time()))[1d:1s])[7d:1s]) > 0";
  const answer = nodes.y.get("backtest", { query });
  await rows("Running queries")
    .filter({ hasText: "backtest" })
    .filter({ hasNotText: "range" })
    .getByRole("button")
    .click();
  assert.equal((await (await answer).json()).errorType, "canceled");
});

onThree("what differs, a reload, and its failure", async ({ page, open, sees, rows, inspect }) => {
  await open("config");
  await sees("retention: 20d");
  write("x.yml", config("x", "do-not-show-either", "22d"));
  write("x-rules/rules.yml", RULES.replace("interval: 1s", "interval: 2s"));
  assert((await reload("x")).ok);
  await sees("retention: 22d");
  await sees("y, z: secret 2", rows("Differences").filter({ hasText: "secrets of job app" }));
  await sees('x: {"time":"22d"}', rows("Differences"));
  await sees("rule file rules.yml", rows("Differences"));
  assert.doesNotMatch(await page.content(), /do-not-show/);
  write("x.yml", "scrape_configs: 1");
  await reload("x");
  await sees("x could not reload");
  await inspect("config-differences");
});

onThree(
  "a node that hangs, and a login that has ended",
  async ({ page, open, sees, role }) => {
    await open("query");
    await sees("node x", role("banner"));
    nodes.x.child.kill("SIGSTOP");
    try {
      await visitAllPages(page, () => sees("no answer", role("banner")));
    } finally {
      nodes.x.child.kill("SIGCONT");
    }
    await page.route(/api\/v1\//, (route) => route.fulfill({ status: 401, body: "" }));
    await open("targets");
    await sees("log in again", role("banner"));
    await sees("Your login has ended");
  },
  /net::ERR_|status of (401|503)/,
);

onThree(
  "a dead node beside another problem, then two",
  async ({ page, open, sees, role }) => {
    await allReady();
    nodes.z.child.kill("SIGKILL");
    await open("cluster");
    await sees(/z is dead/, page.locator(".lead"));
    await sees(/What to do.*: start (it|z) again/, role("region", "Health"));
    await sees("x could not reload", role("region", "Health"));
    await open("queries");
    await sees("the queries of node z are not known: it is dead");

    nodes.y.child.kill("SIGKILL");
    await until(async () => (await nodes.x.data("cluster")).health.level === "broken");
    await open(queryPath({ expr: "sum(rate(app_memory_bytes[1m]))", tab: "explain", partial_response: "1" }));
    await sees(/may be missing/, page.locator(".tree"));
    await page.getByText("Which nodes are asked").click();
    await sees(/plan:/);
    assert.doesNotMatch(await page.locator("main").innerText(), /about \d+ series/);
    await visitAllPages(page, async () => {
      await sees("broken", role("banner"));
      await page.waitForFunction(() => !document.querySelector(".progress"));
    });
  },
  /status of 503/,
);
