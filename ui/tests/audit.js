// The audit trail: what a user has sent stays text, and a tenant sees nothing of it.

import assert from "node:assert/strict";
import { MARKUP } from "./support/data.js";
import { scenario, servers } from "./support/scenario.js";
import { until } from "./support/servers.js";

const { first, second, tenants } = servers;

scenario("reading the audit trail", async ({ open, enter, sees, role, rows, param, inspect }) => {
  const post = (node, route, params) => node.get(route, params, { method: "POST" });
  const long = "x".repeat(300);
  assert.equal((await post(first, "cluster/forget", { name: `${MARKUP}\n\x1b[2J${long}` })).status, 400);
  // This node has no admin API.
  for (const _ of [1, 2]) assert(!(await post(second, "admin/tsdb/delete_series", { "match[]": "up" })).ok);
  await open("audit");
  await sees(`name=${MARKUP}\\n\\u{1b}[2J${long}`);
  await sees("2 times", rows("Audit trail").filter({ hasText: "admin APIs disabled" }));
  await inspect("audit");

  await role("combobox", "Result").selectOption("refused");
  await enter("Filter", "delete n2");
  await until(async () => (await rows("Audit trail").count()) === 1 && param("words") === "delete n2");
  assert.equal(param("result"), "refused");
  await sees("127.0.0.1", rows("Audit trail"));
});

scenario(
  "a tenant cannot read the audit trail",
  async ({ open, sees, rows }) => {
    await open("audit");
    await sees("not answered for a tenant");
    assert.equal(await rows("Audit trail").count(), 0);
  },
  { node: tenants, extraHTTPHeaders: { "X-Scope-OrgID": "ochre" }, provokes: /status of 403/ },
);
