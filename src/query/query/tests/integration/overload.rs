//! Reads that are short of time, slots or memory.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures::FutureExt;
use koios_promql::QueryParams;
use koios_query::request::fragment::SeriesForm;
use koios_query::{MetadataRequest, QueryError, SelectParams};
use koios_scheduler::request_queue::RequestKind;
use koios_scheduler::{Purpose, Requester};

use crate::fragments::until;
use crate::nodes::{Cluster, HOUR, in_seconds, made, want};
use crate::pushing::{Way, answer_with, is_pushed, only_heads};
use crate::shared_selects::querier;

/// Each head has so many series. Thousands need more memory than a request gets in any case.
async fn with_series(counts: [usize; 3]) -> Cluster {
    only_heads(counts.map(|count| Vec::from_iter((0..count).map(|n| made(n, 0))))).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn an_evaluation_may_take_more_than_half_of_the_time() {
    let c = with_series([0, 5, 0]).await;
    let pool = c.nodes[1].pool.clone();
    *c.nodes[1].head.on_find.lock() = Some(Box::new(move || {
        pool.delay_ms.store(5100, SeqCst);
        Vec::new()
    }));
    let select = SelectParams { deadline: in_seconds(10), ..want(1) };
    assert!(is_pushed(&c, &c.coordinator(0), "sum(m)", &select).await.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_holder_that_hangs_leaves_time_for_a_result_without_it() {
    let c = with_series([300, 400, 500]).await;
    c.nodes[2].pool.delay_ms.store(600_000, SeqCst);
    let (select, now) = (SelectParams { deadline: in_seconds(6), ..want(1) }, QueryParams::instant(HOUR - 1));
    let (got, ..) = answer_with(&c, &c.coordinator(0), "count(m)", &now, Way::BySize, &select).await;
    assert!(got.contains("400.0"), "{got}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_holder_without_memory_is_named_or_left_out() {
    let mut c = with_series([0, 8000, 8000]).await;
    let (a, query) = (c.coordinator(0), "sum(count_over_time(m[1h]))");
    c.nodes[2].free_bytes.store(0, SeqCst);
    let refused = is_pushed(&c, &a, query, &want(1)).await.unwrap_err();
    assert!(
        refused.no_memory().is_some() && refused.to_string().starts_with("c: not enough memory"),
        "{refused}"
    );

    c.unreplicated.pop();
    let select = want(1);
    let (got, ..) = answer_with(&c, &a, query, &QueryParams::instant(HOUR - 1), Way::Pushdown, &select).await;
    let sources = format!("{:?}", select.trace.sources());
    assert!(sources.contains("c: not enough memory"), "{sources}");
    assert!(got.contains("480000.0"), "{got}");
    assert!(a.stats.fallbacks().all(|(_, n)| n == 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_coordinator_without_memory_does_not_wait_for_its_peers() {
    let c = with_series([8000, 0, 0]).await;
    let (a, view) = (c.coordinator(0), c.view("a"));
    c.nodes[0].free_bytes.store(0, SeqCst);
    let refused = is_pushed(&c, &a, "sum(rate(m[1h]))", &want(1)).await;
    assert!(matches!(refused, Err(QueryError::NoMemory(_))), "{refused:?}");

    c.nodes[1].pool.full.store(true, SeqCst);
    let select = SelectParams { deadline: in_seconds(600), ..want(1) };
    let refused =
        tokio::time::timeout(Duration::from_secs(60), a.select(&view, &select, SeriesForm::Chunks)).await;
    assert!(matches!(refused, Ok(Err(QueryError::NoMemory(_)))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_rule_passes_the_heavy_queries_that_wait_at_a_holder() {
    let c = with_series([0, 5, 0]).await;
    let (a, queue) = (c.coordinator(0), &c.nodes[1].local_querier.peer_requests);
    let [heavy, rule] = [Purpose::Heavy, Purpose::Rule]
        .map(|purpose| SelectParams { requester: Requester::new(purpose, 0), ..want(1) });
    let take =
        || queue.admit((([127, 0, 0, 1], 1).into(), heavy.requester), RequestKind::Head, Duration::MAX);
    let running = Vec::from_iter(std::iter::from_fn(|| take().now_or_never()));
    let passing = async {
        until("the heavy query waits", || queue.length().waiting == 1).await;
        assert!(is_pushed(&c, &a, "sum(m)", &rule).await.unwrap());
        assert_eq!(queue.length().waiting, 1);
        drop(running);
    };
    assert!(tokio::join!(is_pushed(&c, &a, "sum(m)", &heavy), passing).0.unwrap());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_list_of_series_waits_for_memory() {
    let c = with_series([20_000, 0, 0]).await;
    let (querier, node, selectors) = (querier(&c, u64::MAX), &c.nodes[0], vec![want(1).matchers]);
    let request =
        MetadataRequest { selectors, mint: 0, maxt: HOUR, partial: Some(false), options: Default::default() };
    let usual = node.free_bytes.swap(0, SeqCst);
    let free = async {
        until("it was refused", || node.local_querier.memory.refused() > 0).await;
        node.free_bytes.store(usual, SeqCst);
    };
    assert_eq!(tokio::join!(querier.series(&request, usize::MAX), free).0.unwrap().0.len(), 20_000);
}
