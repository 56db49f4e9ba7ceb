//! Queries that share their selects give what each gives alone, with fewer requests.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::future::join_all;
use koios_model::Matcher;
use koios_model::clock::SystemClock;
use koios_promql::EvalLimits;
use koios_query::{
    FragmentLimits, FragmentRequest, Querier, QuerierLimits, QueryAdmission, QueryError, QueryOptions,
    QueryPermit, QueryRequest, ReplicaLabels, SharedSelects,
};
use koios_scheduler::QueryClass;
use koios_scheduler::request_queue::RequestKind;
use koios_tenant::TenantScope;

use crate::mixed_clusters::cluster;
use crate::nodes::{Cluster, HOUR, Head, Random, made, want};

const QUERIES: [&str; 23] = [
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
struct NoAdmission;

#[async_trait::async_trait]
impl QueryAdmission for NoAdmission {
    async fn admit(&self, _: QueryClass, _: u64) -> Result<QueryPermit, QueryError> {
        unreachable!()
    }

    fn record_answer(&self, _: u64, _: u64, _: u64) {}
}

fn querier(c: &Cluster, series_max: u64) -> Querier {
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
        partial_response: true,
    };
    let views = tokio::sync::watch::channel(c.view("a")).1;
    Querier::new(c.coordinator(0), views, Arc::new(NoAdmission), SystemClock::shared(), limits)
}

/// The answers, which must be the same in both ways, and the fragments that the second node has served alone and shared.
async fn compare(
    c: &Cluster,
    querier: &Querier,
    queries: &[&str],
    t_ms: i64,
    tenant: Option<&str>,
) -> (Vec<String>, [u64; 2]) {
    let shared = SharedSelects::default();
    let answer = async |query: &str, shares: bool| {
        let tenants = tenant.map(|tenant| TenantScope::new(tenant, "default"));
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
        if shares {
            querier.share_selects(&mut query, &shared).await;
        }
        let response = querier.evaluate(&query, (t_ms, t_ms), &querier.setup(Default::default())).await;
        format!("{:?}", response.map(|r| (r.output.value, r.output.warnings, r.output.infos, r.gaps)))
    };
    let served = || c.nodes[1].local_querier.served.fragments.swap(0, Ordering::SeqCst);
    let (alone, served_alone) = (join_all(queries.iter().map(|query| answer(query, false))).await, served());
    let together = join_all(queries.iter().map(|query| answer(query, true))).await;
    for (at, query) in queries.iter().enumerate() {
        assert_eq!(together[at], alone[at], "{query} of {queries:?} at {t_ms} for {tenant:?}");
    }
    (together, [served_alone, served()])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_groups_give_the_bits_of_single_queries() {
    let (mut alone, mut shared) = (0, 0);
    for seed in 3..8 {
        let (c, mut random) = (cluster(seed).await, Random(seed << 40));
        let querier = querier(&c, 1_000_000);
        for minutes in [33, 93, 125, 157, 170] {
            let queries = Vec::from_iter((0..10).map(|_| random.one_of(&QUERIES)));
            let tenant = random.one_of(&[None, Some("default"), Some("t1"), Some("default|t1")]);
            let (_, served) = compare(&c, &querier, &queries, minutes * 60_000, tenant).await;
            (alone, shared) = (alone + served[0], shared + served[1]);
        }
    }
    assert!(shared < alone, "{shared} requests instead of {alone}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_asks_once_and_each_query_keeps_its_limit_and_its_warning() {
    let head = |_| Head { series: (0..30).map(|n| made(n, 0)).collect(), ..Head::default() };
    let mut c = Cluster::start(0, 0, FragmentLimits::default(), (0..3).map(head).collect()).await;
    c.wait_for_all_heads();
    let queries = ["m{n='1'}", "sum(m{n=~'[1-4]'})", "m{n=~'1[0-9]'}"];
    assert_eq!(compare(&c, &querier(&c, 100), &queries, HOUR, None).await.1, [3, 1]);
    // What they have in common matches more series than one of them may read.
    let unrelated = ["m{n='1'}", "{n=~'[12]'}", "m{n=~'.7'}", "other{job!='a'}"];
    assert_eq!(compare(&c, &querier(&c, 5), &unrelated, HOUR, None).await.1, [4, 1]);

    let limited = querier(&c, 5);
    let (answers, _) = compare(&c, &limited, &queries, HOUR, None).await;
    assert_eq!(limited.coordinator().stats.share_failed.load(Ordering::SeqCst), 3);
    assert_eq!(Vec::from_iter(answers.iter().map(|answer| answer.starts_with("Ok"))), [true, true, false]);

    c.nodes[2].addr = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let (answers, _) = compare(&c, &querier(&c, 100), &queries, HOUR, None).await;
    assert!(answers.iter().all(|answer| answer.contains("MissingRange")), "{answers:?}");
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
