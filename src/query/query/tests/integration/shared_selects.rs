//! Queries that share their selects give what each gives alone, with fewer requests.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::join_all;
use koios_model::Matcher;
use koios_model::clock::SystemClock;
use koios_promql::EvalLimits;
use koios_query::{
    FragmentLimits, FragmentRequest, Querier, QuerierLimits, QueryAdmission, QueryError, QueryOptions,
    QueryPermit, QueryRequest, ReplicaLabels, SelectSizes,
};
use koios_scheduler::QueryClass;
use koios_scheduler::request_queue::RequestKind;

use crate::mixed_clusters::cluster;
use crate::nodes::model::restrict;
use crate::nodes::{Cluster, HOUR, Head, Random, made, want};

const QUERIES: [&str; 28] = [
    "count_over_time(m[7m])",
    "sum by (job) (increase(m[50m]))",
    "increase(m{job='pushed'}[90m]) / increase(m{job='pushed'}[45m])",
    "last_over_time(m{replica='a'}[3h])",
    "timestamp(m offset 3m)",
    "sum(m{n=~'1.'}) / sum(m)",
    "{job='scraped',n!~'[0-4]+'}",
    "m{__tenant_id__='t1'}",
    "m",
    "up",
    "absent(nothing)",
    "count(m) / count(up)",
    "sum by (job) (rate(m[20m]))",
    "max_over_time(m[20m])",
    "min_over_time(up[20m])",
    "m{job='scraped'}",
    "sum(m{job=~'scraped|thanos'})",
    "m{job=~'pushed|a\\\\|b'}",
    "m{job=~'pushed|'}",
    "m{job!='pushed'}",
    "up{job='scraped'}",
    "m{job='pushed',n='1'}",
    "m{job='scraped',n='3'}",
    "m{job='scraped',n=~'[23]'}",
    "m{replica='x'} or m{replica='b'}",
    "m{__koios_tenant__='t1'} or m{__koios_tenant__='t2'}",
    "m offset 1h",
    "m * on (job) up",
];

/// Rules wait for no permit.
pub struct NoAdmission;

#[async_trait::async_trait]
impl QueryAdmission for NoAdmission {
    async fn admit(&self, _: QueryClass, _: u64) -> Result<QueryPermit, QueryError> {
        unreachable!()
    }

    fn record_answer(&self, _: u64, _: u64, _: u64) {}
}

pub fn querier(c: &Cluster, series_max: u64) -> Querier {
    c.nodes[0].head.tells_size.store(true, Ordering::SeqCst);
    let limits = QuerierLimits {
        timeout_ms: 120_000,
        lookback_ms: 300_000,
        subquery_step_ms: 60_000.into(),
        fetch_bytes_max: 1 << 30,
        push_down: true,
        fetch_samples_max: u64::MAX,
        engine: EvalLimits { series_max, ..EvalLimits::default() },
        options: Default::default(),
        replica_labels: ReplicaLabels {
            names: ["replica".to_owned()].into(),
            is_named: true,
            ..Default::default()
        },
        auto_downsampling: false,
        partial_response: Some(true),
    };
    let views = tokio::sync::watch::channel(c.view("a")).1;
    Querier::new(c.coordinator(0), views, Arc::new(NoAdmission), SystemClock::shared(), limits)
}

/// The answers, which must be the same in both ways, and the fragments that the second node has served alone and shared.
/// Each query is a group of its own, 40 s after the one before, and takes the next of the tenants.
async fn compare(
    c: &Cluster,
    querier: &Querier,
    queries: &[&str],
    t_ms: i64,
    tenants: &[Option<&str>],
) -> (Vec<String>, [u64; 2]) {
    let sizes = Vec::from_iter(queries.iter().map(|_| Arc::new(SelectSizes::default())));
    let answer = async |at: usize| {
        let (query, t_ms) = (queries[at], t_ms + 40_000 * at as i64);
        let tenants =
            tenants[at % tenants.len()].map(|tenant| restrict(tenant, &mut Vec::new()).as_ref().clone());
        let request = QueryRequest {
            query: query.to_owned(),
            start_ms: t_ms,
            end_ms: t_ms,
            step_ms: 0,
            lookback_ms: None,
            timeout_ms: None,
            partial: None,
            options: QueryOptions { tenants, ..QueryOptions::default() },
        };
        let mut query = querier.prepare(request).await.unwrap();
        querier.share_selects(&mut query, &sizes[at]).await;
        let response = querier.evaluate(&query, (t_ms, t_ms), &querier.setup(Default::default())).await;
        format!("{:?}", response.map(|r| (r.output.value, r.output.warnings, r.output.infos, r.gaps)))
    };
    let served = || c.nodes[1].local_querier.served.fragments.swap(0, Ordering::SeqCst);
    // No size is known at the first evaluation.
    let (alone, served_alone) = (join_all((0..queries.len()).map(&answer)).await, served());
    let together = join_all((0..queries.len()).map(&answer)).await;
    for (at, query) in queries.iter().enumerate() {
        assert_eq!(together[at], alone[at], "{query} of {queries:?} at {t_ms} for {tenants:?}");
    }
    (together, [served_alone, served()])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_groups_give_the_bits_of_single_queries() {
    let (mut alone, mut shared) = (0, 0);
    for seed in 3..8 {
        let (c, mut random) = (cluster(seed).await, Random(seed << 40));
        let querier = querier(&c, 1_000_000);
        for minutes in [33, 93, 118, 125, 157, 170] {
            let queries = Vec::from_iter((0..16).map(|_| random.one_of(&QUERIES)));
            let tenants =
                [(); 2].map(|()| random.one_of(&[None, Some("default"), Some("t1"), Some("default|t1")]));
            let (_, served) = compare(&c, &querier, &queries, minutes * 60_000, &tenants).await;
            (alone, shared) = (alone + served[0], shared + served[1]);
        }
    }
    assert!(3 * shared < 2 * alone, "{shared} requests instead of {alone}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_asks_once_and_each_query_keeps_its_limit_and_its_warning() {
    let head = |_| Head { series: (0..30).map(|n| made(n, 0)).collect(), ..Head::default() };
    let mut c = Cluster::start(0, 0, FragmentLimits::default(), (0..3).map(head).collect()).await;
    c.wait_for_all_heads();
    let queries = ["m{n='1'}", "sum(m{n=~'[1-4]'})", "m{n=~'1[0-9]'}"];
    assert_eq!(compare(&c, &querier(&c, 100), &queries, HOUR, &[None]).await.1, [3, 1]);
    // What they have in common matches more series than one of them may read.
    let unrelated = ["m{n='1'}", "{n=~'[12]'}", "m{n=~'.7'}", "other{job!='a'}"];
    assert_eq!(compare(&c, &querier(&c, 5), &unrelated, HOUR, &[None]).await.1, [4, 1]);

    let limited = querier(&c, 5);
    let (answers, _) = compare(&c, &limited, &queries, HOUR, &[None]).await;
    let stats = &limited.coordinator().stats;
    let outcomes = || [&stats.shared, &stats.share_failed].map(|count| count.swap(0, Ordering::SeqCst));
    assert_eq!(outcomes(), [2, 0], "the select that has failed stays alone");
    assert_eq!(Vec::from_iter(answers.iter().map(|answer| answer.starts_with("Ok"))), [true, true, false]);
    compare(&c, &limited, &["m{n=~'[1-4]'}", "m{n=~'[5-8]'}"], HOUR, &[None]).await;
    assert_eq!(outcomes(), [0, 2], "together they exceed the limit");

    c.nodes[2].addr = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let (answers, _) = compare(&c, &querier(&c, 100), &queries, HOUR, &[None]).await;
    assert!(answers.iter().all(|answer| answer.contains("MissingRange")), "{answers:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_missing_range_concerns_only_the_selects_that_reach_it() {
    let head = |_| Head { series: vec![made(1, 0)], ..Head::default() };
    let mut c = Cluster::start(0, 0, FragmentLimits::default(), (0..3).map(head).collect()).await;
    c.unreplicated = vec![("c", HOUR / 4, HOUR / 2)];
    c.nodes[2].addr = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let queries = ["rate(m[5m])", "rate(m[40m])", "rate(m[1h])"];
    let (answers, served) = compare(&c, &querier(&c, 100), &queries, HOUR, &[None]).await;
    assert_eq!(
        Vec::from_iter(answers.iter().map(|answer| answer.contains("MissingRange"))),
        [false, true, true]
    );
    assert_eq!(served, [3, 1]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn unrelated_selects_share_blocks_beside_one_that_is_large_only_on_a_peer() {
    let head = |series| Head { series: (0..series).map(|n| made(n, 2)).collect(), ..Head::default() };
    let mut c = Cluster::start(2, 1500, FragmentLimits::default(), [0, 1500, 0].map(head).into()).await;
    c.wait_for_all_heads();
    let queries =
        ["rate(m{n='1'}[2h])", "rate(m{n=~'[12]'}[3h])", "rate({job='j0',n=~'.3'}[2h])", "sum(rate(m[2h]))"];
    let querier = querier(&c, 100_000);
    let (answers, _) = compare(&c, &querier, &queries, 3 * HOUR, &[None]).await;
    assert!(answers.iter().all(|answer| answer.contains("Float")), "{answers:?}");
    let stats = &querier.coordinator().stats;
    assert_eq!([&stats.shared, &stats.share_failed].map(|count| count.load(Ordering::SeqCst)), [3, 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_is_small_only_if_all_its_selectors_together_are() {
    let head =
        Head { series: (0..100).map(|n| made(n, 0)).collect(), tells_size: true.into(), ..Head::default() };
    let c = Cluster::start(0, 0, FragmentLimits::default(), vec![head]).await;
    let kind = |selectors| {
        let needed = vec![vec![Matcher::equal("__name__", "m")]; selectors].into();
        c.nodes[0]
            .local_querier
            .request_kind(&FragmentRequest { needed, ..want(1).fragment(true, Vec::new(), false) }, &[])
    };
    assert_eq!([10, 11].map(kind), [RequestKind::Small, RequestKind::Head]);
}
