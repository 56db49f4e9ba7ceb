//! Many rule groups on three nodes, on one node and on Prometheus, one after the other.
//!
//! `KOIOS_BIN=<release binary> cargo bench -p koios-cluster-tests --bench rules`. `KOIOS_BENCH_GROUPS` (500) groups
//! have 20 rules each and run every 15 s over one target with 10,000 series. Each rule reads ten series. Twelve rules of
//! a group record, and eight are alerts on what they recorded, of which one fires. The figures are from the servers'
//! own metrics, over three intervals after two to warm up.

use std::time::Duration;

use koios_cluster_tests::exporter::Behaviour;
use koios_cluster_tests::netns::lab::all_ready;
use koios_cluster_tests::{Api, Exporter, NodeSpec, peers, scratch};

const INTERVAL: Duration = Duration::from_secs(15);

fn group(g: usize) -> String {
    let rule = |r: usize| match r {
        ..12 => format!(
            "  - {{record: 'g{g}:r{r}', expr: 'sum by (job) (rate(probe_value{{n=~\"{}[0-9]\"}}[1m]))'}}\n",
            (g * 12 + r) % 999 + 1
        ),
        _ => format!(
            "  - {{alert: G{g}A{r}, expr: 'g{g}:r{0} > {0}000', annotations: {{text: '{{{{ $value | humanize }}}}'}}}}\n",
            r - 12
        ),
    };
    format!("- name: g{g}\n  rules:\n{}", String::from_iter((0..20).map(rule)))
}

/// The sums of some metrics over all labels and servers, and the number of groups of each server.
async fn totals(servers: &[Api]) -> ([f64; 6], Vec<usize>) {
    const NAMES: [&str; 6] = [
        "prometheus_rule_group_duration_seconds_sum",
        "prometheus_rule_group_duration_seconds_count",
        "prometheus_rule_group_iterations_missed_total",
        "prometheus_rule_evaluation_failures_total",
        "prometheus_rule_evaluations_total",
        "process_cpu_seconds_total",
    ];
    let (mut sums, mut groups) = ([0.0; 6], Vec::new());
    for server in servers {
        let metrics = server.metrics().await.expect("metrics");
        let values =
            |name: &'static str| metrics.iter().filter(move |(n, _)| n.starts_with(name)).map(|(_, v)| v);
        sums.iter_mut().zip(NAMES).for_each(|(sum, name)| *sum += values(name).sum::<f64>());
        groups.push(values("prometheus_rule_group_rules").count());
    }
    (sums, groups)
}

async fn measure(name: &str, servers: &[Api]) {
    tokio::time::sleep(2 * INTERVAL).await;
    let (before, _) = totals(servers).await;
    tokio::time::sleep(3 * INTERVAL).await;
    let (after, groups) = totals(servers).await;
    let [seconds, count, _, _, rules, cpu] = std::array::from_fn(|at| after[at] - before[at]);
    let (group_ms, rule_us, missed, failed) = (seconds / count * 1e3, cpu / rules * 1e6, after[2], after[3]);
    println!("| {name} | {groups:?} | {rules} | {group_ms:.1} | {rule_us:.0} | {missed} | {failed} |");
}

#[tokio::main]
async fn main() {
    let groups = std::env::var("KOIOS_BENCH_GROUPS").map_or(500, |n| n.parse().expect("a number"));
    let (dir, target) = (scratch(), Exporter::start("t", Behaviour::Series(10_000)).await);
    std::fs::write(
        dir.path().join("rules.yml"),
        format!("groups:\n{}", String::from_iter((0..groups).map(group))),
    )
    .expect("rules");
    let (config, jobs) = (
        dir.path().join("config.yml"),
        format!("[{{job_name: t, static_configs: [{{targets: ['{}']}}]}}]", target.addr),
    );
    let global = "global: {scrape_interval: 5s, evaluation_interval: 15s}";
    std::fs::write(&config, format!("{global}\nrule_files: [rules.yml]\nscrape_configs: {jobs}"))
        .expect("configuration");
    println!("| server | groups | evaluations | ms per group | µs of CPU per rule | missed | failed |");
    for count in [3, 1] {
        let spec =
            |n| NodeSpec::new(&format!("n{n}-{count}"), dir.path()).config(&config).without_block_checks();
        let first = spec(0);
        let nodes = Vec::from_iter(
            [first.start()].into_iter().chain((1..count).map(|n| spec(n).join(&first).start())),
        );
        all_ready(&nodes).await;
        measure(&format!("Koios, {count}"), &Vec::from_iter(nodes.iter().map(|node| node.api()))).await;
    }
    let prometheus = peers::prometheus(&dir.path().join("prometheus"), &config);
    measure("Prometheus", &[Api::new(([127, 0, 0, 1], prometheus.port).into())]).await;
}
