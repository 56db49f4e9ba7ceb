//! Random series, queries, late samples and deletions, while blocks are cut and merged and a node joins and restarts:
//! each answer equals one plain evaluation, with its annotations or its error. `KOIOS_CACHE_SEED` sets another seed.

use koios_cluster_tests::generate::QueryRng;
use koios_cluster_tests::push::ms;
use koios_cluster_tests::{all_cases, report_share, scratch};

use super::*;

const ROUNDS: usize = 40;
const ROUND_MS: i64 = 3 * MINUTE;
const NAMES: [&str; 5] = ["gauge_a", "gauge_b", "temperature", "requests_total", "bytes_total"];
/// Queries whose steps may depend on each other, or on the order of series.
const DIFFICULT: [&str; 19] = [
    "sum by (zone) (rate(gauge_a[2m]))",
    "stddev without (instance) (gauge_b)",
    "topk by (job) (1, temperature)",
    "sum(sum by (zone) (gauge_a) / 3)",
    "avg(sum by (zone) (gauge_a))",
    "topk(1, count by (zone) (gauge_b))",
    "limitk(1, gauge_a or gauge_b)",
    "sort_desc(gauge_a / gauge_b)",
    "count_over_time({__name__=~'gauge_.',instance='i1'}[20s])",
    "max_over_time(rate(gauge_a{instance='i2'}[1m])[20s:10s] offset 2m)",
    "gauge_a - gauge_a @ end()",
    "sum_over_time(gauge_a[range()])",
    "avg_over_time(gauge_a[7m] offset -3m)",
    "increase(requests_total[2m] smoothed) + increase(bytes_total[1m] anchored)",
    "histogram_quantile(0.9, rate(latency_seconds_bucket[2m]))",
    "absent_over_time(temperature{instance='i3'}[1m])",
    "bottomk(2, sum by (zone) (gauge_a))",
    "quantile(0.3, gauge_a or gauge_b)",
    "limit_ratio(0.7, sum by (zone) (gauge_b))",
];

/// Pushes samples at these times for about three quarters of the series.
async fn push_random(node: &Node, rng: &mut QueryRng, times: &[i64]) {
    let mut all = Vec::new();
    let buckets = ["0.5", "1.0", "+Inf"].map(|le| ("latency_seconds_bucket", le));
    for ((name, le), i) in
        NAMES.map(|name| (name, "")).into_iter().chain(buckets).flat_map(|n| (0..5).map(move |i| (n, i)))
    {
        let instance = format!("i{i}");
        let mut labels = vec![
            ("__name__", name),
            ("instance", &instance),
            ("job", ["api", "db"][i % 2]),
            ("le", le),
            ("zone", ["b", "a", ""][i % 3]),
        ];
        labels.retain(|(_, value)| !value.is_empty());
        let mut value = |t: i64| match rng.below(40) {
            0 => koios_model::stale_nan(),
            n if name.ends_with("_total") => (t % (HOUR / 4)) as f64 / 700.0 + n as f64 / 7.0,
            n => n as f64 / 7.0 - 1.0,
        };
        let samples: Vec<(i64, f64)> = times.iter().map(|t| (*t, value(*t))).collect();
        if rng.below(4) > 0 {
            all.push(series(&labels, &samples));
        }
    }
    // Samples that are too late are refused, which is no change.
    Push::v1(all).to(node.spec.http()).await.unwrap();
}

/// The data may change between two requests: copies and deletions reach nodes at different times. A wrong entry stays.
async fn compare(node: &Node, panel: Panel<'_>) {
    let before = panel.ask(node, &NO_STORE).await;
    let answer = panel.ask(node, &[]).await;
    if answer != before && !answer.to_string().contains("may be missing") {
        assert!(before != panel.ask(node, &NO_STORE).await, "{panel:?}\nplain:  {before}\ncached: {answer}");
    }
}

async fn run(seed: u64, is_shared: bool) {
    let (dir, mut rng) = (scratch(), QueryRng::new(seed));
    let config =
        "koios: {storage: {block_range: 5m, out_of_order_window: 6m}, compact: {consistency_delay: 0s}}";
    let node = |name| {
        if is_shared {
            on_bucket(spec(name, dir.path(), config), dir.path())
        } else {
            spec(name, dir.path(), config)
        }
    };
    let mut nodes = vec![started(&node("a")).await];
    let second = node("b")
        .join(&nodes[0].spec)
        .arg("--query-range.split-interval=10m")
        .arg("--query-frontend.vertical-shards=3");
    let mut queries: Vec<String> = DIFFICULT.map(str::to_owned).into();
    queries.extend((0..14).map(|n| rng.vector(1 + n % 3)));
    let rounds = if all_cases() { ROUNDS } else { 12 };
    let mut now = ms() / MINUTE * MINUTE - rounds as i64 * ROUND_MS;
    for round in 0..rounds {
        if round % 6 == 2 {
            nodes.truncate(1);
            nodes.push(started(&second).await);
            all_ready(&[&nodes[0], &nodes[1]]).await;
        }
        push_random(&nodes[0], &mut rng, &Vec::from_iter((1..=12).map(|k| now + k * 15_000))).await;
        now += ROUND_MS;
        let (node, past) =
            (&nodes[rng.below(nodes.len())], now - ROUND_MS - rng.below(ROUND_MS as usize) as i64);
        match round % 3 {
            0 => push_random(node, &mut rng, &[past]).await,
            1 => {
                delete(
                    node,
                    &format!("{{instance='i{}'}}", rng.below(5)),
                    (past - rng.below(15) as i64 * MINUTE, past),
                )
                .await
            }
            _ => drop(node.api().post_form("/api/v1/admin/tsdb/clean_tombstones", "").await),
        }
        for (n, query) in queries.iter().enumerate() {
            let step = [MINUTE, 45_000, 37_001][n % 3];
            let end = (now / step + rng.below(3) as i64 - 1) * step;
            compare(
                &nodes[rng.below(nodes.len())],
                Panel(query, end - (25 + 5 * rng.below(2) as i64) * step, end, step),
            )
            .await;
        }
    }
    // The second node splits these, which shows a step that depends on the range without any change of the data.
    for _ in 0..rounds * rounds / 2 {
        compare(&nodes[1], Panel(&rng.vector(3), now - 30 * MINUTE, now, 2 * MINUTE)).await;
    }
    let (cached, sharded) = (counter(&nodes[0], "cached_steps").await, counter(&nodes[1], "sharded").await);
    assert!(cached > 500 && sharded > 0, "{cached} cached steps, {sharded} sharded evaluations");
    report_share(rounds, ROUNDS, "rounds of changes");
}

#[tokio::test]
async fn cached_split_and_sharded_answers_equal_plain_ones() {
    let seed = std::env::var("KOIOS_CACHE_SEED").map_or(1, |seed| seed.parse().unwrap());
    tokio::join!(run(2 * seed, false), run(2 * seed + 1, true));
}
