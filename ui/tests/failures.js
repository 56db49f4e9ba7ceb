// What the pages say when a reload fails or a server is gone.

import assert from "node:assert/strict";
import { queryPath } from "./support/browser.js";
import { MARKUP, RULES } from "./support/data.js";
import { scenario, servers } from "./support/scenario.js";
import { until, write } from "./support/servers.js";

const { first, second, single, alertmanager } = servers;

scenario("a failed reload", async ({ open, click, sees, inspect }) => {
  const stream = (await first.get("notifications/live")).body.pipeThrough(new TextDecoderStream()).getReader();
  const reload = async (rules) => {
    write("rules.yml", rules);
    await fetch(`${first.url}/-/reload`, { method: "POST" });
    let text = "";
    for (let reads = 0; reads < 8 && !text.includes("\n\n"); reads++) text += (await stream.read()).value;
    const event = JSON.parse(/data: (.*)/.exec(text)[1]);
    return [event.text, event.active];
  };
  try {
    assert.equal((await first.get("notifications/live")).status, 204);
    assert.deepEqual(await reload(`${JSON.stringify(MARKUP)}: 1`), ["Configuration reload has failed.", true]);
    await open("rules");
    await sees("Rule files could not be loaded on n1");
    await inspect("rules-error");
    await click(/^Notifications: [1-9]/);
    await sees("Configuration reload has failed.");
    assert.deepEqual(await reload(RULES), ["Configuration reload has failed.", false]);
    assert.deepEqual(await first.data("notifications"), []);
  } finally {
    await stream.cancel();
  }
});

scenario(
  "a silence without an Alertmanager",
  async ({ open, click, enter, sees }) => {
    alertmanager.child.kill("SIGKILL");
    await open("alerts");
    await click("Silence");
    await enter("Your name", "Kim");
    await enter("Reason", "Maintenance");
    await sees(`cannot create the silence at ${alertmanager.url}/api/v2/silences`);
    await open("alertmanager-discovery");
    await until(async () =>
      Object.values((await first.data("alertmanagers", { view: "health" })).lastErrors).some(
        (errors) => Object.values(errors)[0],
      ),
    );
    await sees(/^ *down$/);
  },
  { provokes: /status of 503/ },
);

scenario(
  "an incomplete answer, then none",
  async ({ page, open, click, sees, inspect }) => {
    [single, first].forEach(({ child }) => child.kill("SIGKILL"));
    const panel = { expr: "app_orders_total", tab: "graph", range_input: "10m" };
    await open(queryPath({ ...panel, expr: "sum(app_orders_total)", tab: "table" }));
    await sees(/may be missing because .*partial_response=true/);
    await open(queryPath({ ...panel, partial_response: "1" }));
    await sees("may be incomplete", page.locator(".origin"));
    assert.equal(await page.locator(".notice", { hasText: single.grpc }).count(), 1);
    await page.locator(".origin > summary").click();
    await sees(single.grpc, page.locator(".origin"));
    await inspect("query-incomplete");
    second.child.kill("SIGKILL");
    await click("Execute");
    await sees("Check that the node runs");
  },
  { node: second, provokes: /net::ERR_|status of 503/ },
);
