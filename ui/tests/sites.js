// A global node with two sites, of which one is then lost.

import assert from "node:assert/strict";
import { queryPath } from "./support/browser.js";
import { MARKUP } from "./support/data.js";
import { checkLayout } from "./support/layout.js";
import { scenario, servers } from "./support/scenario.js";
import { startNode, until, write } from "./support/servers.js";

const QUERY = "sum by (site) (up)";
let east, west, globalNode;

function startSite(name) {
  const job = { job_name: "app", scrape_interval: "1s", static_configs: [{ targets: [servers.addresses.app] }] };
  write(`${name}.yml`, JSON.stringify({ global: { external_labels: { site: name + MARKUP } }, scrape_configs: [job] }));
  return startNode(name, [`--config.file=${name}.yml`, `--web.external-url=http://${name}.example`]);
}

async function startGlobalNode() {
  [east, west] = await Promise.all(["east", "west"].map(startSite));
  const endpoints = [east, west].map((site) => `--endpoint-strict=${site.grpc}`);
  globalNode = await startNode("global", ["--config.file=prometheus-empty.yml", ...endpoints]);
  await until(async () => (await globalNode.data("cluster/overview")).sites.filter((site) => site.from).length === 2);
  await until(async () => (await globalNode.data("query", { query: QUERY })).result.length === 2);
  return globalNode;
}

scenario(
  "a healthy site and a lost one",
  async ({ page, open, click, sees, role, rows, inspect }) => {
    const origin = page.locator(".origin");
    const cell = (table, site, title) => rows(table).filter({ hasText: site }).locator(`[data-title="${title}"]`);
    await open(queryPath({ expr: QUERY }));
    await sees(/ 2 sites$/, origin);
    await sees(/^complete$/, origin);

    west.child.kill("SIGKILL");
    await until(() => west.child.signalCode);
    await click("Execute");
    await sees(/ 1 site$/, origin);
    await origin.getByText("may be incomplete").click();
    await sees(/^Missing from .*site=west/, origin);
    await sees("Computed at the site", cell("Sources", "east", "Source"));
    await checkLayout(page);
    await inspect("query-sites");

    await click("Cluster", "link");
    for (const [site, title, text] of [
      ["east", "Health", /^healthy$/],
      ["east", "Address", east.grpc],
      ["east", "Data", /^[\d-]{10} [\d:]{8} to now$/],
      ["east", "Round trip", /^[1-9][\d.]* [µm]?s$/],
      ["east", "Received", /^[1-9][\d.]* (Ki)?B$/],
      ["west", "Health", "unreachable"],
      ["west", "Round trip", "–"],
    ])
      await sees(text, cell("Sites", site, title));
    await sees("connect error", role("table", "Sites"));
    assert.equal(await role("link", `site=east${MARKUP}`).getAttribute("href"), "http://east.example/cluster");
    await checkLayout(page);
    await inspect("cluster-sites");
    await page.close();
    [east, globalNode].forEach(({ child }) => child.kill("SIGKILL"));
  },
  { node: startGlobalNode },
);
