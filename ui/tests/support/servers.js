// Starts real servers on loopback, and ends them with this process.

import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import fs from "node:fs";
import http from "node:http";
import os from "node:os";
import path from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { config, END, exporter, FILES, history, jobs, MARKUP } from "./data.js";

export const PATIENCE_MS = 60_000;
/** Screenshots and the logs of the servers stay here. */
export const OUTPUT = path.resolve(process.env.KOIOS_TEST_OUTPUT ?? "../target/pages");
const KOIOS = path.resolve(process.env.KOIOS_BIN ?? "../target/debug/koios");

const directory = fs.mkdtempSync(path.join(os.tmpdir(), "koios-pages-"));
const children = [];
fs.mkdirSync(OUTPUT, { recursive: true });
process.on("exit", () => {
  children.forEach((child) => child.kill("SIGKILL"));
  fs.rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));

/** Repeats `check` until it returns something true without throwing. */
export async function until(check) {
  for (const deadline = Date.now() + PATIENCE_MS; ; await sleep(150)) {
    let cause;
    const found = await Promise.resolve()
      .then(check)
      .catch((error) => void (cause = error));
    if (found) return found;
    if (Date.now() > deadline) throw new Error(`never true: ${check}`, { cause });
  }
}

export function write(name, text) {
  fs.mkdirSync(path.dirname(path.join(directory, name)), { recursive: true });
  fs.writeFileSync(path.join(directory, name), text);
}

/** Below the ports that the system gives to outgoing connections. */
let nextPort = 12_000 + (process.pid % 200) * 25;

async function freeAddress() {
  const port = nextPort++;
  const server = http.createServer().listen(port, "127.0.0.1");
  if (!(await once(server, "listening").catch(() => false))) return freeAddress();
  await once(server.close(), "close");
  return `127.0.0.1:${port}`;
}

async function start(name, program, flags, prefix = "", address) {
  address ??= await freeAddress();
  const log = fs.openSync(path.join(OUTPUT, `${name}.log`), "w");
  const child = spawn(program, [`--web.listen-address=${address}`, ...flags], {
    cwd: directory,
    stdio: ["ignore", log, log],
  });
  children.push(child);
  child.unref();
  const url = `http://${address}${prefix}`;
  await until(async () => (await fetch(`${url}/-/ready`)).ok);
  const get = (route, params, init) => fetch(`${url}/api/v1/${route}?${new URLSearchParams(params)}`, init);
  const data = async (route, params) => {
    const body = await (await get(route, params)).json();
    if (body.status !== "success") throw new Error(body.error);
    return body.data;
  };
  return { url, address, child, get, data };
}

/** A node that ran `before` gets the same addresses. */
export async function startNode(name, flags, prefix = "", before) {
  const [grpc, gossip] = [before?.grpc ?? (await freeAddress()), before?.gossip ?? (await freeAddress())];
  const own = [
    `--node.name=${name}`,
    ...(flags.some((flag) => flag.startsWith("--storage.path")) ? [] : [`--storage.path=${name}`]),
    `--grpc.listen-address=${grpc}`,
    `--cluster.listen-address=${gossip}`,
    `--web.route-prefix=${prefix || "/"}`,
  ];
  return { ...(await start(name, KOIOS, [...own, ...flags], prefix, before?.address)), grpc, gossip };
}

/** Writes OpenMetrics text as blocks of a sidecar into the bucket `name`, and its configuration to `name`.yml. */
export function writeBlocks(name, text, labels) {
  write(`${name}.txt`, text);
  write(`${name}.yml`, `{type: FILESYSTEM, config: {directory: ${name}}}`);
  execFileSync("promtool", ["tsdb", "create-blocks-from", "openmetrics", `${name}.txt`, name], { cwd: directory });
  for (const id of fs.readdirSync(`${directory}/${name}`).filter((id) => id.length === 26)) {
    const meta = JSON.parse(fs.readFileSync(`${directory}/${name}/${id}/meta.json`));
    const thanos = { labels, downsample: { resolution: 0 }, source: "sidecar" };
    write(`${name}/${id}/meta.json`, JSON.stringify({ ...meta, thanos }));
  }
}

/** Writes the same blocks for Prometheus and into a bucket, and the older one for `archive`. Returns the bucket's flags. */
export function writeData() {
  Object.entries({ ...FILES, "history.txt": history() }).forEach(([name, text]) => write(name, text));
  execFileSync("promtool", ["tsdb", "create-blocks-from", "openmetrics", "history.txt", "prometheus"], {
    cwd: directory,
  });
  for (const id of fs.readdirSync(`${directory}/prometheus`).filter((name) => name.length === 26)) {
    fs.cpSync(`${directory}/prometheus/${id}`, `${directory}/bucket/${id}`, { recursive: true });
    const meta = JSON.parse(fs.readFileSync(`${directory}/bucket/${id}/meta.json`));
    const thanos = { labels: { replica: MARKUP }, downsample: { resolution: 0 }, source: "sidecar" };
    write(`bucket/${id}/meta.json`, JSON.stringify({ ...meta, thanos }));
    if (meta.maxTime > END * 1000) continue;
    fs.cpSync(`${directory}/prometheus/${id}`, `${directory}/archive/${id}`, { recursive: true });
    write(
      `bucket/${id}/no-compact-mark.json`,
      JSON.stringify({ id, version: 1, no_compact_time: END, reason: "manual" }),
    );
  }
  return ["--objstore.config-file=bucket.yml", "--consistency-delay=0s", "--query.replica-label=replica"];
}

/**
 * `first` and `second` are a cluster. `first` has a route prefix and the admin API; `second` has `single`, a node
 * without data, as an external store. `archive` stands alone and has data to delete.
 */
export async function startAll() {
  const shared = [...writeData(), "--config.file=cluster.yml"];
  const app = await freeAddress();
  http
    .createServer(exporter)
    .on("connection", (socket) => socket.unref())
    .listen(app.split(":")[1], "127.0.0.1")
    .unref();
  const [alertmanager, prometheus, single, archive, tenants] = await Promise.all([
    start("alertmanager", "prometheus-alertmanager", [
      "--config.file=alertmanager.yml",
      "--storage.path=alertmanager",
      "--cluster.listen-address=",
    ]),
    start("prometheus", "prometheus", ["--config.file=prometheus-empty.yml", "--storage.tsdb.path=prometheus"]),
    startNode("single", ["--config.file=single.yml", "--cluster.name=other", `--web.page-title=${MARKUP}`]),
    startNode("archive", ["--config.file=single.yml", "--web.enable-admin-api"]),
    startNode("tenants", ["--config.file=single.yml", "--web.enable-admin-api", "--tenants.enabled"]),
  ]);
  const addresses = { app, closed: await freeAddress(), alertmanager: alertmanager.address };
  write("cluster.yml", config(addresses));
  write("jobs.yml", jobs(addresses));
  const own = [
    "--web.enable-admin-api",
    "--web.enable-lifecycle",
    "--web.user-assets=assets",
    "--web.max-notifications-subscribers=1",
  ];
  const first = await startNode("n1", [...shared, ...own], "/koios");
  const second = await startNode("n2", [...shared, `--join=${first.gossip}`, `--endpoint-strict=${single.grpc}`]);
  await until(async () => (await first.data("alerts")).alerts.length === 2);
  await until(async () =>
    (await first.data("targets")).activeTargets.every((t) => t.health !== "unknown" && t.scrapers.length === 2),
  );
  return { first, second, single, archive, tenants, alertmanager, prometheus, addresses };
}
