//! Texts that Koios writes for other programs, read by Prometheus and promtool: rules, configuration, relabel rules, its
//! own metrics and the API. `docs/internals/testing.md` says where the other outputs are read.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::generate::QueryRng;
use koios_cluster_tests::push::Push;
use koios_cluster_tests::wait::until_equal;
use koios_cluster_tests::{Api, Node, NodeSpec, peers, scratch, until};
use koios_testing::require;
use serde_json::{Map, Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);

/// What has a meaning in YAML 1.1 or 1.2, and what readers refuse or change.
const PIECES: &[&str] = &[
    " ",
    "  ",
    "\t",
    "\n",
    "\n\n",
    "\r",
    "\r\n",
    "\u{85}",
    "\u{a0}",
    "\u{2028}",
    "\u{2029}",
    "\u{feff}",
    "\u{fffe}",
    "\u{ffff}",
    "\u{7f}",
    "\u{1b}",
    "\u{1}",
    "\u{1f600}",
    "é",
    "\"",
    "'",
    "\\",
    "#",
    " #",
    ": ",
    ":",
    "- ",
    "-",
    "---",
    "...",
    "|",
    ">",
    "&a",
    "*a",
    "!",
    "%",
    "@",
    "`",
    "[",
    "]",
    "{x",
    "}",
    ",",
    "? ",
    "<<",
    "=",
    "~",
    "null",
    "Null",
    "yes",
    "No",
    "on",
    "y",
    "true",
    "0",
    "017",
    "0x1f",
    "1_0",
    "1e3",
    "1:30",
    ".inf",
    ".NaN",
    "2026-01-31",
    "word",
];
const KEYS: [&str; 9] = ["null", "NULL", "y", "n", "on", "true", "e1", "_1", "plain"];

fn text(random: &mut QueryRng) -> String {
    (0..=random.below(4)).map(|_| PIECES[random.below(PIECES.len())]).collect()
}

fn labels(random: &mut QueryRng) -> Value {
    let long = "k".repeat(1100);
    let names = KEYS.into_iter().chain([long.as_str()]);
    names.map(|name| (name.to_owned(), json!(text(random)))).collect::<Map<_, _>>().into()
}

/// YAML in which all but ASCII is escaped. It does not come from the code under test.
fn escaped(value: &Value) -> String {
    let escape = |c: char| if c > '~' { format!("\\U{:08x}", c as u32) } else { c.to_string() };
    let long = format!("\"{}\"", "k".repeat(1100));
    String::from_iter(value.to_string().chars().map(escape)).replace(&long, &format!("? {long} "))
}

/// Exit code and output.
fn promtool(dir: &Path, args: &[&str]) -> (i32, String) {
    let out = Command::new("promtool").args(args).current_dir(dir).output().expect("promtool runs");
    (
        out.status.code().unwrap_or(-1),
        String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned(),
    )
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// Stores random groups, and writes what the ruler API answers as a rule file. Returns the groups.
async fn store_rules(node: &Node, random: &mut QueryRng, file: &Path) -> Vec<Value> {
    let mut groups = Vec::new();
    for number in 0..20 {
        let rule = |_| {
            let expr = format!(
                "{}absent_metric{}",
                ["", "\t", " \n", "\n\t"][random.below(4)],
                ["", "\n", " \n\n"][random.below(3)]
            );
            json!({ "alert": text(random), "expr": expr, "labels": labels(random), "annotations": labels(random) })
        };
        let rules = Value::from_iter((0..5).map(rule));
        let group =
            json!({ "name": format!("{number:02}{}", text(random)), "interval": "1h", "rules": rules });
        // The answer for a namespace of this name is a rule file.
        let request =
            Push { path: "/config/v1/rules/groups", headers: Vec::new(), body: escaped(&group).into() };
        let reply = request.to(node.spec.http()).await.expect("an answer");
        assert_eq!(reply.status, 202, "{}", reply.body);
        groups.push(group);
    }
    let (_, yaml) = node.api().get("/config/v1/rules", &[]).await.expect("an answer");
    assert_eq!(serde_saphyr::from_str::<Value>(&yaml).expect("YAML"), json!({ "groups": groups }));
    std::fs::write(file, yaml).expect("the rule file");
    groups
}

/// The texts of groups, as the ruler API or `/api/v1/rules` has them.
fn texts<'a>(groups: impl Iterator<Item = &'a Value>) -> Value {
    let rule = |r: &Value| json!([r.get("alert").unwrap_or(&r["name"]), r["labels"], r["annotations"]]);
    groups
        .map(|g| {
            (g["name"].as_str().expect("a name").to_owned(), Value::from_iter(list(&g["rules"]).map(rule)))
        })
        .collect()
}

#[tokio::test]
#[ignore = "needs prometheus, promtool"]
async fn prometheus_reads_back_what_was_written() {
    require(&["prometheus", "promtool"]);
    let (dir, mut random) = (scratch(), QueryRng::new(1));
    let (dir, spec) = (dir.path(), NodeSpec::new("n", dir.path()));
    let jobs = (0..20).map(|number| {
        let target = json!({ "targets": [spec.http()], "labels": labels(&mut random) });
        json!({ "job_name": format!("{number}{}", text(&mut random)), "scrape_interval": "1d", "static_configs": [target] })
    });
    let own = json!({ "job_name": "own", "scrape_interval": "1s", "static_configs": [{ "targets": [spec.http()] }] });
    let jobs = Vec::from_iter(jobs.chain([own]));
    let global = json!({ "query_log_file": dir.join("queries.log") });
    let config = json!({ "global": global, "rule_files": ["r*.yml"], "scrape_configs": jobs });
    std::fs::write(dir.join("config.yml"), escaped(&config)).expect("configuration");
    let node = spec.config(&dir.join("config.yml")).arg("--web.enable-admin-api").start();
    node.ready().await;
    let (ours, theirs_dir) = (node.api(), dir.join("theirs"));
    std::fs::create_dir(&theirs_dir).expect("a directory");
    let groups = store_rules(&node, &mut random, &theirs_dir.join("rules.yml")).await;

    let shown = ours.data("/api/v1/status/config", &[]).await.expect("the configuration")["yaml"].take();
    // Debian's Prometheus does not know these two settings yet.
    let is_known = |line: &&str| {
        !["  scrape_protocols:", "  - OpenMetrics", "  - PrometheusText", "  enable_compression:"]
            .iter()
            .any(|new| line.starts_with(new))
    };
    let shown = Vec::from_iter(shown.as_str().expect("YAML").split('\n').filter(is_known)).join("\n");
    std::fs::write(theirs_dir.join("config.yml"), shown.replace("queries.log", "their-queries.log"))
        .expect("configuration");
    let (code, output) = promtool(&theirs_dir, &["check", "config", "config.yml"]);
    assert!(code == 0 && output.contains("100 rules found"), "{output}");
    let prometheus = peers::prometheus(&theirs_dir.join("data"), &theirs_dir.join("config.yml"));
    let theirs = Api::new(([127, 0, 0, 1], prometheus.port).into());
    for api in [&ours, &theirs] {
        until_equal(texts(groups.iter()), async || {
            Ok(texts(list(&api.data("/api/v1/rules", &[]).await?["groups"])))
        })
        .await;
    }
    until_equal(1.0, async || theirs.number("up{job='own'}", now()).await).await;
    let targets = theirs.data("/api/v1/targets", &[]).await.expect("targets");
    for job in &jobs[..20] {
        let target =
            list(&targets["activeTargets"]).find(|t| t["scrapePool"] == job["job_name"]).expect("the job");
        let want = job["static_configs"][0]["labels"].as_object().expect("labels");
        want.iter().for_each(|(name, value)| assert_eq!(target["discoveredLabels"][name], *value));
        let name = job["job_name"].as_str().expect("a name");
        let one =
            ours.data("/api/v1/scrape_pools/config", &[("scrapePool", name)]).await.expect("the job")["yaml"]
                .take();
        let one: Value = serde_saphyr::from_str(one.as_str().expect("YAML")).expect("YAML");
        assert_eq!((&one["job_name"], list(&one["static_configs"]).count()), (&job["job_name"], 1));
    }
    check_api_and_relabel_rule(&node, dir).await;
    check_query_log(dir, &ours, &theirs).await;
}

async fn check_api_and_relabel_rule(node: &Node, dir: &Path) {
    let (api, url) = (node.api(), format!("http://{}", node.spec.http()));
    until_equal(1.0, async || api.number("up{job='own'}", now()).await).await;
    for args in [
        &["query", "instant", &url, "up"][..],
        &["query", "range", &url, "up"],
        &["query", "series", &url, "--match=up"],
        &["query", "labels", &url, "job"],
    ] {
        until("promtool reads the answer", TIMEOUT, || async {
            Some(promtool(dir, args))
                .filter(|(code, output)| *code == 0 && output.contains("own"))
                .ok_or(format!("{args:?}"))
        })
        .await;
    }
    let (_, report) = api.get("/api/v1/cluster/unused-metrics", &[]).await.expect("an answer");
    let rule = serde_json::from_str::<Value>(&report).expect("JSON")["data"]["relabelConfigs"].take();
    let rule = rule.as_str().filter(|yaml| yaml.contains("koios_")).expect("a rule").replace('\n', "\n  ");
    std::fs::write(dir.join("drop.yml"), format!("scrape_configs:\n- job_name: a\n  {rule}"))
        .expect("configuration");
    assert_eq!(promtool(dir, &["check", "config", "drop.yml"]).0, 0);
}

/// No program of Prometheus reads the log, so a line must have each field of its lines.
async fn check_query_log(dir: &Path, ours: &Api, theirs: &Api) {
    fn fields(value: &Value, path: &str, found: &mut BTreeSet<String>) {
        match value.as_object() {
            Some(all) => all.iter().for_each(|(name, value)| fields(value, &format!("{path}.{name}"), found)),
            None => {
                found.insert(format!("{path} {}", if value.is_number() { "number" } else { "text" }));
            }
        }
    }
    let mut both = [BTreeSet::new(), BTreeSet::new()];
    for ((api, file), found) in
        [(ours, "queries.log"), (theirs, "their-queries.log")].into_iter().zip(&mut both)
    {
        api.query("vector(12345)", now()).await.expect("an answer");
        let line = until("the line", TIMEOUT, || async {
            let log = std::fs::read_to_string(dir.join(file)).unwrap_or_default();
            let line = log.lines().find(|line| line.contains("vector(12345)")).unwrap_or_default();
            serde_json::from_str::<Value>(line).map_err(|e| e.to_string())
        });
        fields(&line.await, "", found);
    }
    assert!(both[1].len() > 10 && both[0].is_superset(&both[1]), "{both:?}");
}
