// What a person on call does on /cluster, on three nodes of their own. The scenarios build on each other.

import assert from "node:assert/strict";
import fs from "node:fs";
import { after } from "node:test";
import { MARKUP } from "./support/data.js";
import { scenario, servers } from "./support/scenario.js";
import { startNode, until, write, writeBlocks } from "./support/servers.js";

const [HOUR, DAY] = [3600, 86_400];
const today = Math.floor(Date.now() / 1000 / DAY);
/** Start of the Tuesday that was 2 to 8 days ago. Day 5 of Unix time was one. */
const TUESDAY = (today - 2 - ((today - 7) % 7)) * DAY;
const date = (seconds) => new Date(seconds * 1000).toISOString().slice(0, 10);

const nodes = {};
const inMemory = fs.mkdtempSync("/dev/shm/koios-pages-");
after(() => {
  Object.values(nodes).forEach((node) => node.child.kill("SIGKILL"));
  fs.rmSync(inMemory, { recursive: true, force: true, maxRetries: 5 });
});

async function start(name, settings = "", ...flags) {
  write(
    `${name}.yml`,
    `scrape_configs: [{job_name: app, scrape_interval: 1s, static_configs: [{targets: ["${servers.addresses.app}"]}]}]
koios:
  cluster: {gossip_interval: 200ms}
  compact: {include_thanos_blocks: true, lease: 1s, consistency_delay: 0s}
  ${settings}`,
  );
  const seed = Object.values(nodes).find((node) => node !== nodes[name]);
  const own = [`--config.file=${name}.yml`, `--zone=zone-${name}`, "--objstore.config-file=on-call.yml", ...flags];
  nodes[name] = await startNode(name, seed ? [...own, `--join=${seed.gossip}`] : own, "/koios", nodes[name]);
}

/** `c` begins to merge the blocks of Tuesday, and waits for memory. `b` has another file system than the others. */
async function startCluster() {
  const samples = Array.from({ length: 14 * 12 }, (_, i) => `orders ${i} ${TUESDAY + 6 * HOUR + 300 * i}\n`);
  writeBlocks("on-call", `${samples.join("")}# EOF\n`, { site: MARKUP });
  await start("c", "node: {reserved_memory: 1000TiB}");
  await until(async () => (await nodes.c.data("cluster/compactions")).compactions[0].leaseHolder === "c");
  await Promise.all([start("a"), start("b", "", `--storage.path=${inMemory}`)]);
  return nodes.a;
}

let started;
const onCall = (name, steps, options) =>
  scenario(name, steps, { node: () => (started ??= startCluster()), ...options });
const overview = (params) => nodes.a.data("cluster/overview", params);
const rowOf = (page, name) => page.locator(".nodes tr").filter({ has: page.getByRole("link", { name, exact: true }) });
const cellOf = (page, name, column) => rowOf(page, name).locator(`[data-column=${column}]`);
const safeToStop = (name) => fetch(`${nodes[name].url}/-/safe-to-stop?restart=true`);

onCall("on call: the compaction leader changes after a kill", async ({ page, open, role, rows, sees, inspect }) => {
  await open("query");
  await page.locator("nav a").first().click();
  const group = rows("Compaction groups").filter({ hasText: "site=" });
  await sees("running", group);
  const [lease] = (await nodes.a.data("cluster/compactions")).compactions;
  const cells = await group.locator("td").allInnerTexts();
  assert.deepEqual([cells[1], cells[2]], ["c", `${lease?.leaseNumber ?? 1}`]);
  assert.match(cells[3], /merge \d blocks/);
  assert.match(cells[4], /^7 of 7 blocks/);

  nodes.c.child.kill("SIGKILL");
  const results = role("list", "Results of compaction");
  await sees(/took over the compaction of .* from c/, results);
  const { node, term } = (await overview({ words: "took over from c" })).history.events.at(-1);
  assert(["a", "b"].includes(node) && term > +cells[2]);
  await sees(new RegExp(`^${node} took over.* term ${term}: the lease of c expired`), results);
  await sees(/merged \d blocks/, results);
  await sees("nothing to do", group);
  await sees("c is dead", role("region", "Health"));
  await sees("start it again", role("region", "Health"));
  await sees("No figures", rowOf(page, "c"));
  await sees("c ready → dead", role("list", "Events"));
  await page.locator(".lanes .mark[data-level=problem]").first().waitFor();
  await inspect("cluster-dead-node");
});

onCall("on call: may a node stop", async ({ page, open, click, sees, role }) => {
  await open("cluster");
  await sees(/^no$/, cellOf(page, "b", "stop"));
  const refusal = await safeToStop("b");
  assert.equal(refusal.status, 409);
  await sees((await refusal.text()).split("\n")[0].replace("no: ", ""));

  await start("c");
  await sees("all 3 nodes are ready", role("region", "Health"));
  await sees(/^yes$/, cellOf(page, "b", "stop"));
  assert.equal((await safeToStop("b")).status, 200);
  await sees(/^no$/, cellOf(page, "c", "stop"));
  await sees("b may stop first");
  assert.equal((await safeToStop("c")).status, 409);
  await click("b", "link");
  await sees("b may stop now");
  await sees(`--url=${nodes.b.url}`);
});

onCall("on call: the fullest node", async ({ page, open, click, sees, role, rows, param, inspect }) => {
  await open("cluster");
  await click("Disk");
  const share = ({ load }) => load.diskUsedBytes / load.diskBytes;
  const fullest = await until(async () => {
    const all = (await overview()).nodes;
    const shown = await page.locator(".nodes tbody th a").allInnerTexts();
    const shares = shown.map((name) => share(all.find((node) => node.name === name)));
    assert(shares.every((one, i) => i === 0 || one <= shares[i - 1] + 0.001));
    for (const node of all) {
      const figure = async (column) => parseFloat(await cellOf(page, node.name, column).locator("b").innerText());
      assert(Math.abs((await figure("disk")) - 100 * share(node)) <= 0.51);
      assert(Math.abs((await figure("memory")) / (node.load.memoryBytes / 2 ** 20) - 1) < 0.05);
      assert.equal(await figure("targets"), node.load.targets);
      assert.equal(await figure("series"), node.load.series);
    }
    assert.equal(all.filter((node) => node.load.targets === 1 && node.load.series > 0).length, 2);
    assert.equal(await role("region", "Fullest disk").getByRole("link").first().innerText(), shown[0]);
    return shown[0];
  });
  await role("region", "Fullest disk").getByRole("link").first().click();
  await sees(`Node ${param("node")}`);
  assert.equal(param("node") === "b", fullest === "b");
  const [{ actors }] = (await overview({ node: param("node") })).nodes;
  const catalogue = actors.find((actor) => actor.name === "catalogue");
  await sees(`of ${catalogue.capacity}`, rows("Actors").filter({ hasText: "catalogue" }));
  await inspect("cluster-node");
});

onCall("on call: the latency of a node, and longer graphs", async ({ page, open, sees, param }) => {
  await open("cluster");
  await until(async () => {
    await nodes.a.data("query", { query: "1" });
    return /\d.*s$/.test((await cellOf(page, "a", "query-latency").innerText()).trim());
  });
  await sees("–", cellOf(page, "a", "write-latency"));
  await page.getByLabel("Range of the graphs").selectOption("7d");
  await until(() => param("range") === "7d");
});

onCall("on call: who holds last Tuesday", async ({ page, open, click, enter, sees, role, param }) => {
  await open("cluster");
  await click("30d");
  const { axis } = (await overview({ range: "30d" })).holdings;
  await page.getByText("1 hour", { exact: true }).waitFor({ state: "detached" });
  const lane = page.locator("[data-track=bucket] > div");
  const x = ((await lane.boundingBox()).width * ((TUESDAY + 13 * HOUR) * 1000 - axis.start)) / (axis.end - axis.start);
  await lane.click({ position: { x, y: 5 } });
  const panel = role("region", "Who would answer");
  await sees(`Tue ${date(TUESDAY)} 1`, panel);
  await sees("in the bucket", panel);
  const plan = await nodes.a.data("cluster/explain", { query: "orders[1s]", time: param("time") });
  const readers = plan.selects[0].ask.filter((asked) => asked.blocks.length).map((asked) => asked.node);
  assert.equal(readers.length, 1);
  await until(async () => `${await panel.locator(".readers a").allInnerTexts()}` === `${readers}`);
  await sees("from 1 block of the bucket (raw)", panel);

  await enter("Time", `${date(TUESDAY - DAY)} 12:00`);
  await sees("no running node has data of this time", panel);
  await role("slider", "Time on the axis").press("End");
  await sees("from its head", panel);

  await page.getByLabel("Level of events").selectOption("problem");
  await page.getByLabel("Node of events").selectOption("c");
  await page.getByLabel("Kind of events").selectOption("member");
  await until(async () => `${await role("list", "Events").locator("b").allInnerTexts()}` === "c ready → dead");
});

onCall(
  "on call: the node that serves the page is gone",
  async ({ page, open, sees, role }) => {
    await open("cluster");
    await sees("served by a");
    nodes.a.child.kill("SIGKILL");
    await sees("The data below is out of date");
    assert.equal(await page.locator("#cluster").evaluate((all) => getComputedStyle(all).filter), "grayscale(1)");
    assert.equal(await role("link", "b").getAttribute("href"), `${nodes.b.url}/cluster`);
  },
  { provokes: /net::ERR_/ },
);
