// The routes behind the pages, as other programs use them.

import assert from "node:assert/strict";
import http from "node:http";
import { test } from "node:test";
import { END, MARKUP } from "./support/data.js";
import { scenario, servers } from "./support/scenario.js";

const { first, second } = servers;

async function refused(response, status, pattern) {
  assert.match(await response.text(), pattern);
  assert.equal(response.status, status);
}

test("relabel steps and the configuration of a job", async () => {
  const { steps } = await first.data("targets/relabel_steps", { scrapePool: "app", labels: '{"__meta_stage":"test"}' });
  assert.deepEqual(
    steps.map(({ output, keep }) => [output, keep]),
    [
      [{ __meta_stage: "test", stage: "test" }, true],
      [{}, false],
      [{}, false],
    ],
  );
  assert.deepEqual(steps[1].rule, {
    source_labels: ["stage"],
    separator: ";",
    regex: "test",
    replacement: "$1",
    action: "drop",
  });
  await refused(await first.get("targets/relabel_steps", "scrapePool=app&labels=[]"), 400, /error parsing labels/);
  await refused(await first.get("targets/relabel_steps", "scrapePool=x&labels={}"), 400, /not found/);
  await refused(await first.get("scrape_pools/config"), 400, /no scrapePool parameter/);
  const yaml = async (scrapePool) => (await first.data("scrape_pools/config", { scrapePool })).yaml;
  assert.match(await yaml("app"), /^job_name: app\n[^<]*password: <secret>[^<]*$/);
  assert.match(await yaml(MARKUP), /static_configs/);
  assert.match(await yaml("failing"), /^job_name: failing\n.*__metrics_path__/s);
});

test("search", async () => {
  const search = async (kind, params) =>
    (await (await first.get(`search/${kind}`, params)).text())
      .trim()
      .split("\n")
      .map((line) => JSON.parse(line));
  assert.deepEqual(
    await search(
      "metric_names",
      "search[]=APP_MEM&case_sensitive=false&sort_by=score&limit=1&include_score=true&include_metadata=true",
    ),
    [
      { results: [{ name: "app_memory_bytes", score: 1, type: "gauge", help: MARKUP }] },
      { status: "success", has_more: true },
    ],
  );
  const done = { status: "success", has_more: false };
  assert.deepEqual(await search("label_values", "label=service"), [{ results: [] }, done]);
  assert.deepEqual(
    await search("label_values", `label=service&start=${END}&search[]=ct&sort_by=alpha&sort_dir=dsc&batch_size=1`),
    [{ results: [{ value: "checkout" }] }, { results: [{ value: "cart" }] }, done],
  );
  assert.deepEqual(await search("label_names", "match[]=up&search[]=instnace&fuzz_alg=jarowinkler&fuzz_threshold=90"), [
    { results: [{ name: "instance" }] },
    done,
  ]);
  for (const bad of [
    "limit=0",
    "limit=10001",
    "batch_size=0",
    "sort_by=score",
    "sort_dir=asc",
    "fuzz_alg=x",
    "fuzz_threshold=101",
    "start=2&end=1",
    "search[]=a&".repeat(33),
  ]) {
    await refused(await first.get("search/label_names", bad), 400, /bad_data/);
  }
  await refused(await first.get("search/label_values"), 400, /missing required parameter/);
});

test("blocks, own metrics and features", async () => {
  assert.deepEqual(
    (await first.data("status/tsdb/blocks")).blocks.slice(0, 2).map((block) => block.stats.numSeries),
    [4, 11_012],
  );
  const text = await (await fetch(`${first.url}/metrics`)).text();
  const families = (await first.data("status/self_metrics")).map((family) => family.name);
  assert.deepEqual(
    [...text.matchAll(/^# TYPE (\S+) \w+\n\w/gm)].map(([, name]) => name).filter((name) => !families.includes(name)),
    [],
  );
  assert.equal((await first.data("status/self_metrics", "metric_name_pattern=prometheus_build_.*")).length, 1);
  await refused(await first.get("status/self_metrics", "metric_name_pattern=("), 400, /invalid metric_name_pattern/);
  const { api, templating_functions, service_discovery_providers } = await second.data("features");
  assert.deepEqual(
    [api.admin, api.search, templating_functions.humanize, service_discovery_providers.consul],
    [false, true, true, true],
  );
});

test("every path of openapi.yaml exists", async () => {
  const yaml = await (await second.get("openapi.yaml")).text();
  const paths = [...yaml.matchAll(/^ {2}["']?\/(.*?)["']?:$/gm)].map(([, path]) => path);
  assert(paths.length > 50 && yaml.startsWith("openapi: 3.1.0\n"));
  for (const path of paths) {
    const response = await first.get(path);
    await response.body?.cancel();
    assert([200, 400, 405].includes(response.status), `${path}: ${response.status}`);
  }
});

test("assets are cached, and also served without compression", async () => {
  const get = (headers) => fetch(`${first.url}/assets/app.css`, { headers });
  const [packed, plain] = [await get({}), await get({ "Accept-Encoding": "identity" })];
  assert.deepEqual(
    [packed, plain].map((one) => one.headers.get("content-encoding")),
    ["gzip", null],
  );
  assert.equal(await packed.text(), await plain.text());
  assert.equal((await get({ "If-None-Match": packed.headers.get("etag") })).status, 304);
});

test("a node without the admin API creates no silence", async () => {
  await refused(
    await second.get("admin/silences", 'labels={"a":"b"}&duration=1h&createdBy=a&comment=b', { method: "POST" }),
    503,
    /admin APIs disabled/,
  );
});

scenario("consoles and users' files", async ({ open, click, sees }) => {
  await open("status");
  await click("Consoles", "link");
  await sees(`${MARKUP}: 2ki`);
  await open(`consoles/index.html?who=${encodeURIComponent(MARKUP)}`);
  await sees(`index.html ${MARKUP}`);
  await refused(await fetch(`${first.url}/consoles/bad.html`), 500, /bad.html:1.*"nothing" not defined/);
  assert.equal(await (await fetch(`${first.url}/user/site.css`)).text(), "h1 {}");
  await refused(await fetch(`${second.url}/user/cluster.yml`), 404, /--web.user-assets/);
  for (const path of ["user/../cluster.yml", "user/..%2Fcluster.yml", "consoles/%2e%2e/cluster.yml"]) {
    const response = await new Promise((resolve) => http.get(first.url, { path: `/koios/${path}` }, resolve));
    assert.equal(response.resume().statusCode, 404);
  }
});
