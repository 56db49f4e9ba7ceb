//! What a small query costs in requests between nodes, and when it is cached all the same.

use koios_cluster_tests::api::now;
use koios_cluster_tests::exporter::{Behaviour, Exporter};
use koios_cluster_tests::push::ms;
use koios_cluster_tests::scratch;
use koios_cluster_tests::wait::until_equal;

use super::*;

const HOSTS: usize = 40;
const METRICS: usize = 40;

#[tokio::test]
async fn a_small_query_sends_one_request_to_each_peer() {
    let (dir, t) = (scratch(), ms() / MINUTE * MINUTE - 20 * MINUTE);
    let first = plain_spec("a", dir.path(), "");
    let without_cache = plain_spec("c", dir.path(), "").arg("--query.cache-size=0");
    let [a, b, c] = [
        first.start(),
        plain_spec("b", dir.path(), "").join(&first).start(),
        without_cache.join(&first).start(),
    ];
    all_ready(&[&a, &b, &c]).await;
    let samples = Vec::from_iter((0..20).map(|n| (t + n * MINUTE, n as f64)));
    let one = |n: usize| {
        let (name, host) = (format!("m{}", n % METRICS), format!("h{}", n / METRICS));
        series(&[("__name__", &name), ("instance", &host)], &samples)
    };
    let all = Push::v1((0..HOSTS * METRICS).map(one).collect());
    assert_eq!(all.to(first.http()).await.unwrap().status, 204);

    // By their metrics or their target alone, twelve of these selects would be too large.
    let sum = |count| Vec::from_iter((0..count).map(|n| format!("m{n}{{instance='h7'}}"))).join(" + ");
    for (node, headers) in [(&a, &[][..]), (&a, &NO_STORE), (&c, &[])] {
        for selects in [1, 12] {
            let query = sum(selects);
            let panel = Panel(&query, t, t + 19 * MINUTE, 2000);
            // A request is repeated if its connection ends.
            until_equal(2.0, async || {
                let before = requests(node).await?;
                let answer = panel.ask(node, headers).await;
                assert_eq!(answer["data"]["result"][0]["values"][570][1], (19 * selects).to_string());
                Ok(requests(node).await? - before)
            })
            .await;
        }
    }
}

async fn requests(node: &Node) -> Result<f64, String> {
    node.api().metric("koios_query_peer_requests_total").await
}

#[tokio::test]
async fn a_small_query_over_blocks_sends_at_most_one_request_to_each_peer() {
    let dir = scratch();
    (0..6).for_each(|n| write_block(dir.path(), n));
    let of = |name| {
        let spec = plain_spec(name, dir.path(), "koios: {compact: {enabled: false}}");
        on_bucket(spec, dir.path()).without_block_checks()
    };
    let first = of("a");
    let [a, b, c] = [first.start(), of("b").join(&first).start(), of("c").join(&first).start()];
    all_ready(&[&a, &b, &c]).await;
    let panel = Panel("m{host='07'}", OVER_BLOCKS.1, OVER_BLOCKS.2, OVER_BLOCKS.3);
    for (node, headers) in [(&a, &[][..]), (&b, &NO_STORE), (&c, &[])] {
        until_equal((72, true), async || {
            let before = requests(node).await?;
            let points =
                panel.ask(node, headers).await["data"]["result"][0]["values"].as_array().map_or(0, Vec::len);
            Ok((points, requests(node).await? - before <= 2.0))
        })
        .await;
    }
}

/// The asked node takes no pushes, so that only the nodes which it leaves out get them.
#[tokio::test]
async fn a_dashboard_of_one_target_asks_one_holder_and_misses_no_push() {
    let (dir, target) = (scratch(), Exporter::start("t", Behaviour::Series(3)).await);
    let group = |n| format!("{{targets: ['{}'], labels: {{instance: h{n}}}}}", target.addr);
    let (file, groups) = (dir.path().join("koios.yml"), Vec::from_iter((0..24).map(group)).join(", "));
    let job = format!("scrape_configs: [{{job_name: j, scrape_interval: 2s, static_configs: [{groups}]}}]");
    std::fs::write(&file, job).unwrap();
    let of = |name| NodeSpec::new(name, dir.path()).config(&file);
    let first = of("b");
    let asked = of("a").join(&first).arg("--roles=scrape,query,store");
    let [b, c, a] = [first.start(), of("c").join(&first).start(), asked.start()];
    all_ready(&[&a, &b, &c]).await;
    let api = a.api();
    // The fewest requests for one of many queries, if leases have applied.
    let dashboard = async |host: usize| {
        let (query, mut least) =
            (format!("count(last_over_time(probe_value{{instance='h{host}'}}[20s]))"), f64::MAX);
        for _ in 0..4 {
            let before = requests(&a).await?;
            for _ in 0..10 {
                if api.number(&query, now()).await? != 3.0 {
                    return Err(format!("h{host} is not scraped"));
                }
            }
            least = least.min((requests(&a).await? - before) / 10.0);
        }
        Ok(least)
    };
    let next = std::cell::Cell::new(0);
    let find = async |wanted: f64| {
        let host = next.replace(next.get() + 1) % 24;
        dashboard(host)
            .await
            .and_then(|least| if least == wanted { Ok(host) } else { Err(least.to_string()) })
    };
    until("one peer answers for a target", TIMEOUT, || find(1.0)).await;
    for name in ["new", "newer", "new"] {
        let (host, t) = (until("no peer is asked for a target", TIMEOUT, || find(0.0)).await, ms());
        push(&b, &[("__name__", name), ("instance", &format!("h{host}"))], &[(t, t as f64)]).await;
        let shown = api.number(&format!("{name}{{instance='h{host}'}}"), t as f64 / 1000.0 + 0.001).await;
        assert_eq!(shown, Ok(t as f64));
    }
}

#[tokio::test]
async fn a_query_that_only_seems_small_is_cached_from_its_second_time() {
    let (dir, t) = (scratch(), ms() / MINUTE * MINUTE - 20 * MINUTE);
    let node = started(&plain_spec("n", dir.path(), "").arg("--query.cache-min-samples=1000")).await;
    let samples = |count: i64| Vec::from_iter((0..count).map(|n| (t + n * 5 * MINUTE / count, 1.0)));
    push(&node, &[("__name__", "sparse")], &samples(30)).await;
    push(&node, &[("__name__", "dense")], &samples(3000)).await;
    for (query, evaluated) in
        [("sum_over_time(sparse[1m])", [5, 5, 5]), ("sum_over_time(dense[1m])", [5, 5, 0])]
    {
        let panel = Panel(query, t + MINUTE, t + 5 * MINUTE, MINUTE);
        for steps in evaluated {
            assert_eq!(panel.evaluated(&node).await, steps, "{query}");
        }
    }
}
