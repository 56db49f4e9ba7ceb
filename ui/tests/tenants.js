// The pages as a tenant sees them behind a proxy that sets its header.

import assert from "node:assert/strict";
import { queryPath } from "./support/browser.js";
import { scenario, servers } from "./support/scenario.js";
import { until } from "./support/servers.js";

const node = servers.tenants;
const as = (tenant) => ({ "X-Scope-OrgID": tenant });

scenario(
  "a tenant sees only its own data",
  async ({ page, open, sees, inspect }) => {
    for (const tenant of ["ochre", "umber"]) {
      const body = JSON.stringify({
        name: tenant,
        interval: "1s",
        rules: [{ alert: `of_${tenant}`, expr: "vector(1)" }],
      });
      const headers = as(tenant);
      assert((await fetch(`${node.url}/config/v1/rules/team`, { method: "POST", headers, body })).ok);
      await until(async () =>
        (await (await node.get("query", { query: "ALERTS" }, { headers })).text()).includes(tenant),
      );
    }
    for (const [paths, text] of [
      [
        ["cluster", "cluster?node=tenants", "targets", "tsdb-status", "blocks", "config", "queries"],
        "not answered for a tenant",
      ],
      [["rules", "alerts", queryPath({ expr: "ALERTS" })], "of_ochre"],
    ]) {
      for (const path of paths) {
        await open(path);
        await sees(text);
        assert.doesNotMatch(await page.content(), /of_umber|\bumber/, path);
      }
    }
    await inspect("tenant");
  },
  { node, extraHTTPHeaders: as("ochre"), provokes: /status of 403/ },
);
