// All pages but the query page.

import assert from "node:assert/strict";
import { END, MARKUP, WEEK } from "./support/data.js";
import { scenario, servers } from "./support/scenario.js";
import { until } from "./support/servers.js";

const { first, second, single, archive, alertmanager, addresses } = servers;
const fromAlertmanager = async (path) => (await fetch(`${alertmanager.url}/api/v2/${path}`)).json();

scenario("why a target is down or dropped", async ({ open, click, enter, sees, role, rows, inspect }) => {
  await open("targets");
  for (const text of [
    MARKUP,
    `Nothing listens on ${addresses.closed}: start the exporter`,
    "has nothing at /missing: set metrics_path",
    "wants valid credentials",
    "did not answer within 2s",
    "/page is a web page",
    "Line 1 of the answer",
    "n1, n2",
  ])
    await sees(text);
  await inspect("targets");
  await click(/^Up/);
  await click("Discovery", "link");
  await role("heading", "Service discovery").waitFor();
  await enter("Filter", "");
  await role("combobox", "Job").selectOption("All jobs");
  await role("heading", MARKUP).waitFor();
  await inspect("service-discovery");
  await click("Dropped 1");
  await click("Show steps");
  await sees("drops the target");
  assert.deepEqual(await rows("Relabel steps").locator("td:last-child").allTextContents(), [
    '+ stage="test"',
    "drops the target",
    "not reached",
  ]);
  await inspect("relabel-steps");
});

scenario("silencing an alert", async ({ open, click, enter, sees, role, inspect }) => {
  await open("alerts");
  await sees(`Only 2048 bytes in ${MARKUP}`);
  assert.equal(await role("link", /javascript/).count(), 0);
  await inspect("alerts");
  await click("Silence");
  await click(/^instance/, "checkbox");
  await role("textbox", "Your name").fill("Kim");
  await inspect("silence");
  await enter("Reason", MARKUP);
  await sees("The alert is silenced");
  const [silence] = await fromAlertmanager("silences");
  assert.deepEqual(
    [silence.comment, silence.matchers.map(({ name }) => name)],
    [MARKUP, ["alertname", "area", "job", "severity", "stage"]],
  );
  const alert = await until(async () =>
    (await fromAlertmanager("alerts")).find(({ status }) => status.silencedBy.includes(silence.id)),
  );
  await open("alerts?search=silenced");
  await sees("1 silenced");
  await open(alert.generatorURL.split("/").pop());
  await sees("(2 KiB) 2048");
});

scenario(
  "a silence link, Alertmanagers and stores",
  async ({ open, click, sees, role, inspect }) => {
    await open("alerts?state=firing");
    await click("Silence");
    await sees("--web.enable-admin-api");
    const link = decodeURIComponent(await role("link", /^Open the form/).getAttribute("href"));
    assert(link.startsWith(`${alertmanager.url}/#/silences/new?filter={alertname="MemoryLow", area=`), link);
    await open("alertmanager-discovery");
    await sees(`${alertmanager.url}/api/v2/alerts`);
    await sees(/^ *up$/);
    await inspect("alertmanagers");
    await open("stores");
    await sees(single.grpc);
    await inspect("stores");
  },
  { node: second },
);

scenario("from a rule to its series", async ({ page, open, click, sees, inspect }) => {
  await open("rules");
  await sees(MARKUP);
  await sees(/evaluated by n[12]/);
  await page.getByText("job:app_memory_bytes:sum").click();
  await inspect("rules");
  await click("Recorded series", "link");
  await click("Table", "tab");
  await click('job:app_memory_bytes:sum{job="app"}', "link");
  await sees("of the group memory writes this metric");
});

scenario("the life of a series, down to its block", async ({ page, open, click, enter, sees, role, rows, inspect }) => {
  await open("series?match=app_memory_bytes");
  await click(/injected/, "link");
  await sees("n1, n2");
  await sees(MARKUP);
  await inspect("series");
  await enter("Selector", 'shop_requests_total{service="cart"}');
  await sees("It was pushed or imported");
  await sees(new Date((END - WEEK - 239 * 30) * 1000).toISOString().slice(0, 19).replace("T", " "));
  await sees(/^480$/);
  await rows("Sources").locator("summary").first().click();
  await click(/^\w{26}$/, "link");
  await sees("sidecar", role("dialog"));
  await sees(/^n[12], n[12]$/, role("dialog"));
  await page.reload();
  await click("Close");
  await sees(JSON.stringify(MARKUP));
  await inspect("blocks");
  await enter("Filter", "no-compact");
  await page.locator(".block[data-marked=true]").click();
  await sees("4 series", role("dialog"));
});

scenario("cardinality", async ({ open, click, sees, rows, inspect }) => {
  await open(`cardinality?end=${END}&range=1h`);
  assert.equal(await rows("Metric").first().textContent(), "load_rows10,0000+10,000");
  await inspect("cardinality");
  await click("Now");
  await click("app_memory_bytes");
  assert.equal(await rows("Label").first().textContent(), "area20+2");
  await sees(`app / ${addresses.app}`, rows("Target"));
  await click("area");
  await sees(MARKUP, rows("Value"));
});

scenario("stopping a query of another node", async ({ open, rows, sees, inspect }) => {
  await first.get("query", { query: "up" }, { headers: { "X-Dashboard-Uid": MARKUP } });
  await open("queries");
  await sees(MARKUP);
  const answer = second.get("query", {
    query: "max_over_time(quantile_over_time(0.5, sin(vector(time()))[1d:1s])[7d:1s])",
  });
  const row = rows("Running queries").filter({ hasText: "quantile_over_time" });
  await sees("n2", row);
  await inspect("queries");
  await row.getByRole("button", { name: "Stop" }).click();
  assert.equal((await (await answer).json()).errorType, "canceled");
  await sees("Stopped: max_over_time");
});

scenario("only the changed flags", async ({ open, click, rows }) => {
  await open("flags");
  await click("Only changed");
  const changed = Object.keys(await first.data("status/flags", { view: "changed" }));
  assert(changed.includes("storage.path") && !changed.includes("query.timeout"), `${changed}`);
  await until(async () => (await rows("Flags").count()) === changed.length);
});

scenario("status pages", async ({ page, open, sees, inspect }) => {
  for (const [path, text] of [
    ["status", "succeeded"],
    ["config", "password: <secret>"],
    ["config", /added .*job /],
    ["flags?search=web.", "/koios"],
    ["tsdb-status", "app_memory_bytes"],
    ["cluster", /updated \d+ s ago/],
  ]) {
    await open(path);
    await sees(text);
    assert.doesNotMatch(await page.content(), /do-not-show/);
    await inspect(path.split("?")[0]);
  }
});

scenario(
  "deleting series",
  async ({ page, open, click, enter, sees }) => {
    const count = async () => (await archive.data("query", { query: "obsolete", time: END - WEEK })).result.length;
    await until(count);
    await open("tsdb-status");
    await page.getByText("Delete series").click();
    await enter("Selector", "obsolete");
    await click("Preview");
    assert.equal(await count(), 1);
    await click("Delete 1 series");
    await sees(`koios cluster undo --url=${archive.url}`);
    assert.equal(await count(), 0);
    await click("Clean tombstones");
    await sees("no deletion can be undone");
    await click("Remove them for good");
    await sees("The tombstones are cleaned.");
  },
  { node: archive },
);

scenario(
  "the cluster page without JavaScript and in a terminal",
  async ({ page, open }) => {
    await open("cluster");
    // The search for texts leaves out what is in <noscript>.
    assert.match(await page.locator("pre:visible").innerText(), /served by n1/);
    assert.match(await (await fetch(`${first.url}/`)).text(), /^zone .* n2 .* ready/m);
  },
  { javaScriptEnabled: false },
);

scenario(
  "empty pages say what to do",
  async ({ page, open, click, sees, inspect }) => {
    await open("loaded");
    await sees("--objstore.config-file");
    const advice = {
      Targets: "See whether any were discovered",
      Stores: "--endpoint=",
      Alertmanagers: "Add one",
      Cardinality: "Change the selector",
      "TSDB status": "/api/v1/write",
      Rules: "rule_files",
      Alerts: "No alerting rules",
    };
    for (const [title, text] of Object.entries(advice)) {
      await click(title, "link");
      await sees(text);
    }
    assert.equal(await page.title(), `Alerts · ${MARKUP}`);
    await inspect("empty");
  },
  { node: single },
);

scenario(
  "the time axis of the cluster has labels west of UTC",
  async ({ page, open, sees }) => {
    await open("cluster?range=1h");
    await sees(/^\d\d:\d[05]$/, page.locator(".lanes .grid"));
  },
  { timezoneId: "America/Los_Angeles" },
);
