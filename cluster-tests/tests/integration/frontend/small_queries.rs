//! What a small query costs in requests between nodes, and when it is cached all the same.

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
            let requests = async || node.api().metric("koios_query_peer_requests_total").await;
            // A request is repeated if its connection ends.
            until_equal(2.0, async || {
                let before = requests().await?;
                let answer = panel.ask(node, headers).await;
                assert_eq!(answer["data"]["result"][0]["values"][570][1], (19 * selects).to_string());
                Ok(requests().await? - before)
            })
            .await;
        }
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
