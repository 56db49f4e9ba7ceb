// What the servers of the tests hold: blocks of the past, the page of an exporter, configuration and rules.

/** Put wherever users and exporters can put text. */
export const MARKUP = `<img src=x class=injected onerror="alert(1)">'&amp;`;
const markup = JSON.stringify(MARKUP);

const BLOCK = 7200;
export const WEEK = 7 * 86_400;
/** Time of the last samples in the blocks, Unix seconds. */
export const END = (Math.floor(Date.now() / 1000 / BLOCK) - 1) * BLOCK - 30;

/** OpenMetrics text for two hours before END, and for the same hours a week earlier. */
export function history() {
  const lines = [];
  const add = (series, end, count, value) => {
    for (let i = 0; i < count; i++) lines.push(`${series} ${value(i)} ${end - 30 * (count - 1 - i)}`);
  };
  const wave = (i, n) =>
    4 + Math.sin(i / (14 + (n % 9)) + n) + 0.25 * Math.sin(i / 3.3 + 2 * n) + 0.15 * Math.sin(i * i + n);
  const counter =
    (rate, total = 0) =>
    (i) =>
      (total += Math.round(30 * rate(i)));
  ["cart", "checkout", "search"].forEach((service, n) => {
    const series = `shop_requests_total{service="${service}",job="shop",instance="web-1"}`;
    add(
      series,
      END - WEEK,
      240,
      counter((i) => 9 * (n + 1) * wave(i + 5, n)),
    );
    add(
      series,
      END,
      240,
      counter((i) => 10 * (n + 1) * wave(i, n)),
    );
  });
  [0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, "+Inf"].forEach((le, n) =>
    add(
      `shop_latency_seconds_bucket{le="${le}"}`,
      END,
      240,
      counter((i) => 50 / (1 + Math.exp(1.5 * (wave(i, 0) - n)))),
    ),
  );
  for (let n = 0; n < 1000; n++) add(`load_lines{n="${n}"}`, END, 130, (i) => (n + 50 * wave(i, n)).toFixed(2));
  for (let n = 0; n < 10_000; n++) add(`load_rows{n="${n}"}`, END, 1, () => n);
  add("obsolete", END - WEEK, 1, () => 1);
  return `${lines.join("\n")}\n# EOF\n`;
}

/** The handler of an exporter. All paths but /metrics fail, each in its own way. */
export function exporter(request, response) {
  const send = (status, type, body) => response.writeHead(status, { "Content-Type": type }).end(body);
  const count = Math.floor(process.uptime());
  if (request.url === "/broken") return send(200, "text/plain", `${MARKUP}\n`);
  if (request.url === "/page") return send(200, "text/html", "<html>");
  if (request.url === "/slow") return;
  if (request.url !== "/metrics") return send(request.url === "/private" ? 401 : 404, "text/plain", "");
  send(
    200,
    "application/openmetrics-text; version=1.0.0",
    `# HELP app_memory_bytes ${markup.slice(1, -1)}
# TYPE app_memory_bytes gauge
app_memory_bytes{area="heap"} 1572864
app_memory_bytes{area=${markup}} 2048
# TYPE app_unread gauge
app_unread{part="a"} 1
app_unread{part="b"} 1
# TYPE app_spare gauge
app_spare{kind=${markup}} 1
# TYPE app_orders counter
app_orders_total ${count} # {trace_id=${markup}} ${count}
# TYPE app_wait_seconds histogram
app_wait_seconds_bucket{le="0.5"} 3
app_wait_seconds_bucket{le="+Inf"} 10
app_wait_seconds_sum 20
app_wait_seconds_count 10
# EOF
`,
  );
}

export const config = ({ app, closed, alertmanager }) => `
global: {scrape_interval: 2s, evaluation_interval: 2s}
rule_files: [rules.yml]
scrape_config_files: [jobs.yml]
alerting:
  alert_relabel_configs: [{regex: internal, action: labeldrop}]
  alertmanagers: [{static_configs: [{targets: ["${alertmanager}"]}]}]
scrape_configs:
  - job_name: app
    convert_classic_histograms_to_nhcb: true
    basic_auth: {username: reader, password: do-not-show}
    static_configs:
      - {targets: ["${app}"], labels: {__meta_stage: live}}
      - {targets: ["${closed}"], labels: {__meta_stage: test}}
    relabel_configs:
      - {source_labels: [__meta_stage], target_label: stage}
      - {source_labels: [stage], regex: test, action: drop}
      - {regex: unused, action: labeldrop}
  - {job_name: ${markup}, static_configs: [{targets: ["${closed}"]}]}
`;

export const jobs = ({ app }) => `
scrape_configs:
  - job_name: failing
    static_configs: [{targets: [broken, page, slow, private, missing]}]
    relabel_configs:
      - {source_labels: [__address__], target_label: instance}
      - {source_labels: [__address__], target_label: __metrics_path__, replacement: /$1}
      - {target_label: __address__, replacement: "${app}"}
`;

export const RULES = `
groups:
  - name: memory
    rules:
      - {record: "job:app_memory_bytes:sum", expr: sum by (job) (app_memory_bytes)}
      - alert: MemoryLow
        expr: last_over_time(app_memory_bytes[1h]) < 4096
        labels: {severity: page, internal: x}
        annotations: {summary: "Only {{ $value }} bytes in {{ $labels.area }}", runbook: "javascript:alert(1)"}
  - name: ${markup}
    rules:
      - {alert: TargetDown, expr: 'up{instance="missing"} == 0', for: 1h}
      - {alert: NoOrders, expr: app_orders_total < 0}
`;

export const FILES = {
  "rules.yml": RULES,
  "consoles/index.html": `{{ template "head" . }}{{ range query "app_memory_bytes" | sortByLabel "area" }}<li>{{ .Labels.area }}: {{ .Value | humanize1024 }}</li>{{ end }}`,
  "consoles/bad.html": "{{ nothing }}",
  "console_libraries/head.lib": `{{ define "head" }}<link rel="icon" href="{{ pathPrefix }}/assets/icon.svg"><h1>{{ .Path }} {{ .Params.who }}</h1>{{ end }}`,
  "assets/site.css": "h1 {}",
  "bucket.yml": "{type: FILESYSTEM, config: {directory: bucket}}",
  "alertmanager.yml": "{route: {receiver: none}, receivers: [{name: none}]}",
  "prometheus-empty.yml": "{}",
  "single.yml": `{global: {external_labels: {site: ${markup}}}, scrape_configs: [{job_name: unused}]}`,
};
