//! Each parameter of Prometheus' API at zero, below zero, empty and repeated. The values are those of Prometheus 3.14.

use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, Exporter, NodeSpec, scratch, until};
use serde_json::Value;

/// The status if it is an error, or else the number of entries.
type Outcome = Result<usize, u16>;
const REFUSED: Outcome = Err(400);

/// Route with the parameters that it needs, the parameter, and its outcome when it is missing, 0, -1 and 1. `T` is a time
/// at which there are samples.
#[rustfmt::skip]
const TABLE: &[(&str, &str, [Outcome; 4])] = &[
    ("query?query=a&time=T", "query", [REFUSED, Ok(2), Ok(2), Ok(2)]),
    ("query?query=a", "time", [Ok(4), Ok(0), Ok(0), Ok(0)]),
    ("query?query=a&time=T", "limit", [Ok(4), Ok(4), REFUSED, Ok(1)]),
    ("query?query=a&time=T", "stats", [Ok(4); 4]),
    ("query?query=vector(1)", "timeout", [Ok(1), Err(503), Err(503), Ok(1)]),
    ("query?query=a offset -1m&time=T", "lookback_delta", [Ok(4), Ok(4), Ok(4), Ok(0)]),
    ("query_range?query=vector(1)&end=0&step=1", "start", [REFUSED, Ok(1), Ok(1), REFUSED]),
    ("query_range?query=vector(1)&start=0&step=1", "end", [REFUSED, Ok(1), REFUSED, Ok(1)]),
    ("query_range?query=a&start=T&end=T", "step", [REFUSED, REFUSED, REFUSED, Ok(4)]),
    ("query_range?query=a&start=T&end=T&step=1", "limit", [Ok(4), Ok(4), REFUSED, Ok(1)]),
    ("query_range?query=vector(1)&start=0&end=0&step=1", "timeout", [Ok(1), Err(503), Err(503), Ok(1)]),
    ("query_exemplars?query=a&end=0", "start", [Ok(0), Ok(0), Ok(0), REFUSED]),
    ("query_exemplars?query=a&start=0", "end", [Ok(0), Ok(0), REFUSED, Ok(0)]),
    ("series?match[]=a", "start", [Ok(4); 4]),
    ("series?match[]=a", "end", [Ok(4), Ok(0), Ok(0), Ok(0)]),
    ("series?match[]=a", "limit", [Ok(4), Ok(4), REFUSED, Ok(1)]),
    ("labels?match[]=a", "start", [Ok(4); 4]),
    ("labels?match[]=a", "end", [Ok(4), Ok(0), Ok(0), Ok(0)]),
    ("labels?match[]=a", "limit", [Ok(4), Ok(4), REFUSED, Ok(1)]),
    ("label/i/values?", "end", [Ok(2), Ok(0), Ok(0), Ok(0)]),
    ("label/i/values?", "limit", [Ok(2), Ok(2), REFUSED, Ok(1)]),
    ("metadata?", "limit", [Ok(2), Ok(0), Ok(2), Ok(1)]),
    ("metadata?", "metric", [Ok(2), Ok(0), Ok(0), Ok(0)]),
    ("metadata?metric=a", "limit_per_metric", [Ok(2), Ok(2), Ok(2), Ok(1)]),
    ("targets/metadata?", "limit", [Ok(4), Ok(0), Ok(4), Ok(2)]),
    ("targets/metadata?", "metric", [Ok(4), Ok(0), Ok(0), Ok(0)]),
    ("targets/metadata?", "match_target", [Ok(4), REFUSED, REFUSED, REFUSED]),
    ("targets?", "state", [Ok(2), Ok(0), Ok(0), Ok(0)]),
    ("targets?", "scrapePool", [Ok(2), Ok(0), Ok(0), Ok(0)]),
    ("rules?", "type", [Ok(2), REFUSED, REFUSED, REFUSED]),
    ("rules?", "exclude_alerts", [Ok(2), Ok(2), REFUSED, Ok(2)]),
    ("rules?", "group_limit", [Ok(2), REFUSED, REFUSED, Ok(1)]),
    ("rules?group_limit=9", "group_next_token", [Ok(2), REFUSED, REFUSED, REFUSED]),
    ("status/tsdb?", "limit", [Ok(8), REFUSED, REFUSED, Ok(1)]),
    ("search/label_values?label=i", "limit", [Ok(2), REFUSED, REFUSED, Ok(1)]),
    ("search/label_values?label=i", "batch_size", [Ok(2), REFUSED, REFUSED, Ok(1)]),
    ("search/label_values?label=i", "fuzz_threshold", [Ok(2), Ok(2), REFUSED, Ok(2)]),
    ("search/label_values?label=i", "case_sensitive", [Ok(2), Ok(2), REFUSED, Ok(2)]),
];

/// Lists, selectors that match an empty label set, and spellings. The last ones change the data.
const OTHERS: &[(&str, Outcome)] = &[
    ("series?match[]=", REFUSED),
    ("series?match[]=a&match[]=a&match[]=b", Ok(6)),
    ("series?match[]={job!='j'}", REFUSED),
    ("rules?rule_name[]=", Ok(0)),
    ("rules?rule_group[]=&rule_group[]=g", Ok(1)),
    ("rules?exclude_alerts=tRue&type=Record", Ok(2)),
    ("rules?group_limit=4294967296", REFUSED),
    ("targets/metadata?match_target={}", Ok(4)),
    ("targets/metadata?match_target={job!='j'}", Ok(2)),
    ("targets/relabel_steps?scrapePool=j&labels=null", Ok(0)),
    ("/federate?", Ok(0)),
    ("/federate?match[]=", REFUSED),
    ("/federate?match[]={}", Ok(0)),
    ("/federate?match[]={job=''}&match[]=b", Ok(4)),
    ("admin/tsdb/snapshot?skip_head=1", Ok(1)),
    ("admin/tsdb/snapshot?skip_head=-1", REFUSED),
    ("admin/tsdb/delete_series?match[]={}", Ok(0)),
    ("query?query=a&time=T", Ok(4)),
    ("admin/tsdb/delete_series?match[]={job!='j'}&end=T", Ok(0)),
    ("query?query=a&time=T", Ok(2)),
];

async fn outcome(api: &Api, request: &str, time: &str, name: &str, values: &[&str]) -> Outcome {
    let (route, query) = request.split_once('?').expect("a request");
    let given = query.split('&').filter_map(|pair| pair.split_once('=')).filter(|pair| pair.0 != name);
    let given = given.map(|(name, value)| (name, if value == "T" { time } else { value }));
    let params = Vec::from_iter(given.chain(values.iter().map(|value| (name, *value))));
    let path = if route.starts_with('/') { route.to_owned() } else { format!("/api/v1/{route}") };
    let method = if route.starts_with("admin") { "POST" } else { "GET" };
    let (status, body) = api.request(method, &path, &params, &[]).await.expect("an answer");
    if status >= 400 {
        return Err(status);
    }
    let Ok(answer) = serde_json::from_str::<Value>(body.lines().next().unwrap_or_default()) else {
        return Ok(body.lines().filter(|line| !line.starts_with('#')).count());
    };
    let data = answer.get("data").unwrap_or(&answer);
    let lists = ["result", "results", "activeTargets", "groups", "seriesCountByMetricName", "steps"];
    let of_metric = data.get("a").filter(|_| query == "metric=a");
    Ok(match lists.iter().find_map(|list| data.get(list)).or(of_metric).unwrap_or(data) {
        Value::Array(entries) => entries.len(),
        other => other.as_object().expect("entries").len(),
    })
}

#[tokio::test]
async fn parameters_mean_what_they_mean_in_prometheus() {
    let dir = scratch();
    let mut config = "global: {scrape_interval: 500ms, evaluation_interval: 500ms}\nrule_files: [r.yml]\nscrape_configs:\n".to_owned();
    let mut targets = Vec::new();
    for job in ["j", "k"] {
        let page = format!(
            "# HELP a {job}\n# TYPE a gauge\na{{i=\"1\"}} 1\na{{i=\"2\"}} 2\n# HELP b B\n# TYPE b gauge\nb 1\n"
        );
        let head = "HTTP/1.1 200 OK\r\nContent-Type: text/plain; version=0.0.4\r\nConnection: close\r\n";
        let raw = format!("{head}Content-Length: {}\r\n\r\n{page}", page.len());
        let target = Exporter::start(job, Behaviour::Raw(raw.into_bytes())).await;
        config += &format!("- {{job_name: {job}, static_configs: [{{targets: ['{}']}}]}}\n", target.addr);
        targets.push(target);
    }
    let rules = "groups: [{name: g, rules: [{record: r, expr: '1'}]}, {name: h, rules: [{record: r, expr: '1', labels: {r: h}}]}]";
    std::fs::write(dir.path().join("r.yml"), rules).expect("rules");
    std::fs::write(dir.path().join("config.yml"), config).expect("configuration");
    let node = NodeSpec::new("n", dir.path())
        .config(&dir.path().join("config.yml"))
        .arg("--web.enable-admin-api")
        .start();
    let api = node.api();
    until_equal(6.0, async || api.number("count(a or r)", now()).await).await;
    let time = format!("{:.3}", now());
    // Later samples make sure that all until that time are stored.
    let later = format!("min(timestamp(a)) > {time}");
    until("the next scrapes", Duration::from_secs(60), || api.number(&later, now())).await;
    let mut wrong = Vec::new();
    for (request, name, [missing, zero, negative, one]) in TABLE {
        let tries: [(&[&str], _); 8] = [
            (&[], missing),
            (&[""], missing),
            (&["", "1"], missing),
            (&["0"], zero),
            (&["0", "1"], zero),
            (&["-1"], negative),
            (&["1"], one),
            (&["1", "("], one),
        ];
        for (values, want) in tries {
            let got = outcome(&api, request, &time, name, values).await;
            wrong.extend(
                (got != *want).then(|| format!("{request} with {name}={values:?}: {got:?}, not {want:?}")),
            );
        }
    }
    for (request, want) in OTHERS {
        let got = outcome(&api, request, &time, "", &[]).await;
        wrong.extend((got != *want).then(|| format!("{request}: {got:?}, not {want:?}")));
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    let active = api.data("/api/v1/targets", &[("state", "active")]).await.expect("targets");
    assert_eq!(active.get("droppedTargetCounts"), Some(&Value::Null));
}

#[tokio::test]
async fn metadata_that_reaches_its_bound_has_a_warning() {
    let (dir, page) = (scratch(), String::from_iter((0..100_001).map(|n| format!("# TYPE m{n} gauge\n"))));
    let raw = format!(
        "HTTP/1.1 200 OK\r\nContent-Type: text/plain\r\nContent-Length: {}\r\n\r\n{page}",
        page.len()
    );
    let target = Exporter::start("j", Behaviour::Raw(raw.into_bytes())).await;
    let config = format!(
        "scrape_configs: [{{job_name: j, scrape_interval: 5s, static_configs: [{{targets: ['{}']}}]}}]",
        target.addr
    );
    std::fs::write(dir.path().join("config.yml"), config).expect("configuration");
    let node = NodeSpec::new("n", dir.path()).config(&dir.path().join("config.yml")).start();
    let api = node.api();
    until_equal(1.0, async || api.number("up", now()).await).await;
    for path in ["/api/v1/metadata", "/api/v1/targets/metadata"] {
        for metric in ["", "m7"] {
            let (_, body) = api.get(path, &[("metric", metric)]).await.expect("an answer");
            assert!(body.contains("gauge"), "{path}, {metric}");
            assert_eq!(body.contains("entries may be missing"), metric.is_empty(), "{path}");
        }
    }
}
