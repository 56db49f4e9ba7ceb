//! Parts of queries evaluated on three nodes: the same bits as from chunks, and chunks whenever something is off.

use crate::nodes;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_chunk::{SeriesChunks, encode, encode_xor};
use koios_cluster::ownership::replica_placement::series_key_of_hash;
use koios_model::{FloatHistogram, ReplicaSlot, SampleColumns};
use koios_promql::{HelperTask, HelperThreads, QueryControl, QueryOutput, QueryParams, QueryPlan, parse};
use koios_query::request::fragment::SeriesForm;
use koios_query::{
    Coordinator, FetchedInput, FragmentLimits, QueryError, QueryInput, QueryTrace, SelectParams,
};
use nodes::{Cluster, HOUR, Head, made, want};

const EXPRESSIONS: [&str; 24] = [
    "count(m)",
    "count by (job) (rate(m[10m]))",
    "min by (job) (m)",
    "max without (n) (increase(m[30m]))",
    "group(m{job=\"j1\"})",
    "sum by (job) (rate(m[1h]))",
    "avg(avg_over_time(m[2h]))",
    "topk(2, m)",
    "bottomk by (job) (1, delta(m[40m]))",
    "quantile(0.3, m * 2)",
    "stddev by (job) (-m)",
    "m{n=\"3\"} / on () group_left () sum(m)",
    "max(m) - min(m) + count(m > 10)",
    "sort_desc(sum by (n) (m offset 30m))",
    "max by (job) (m) == on (job) max by (job) (m) ",
    "sum by (job) (rate(m[10m])) / scalar(sum(rate(m[10m])))",
    "rate(m[10m]) > on (job) group_left () avg by (job) (rate(m[10m]))",
    "sum by (job) (m * on (n) group_left () m offset 1m)",
    "nothing_here",
    "sum(max_over_time(rate(m[10m])[20m:]))",
    "max_over_time(sum by (job) (m)[30m:7m] offset 1m)",
    "count(m > scalar(avg(m @ 9000)))",
    "max(time() - timestamp(m))",
    "absent(m > 700) or label_replace(m, 'x', '$1', 'n', '(.).*')",
];

/// Nobody helps.
struct Alone;

impl HelperThreads for Alone {
    fn max_jobs(&self) -> usize {
        0
    }

    fn spawn(&self, _: HelperTask) {}
}

/// A select of a plan, with the limits, tenants and replicas of `base`.
fn select_want(plan: &QueryPlan, input: usize, params: &QueryParams, base: &SelectParams) -> SelectParams {
    let s = &plan.selects()[input];
    let mut reader = base.reader.clone().for_select(plan, s, params.lookback_ms, base.max_resolution_ms);
    let mut matchers = s.matchers.clone();
    reader.tenants = reader.tenants.map(|scope| Arc::new(scope.restrict(&mut matchers)));
    SelectParams { mint: s.min_time_ms, maxt: s.max_time_ms, matchers, reader, ..base.clone() }
}

/// How the inputs of a query are fetched.
#[derive(Clone, Copy, PartialEq)]
pub enum Way {
    AllCopies,
    /// By pushdown if possible, however small they are.
    Pushdown,
    /// As the querier does.
    BySize,
}

/// The answer as text, how many inputs were read by pushdown, and how many there are.
async fn answer(
    c: &Cluster,
    a: &Coordinator,
    query: &str,
    params: &QueryParams,
    way: Way,
) -> (String, usize, usize) {
    answer_with(c, a, query, params, way, &want(1)).await
}

/// As `answer`, with selects like `base`.
pub async fn answer_with(
    c: &Cluster,
    a: &Coordinator,
    query: &str,
    params: &QueryParams,
    way: Way,
    base: &SelectParams,
) -> (String, usize, usize) {
    let plan = Arc::new(QueryPlan::new(&parse(query).unwrap(), params).unwrap());
    let (view, parts) = (c.view("a"), plan.pushdown_parts());
    let (mut pushed, mut inputs, mut count) = (Vec::new(), Vec::<Box<dyn koios_promql::SeriesSet>>::new(), 0);
    for select in plan.selects() {
        let want = select_want(&plan, select.id, params, base);
        let input = QueryInput {
            query,
            params,
            select: select.id,
            part: parts.iter().find(|part| part.input == select.id),
        };
        let fetched = match way {
            Way::AllCopies => None,
            Way::Pushdown => a.push_down(&view, input, &want, 600).await.unwrap(),
            Way::BySize => Some(a.fetch_input(&view, input, &want).await.unwrap()),
        };
        count += usize::from(fetched.is_some());
        inputs.push(match fetched {
            Some(FetchedInput::Rows(part, rows, _)) => {
                pushed.push((part, rows));
                Box::<koios_promql::MemorySet>::default()
            }
            Some(FetchedInput::Series(selected)) => Box::new(selected.series),
            None => Box::new(a.select(&view, &want, SeriesForm::Chunks).await.unwrap().series),
        });
    }
    let output = plan.evaluate_parallel(inputs, pushed, &QueryControl::new(), Arc::new(Alone));
    let QueryOutput { value, warnings, infos, .. } = output.unwrap();
    (format!("{value:?} {warnings:?} {infos:?}"), count, plan.selects().len())
}

/// Instant, coarse and fine.
fn moments() -> [QueryParams; 3] {
    [
        QueryParams::instant(4 * HOUR + 17_000),
        QueryParams::range(HOUR, 5 * HOUR, 20 * 60_000),
        QueryParams::range(HOUR, 3 * HOUR, 60_000),
    ]
}

async fn six_hours() -> Cluster {
    let mut c = Cluster::start(6, 12, FragmentLimits::default(), Vec::new()).await;
    c.heads_from = Some(100 * HOUR);
    c
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn rows_and_chunks_give_the_same_bits() {
    let c = six_hours().await;
    let a = c.coordinator(0);
    let (mut pushed, mut possible) = (0, 0);
    for query in EXPRESSIONS {
        for params in moments() {
            let chunks = answer(&c, &a, query, &params, Way::AllCopies).await;
            let rows = answer(&c, &a, query, &params, Way::Pushdown).await;
            assert_eq!(rows.0, chunks.0, "{query}");
            (pushed, possible) = (pushed + rows.1, possible + rows.2);
        }
    }
    assert_eq!(pushed, possible);
    let as_rows = a.stats.pushed.load(Ordering::Relaxed) as usize;
    assert!(as_rows * 3 > possible * 2 && as_rows <= possible, "{as_rows} of {possible} parts");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn whatever_is_off_means_chunks() {
    let mut c = six_hours().await;
    let a = c.coordinator(0);
    let (query, params) = ("count by (job) (m)", moments()[0].clone());
    let (right, pushed, _) = answer(&c, &a, query, &params, Way::Pushdown).await;
    assert_eq!(pushed, 1);

    c.heads_from = None;
    let (got, pushed, _) = answer(&c, &a, query, &params, Way::Pushdown).await;
    assert_eq!((got, pushed), (right.clone(), 1), "heads may hold some of it");
    c.heads_from = Some(100 * HOUR);

    c.nodes[2].pool.full.store(true, Ordering::SeqCst);
    let (got, pushed, _) = answer(&c, &a, query, &params, Way::Pushdown).await;
    assert_eq!((got, pushed), (right.clone(), 0), "one has no room");
    c.nodes[2].pool.full.store(false, Ordering::SeqCst);
    assert!(a.stats.push_declined.load(Ordering::Relaxed) > 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_peer_of_before_is_asked_for_chunks() {
    let mut c = Cluster::start_with(6, 12, FragmentLimits::default(), Vec::new(), &["b"]).await;
    c.heads_from = Some(100 * HOUR);
    let a = c.coordinator(0);
    for query in EXPRESSIONS {
        let (got, pushed, _) = answer(&c, &a, query, &moments()[0], Way::Pushdown).await;
        assert_eq!(pushed, 0, "{query}");
        assert_eq!(got, answer(&c, &a, query, &moments()[0], Way::AllCopies).await.0);
    }
    assert!(!a.peers.reachability().is_ejected("b", 1), "it is only old");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn what_this_nodes_own_head_still_has_is_not_overlooked() {
    let head = Head { series: vec![made(99, 4)], ..Head::default() };
    let mut c = Cluster::start(6, 12, FragmentLimits::default(), vec![head]).await;
    c.heads_from = Some(100 * HOUR);
    let a = c.coordinator(0);
    let (got, pushed, _) = answer(&c, &a, "count(m)", &moments()[0], Way::Pushdown).await;
    assert_eq!(pushed, 1);
    assert!(got.contains("13.0"), "twelve in blocks, one in the head: {got}");
}

/// What a node has of series `n` in hour 2. `fate` decides on its slot and on what it lacks.
fn copy_of(n: usize, fate: u64) -> SeriesChunks {
    let (mut samples, slot) = (SampleColumns::default(), u8::from(fate % 8 == 1));
    let lacks = |k: i64| fate % 8 > 5 && (k + (fate >> 8) as i64 % 60) % 60 < 12;
    for k in (0..60).filter(|k| !lacks(*k)) {
        let (t, v) = (2 * HOUR + k * 60_000, (n as i64 * 31 + k * k + i64::from(slot)) as f64 / 3.0);
        if n % 20 == 19 {
            samples.push_histogram(t, Arc::new(FloatHistogram { sum: v, ..FloatHistogram::default() }));
        } else {
            samples.push(t, if fate % 8 == 2 && k == 30 { koios_model::stale_nan() } else { v });
        }
    }
    SeriesChunks { slot: ReplicaSlot(slot), chunks: encode(&samples, 25), ..made(n, 2) }
}

/// Two hours in blocks, then heads. One copy in `odd` of each head is missing or differs.
async fn with_heads(seed: u64, series: usize, odd: u64) -> Cluster {
    let head = |node: u64| {
        let copy = |n: usize| {
            let fate = xxhash_rust::xxh3::xxh3_64_with_seed(&n.to_le_bytes(), 3 * seed + node);
            let fate = if (fate >> 32).is_multiple_of(odd) { fate } else { 0 };
            // Scraped series have no groups, so only every other cluster has them.
            let fate = if fate % 8 == 1 && seed.is_multiple_of(2) { 0 } else { fate };
            (fate % 8 != 3).then(|| copy_of(n, fate))
        };
        Head { series: (6..6 + series).filter_map(copy).collect(), ..Head::default() }
    };
    Cluster::start(2, 12, FragmentLimits::default(), (0..3).map(head).collect()).await
}

/// In the heads, and partly in blocks.
fn recent_moments() -> [QueryParams; 3] {
    [
        QueryParams::instant(2 * HOUR + 1_830_000),
        QueryParams::range(2 * HOUR + 600_000, 3 * HOUR, 15_000),
        QueryParams::range(HOUR, 3 * HOUR, 7 * 60_000),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn copies_that_differ_in_any_way_are_read_once_also_without_a_node() {
    let check = async |seed: u64| {
        let mut c = with_heads(seed, 60, [1, 1, 12, 12][seed as usize % 4]).await;
        // It refuses connections, and keeps the nodes of other tests from its port.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        if seed >= 6 {
            c.nodes[2].addr = closed.local_addr().unwrap();
        }
        let a = c.coordinator(0);
        let more =
            ["m", "m * on (n) group_left (job) m offset 1m", "max_over_time(m[20m:3m])", "min(m * -0)"];
        for (query, params) in EXPRESSIONS.iter().chain(&more).flat_map(|q| recent_moments().map(|p| (q, p)))
        {
            let (got, pushed, inputs) = answer(&c, &a, query, &params, Way::Pushdown).await;
            assert_eq!(pushed, inputs, "seed {seed}: {query}");
            assert!(
                got == answer(&c, &a, query, &params, Way::AllCopies).await.0,
                "seed {seed}: {query} {params:?}"
            );
        }
    };
    futures::future::join_all((0..8).map(check)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn five_nodes_read_each_series_once_also_where_the_ring_has_not_put_it() {
    let node = |name: &str| Arc::new(koios_test_members::member(name, "z", 1));
    let ring = ["a", "b", "c", "d", "e"].map(node);
    for odd in [u64::MAX, 40, 2] {
        let head = |at: u64| {
            let copy = |n: usize| {
                let fate = xxhash_rust::xxh3::xxh3_64_with_seed(&n.to_le_bytes(), at);
                let owners =
                    koios_cluster::owners(&ring, series_key_of_hash("", made(n, 2).labels.hash64()), 3);
                let is_odd = (fate >> 32).is_multiple_of(odd) && fate % 8 != 1;
                let is_here = owners.contains(&ring[at as usize]) != (is_odd && fate % 8 == 3);
                is_here.then(|| copy_of(n, if is_odd { fate } else { 0 }))
            };
            Head { series: (0..300).filter_map(copy).collect(), ..Head::default() }
        };
        let c = Cluster::start(0, 0, FragmentLimits::default(), (0..5).map(head).collect()).await;
        let a = c.coordinator(0);
        for (query, params) in ["m", "count(m)", "sum by (job) (rate(m[1h]))"].iter().zip(recent_moments()) {
            let (got, pushed, _) = answer(&c, &a, query, &params, Way::Pushdown).await;
            assert!(
                pushed == 1 && got == answer(&c, &a, query, &params, Way::AllCopies).await.0,
                "{odd}: {query}"
            );
        }
    }
}

/// The series or rows that each node has sent, by the kind of source.
fn sent(trace: &QueryTrace) -> Vec<(String, u64)> {
    let sources = trace.sources().into_iter().filter(|(_, cost)| cost.series > 0);
    sources.map(|((node, kind), cost)| (format!("{node} {kind}"), cost.series)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn the_size_of_the_whole_query_decides_and_only_what_differs_travels() {
    let one = |n: usize, samples: i64| {
        let mut columns = SampleColumns::default();
        (0..samples).for_each(|k| columns.push(k * 60_000, n as f64 / 7.0));
        SeriesChunks { chunks: encode_xor(&columns, 25), ..made(n, 0) }
    };
    let head = |series: usize, short: usize| Head {
        series: (0..series).map(|n| one(n, if n == short { 2 } else { 3 })).collect(),
        ..Head::default()
    };
    let all_equal = usize::MAX;
    for (heads, query, want) in [
        ([(0, all_equal), (50, all_equal), (50, all_equal)], "sum(m)", &[("b head", 50), ("c head", 50)][..]),
        (
            [(0, all_equal), (1500, all_equal), (1500, all_equal)],
            "sum(m)",
            &[("b pushdown", 1), ("c pushdown", 1)],
        ),
        ([(300, all_equal); 3], "m", &[("a head", 300)]),
        ([(300, all_equal), (300, all_equal), (300, 7)], "sum(m)", &[("a head", 300), ("c head", 1)]),
        ([(11_000, all_equal); 3], "sum(m)", &[("a pushdown", 1), ("b pushdown", 1), ("c pushdown", 1)]),
    ] {
        let heads = heads.map(|(series, short)| head(series, short)).into();
        let c = Cluster::start(0, 0, FragmentLimits::default(), heads).await;
        let (a, params, base) = (c.coordinator(0), QueryParams::instant(150_000), nodes::want(1));
        let (got, ..) = answer_with(&c, &a, query, &params, Way::BySize, &base).await;
        assert!(got == answer(&c, &a, query, &params, Way::AllCopies).await.0, "{query}");
        assert_eq!(
            sent(&base.trace),
            Vec::from_iter(want.iter().map(|(source, n)| ((*source).to_owned(), *n)))
        );
        assert!(!base.trace.has_failures());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn old_series_are_read_by_the_owner_of_their_block_unless_they_are_many_or_long() {
    for (series, samples, at_ms, is_pushed) in
        [(300, 60, 0, false), (1100, 60, 0, true), (300, 3600, 0, true), (300, 3600, HOUR, false)]
    {
        let chunks = koios_chunk::encode_floats((0..samples).map(|n| (n * HOUR / samples, 1.0)), 120);
        let all = (0..series).map(|n| SeriesChunks { chunks: chunks.clone(), ..nodes::made(n, 0) }).collect();
        let dir = tempfile::tempdir().unwrap();
        nodes::write_series(
            &dir.path().join("bucket"),
            koios_model::BlockId::from_parts(1, 1),
            0,
            Default::default(),
            all,
        );
        let mut c = Cluster::over(dir, FragmentLimits::default(), Vec::new(), &[]).await;
        c.heads_from = Some(100 * HOUR);
        let a = c.coordinator(0);
        answer(&c, &a, "sum(m)", &QueryParams::range(at_ms, HOUR, HOUR / 4), Way::BySize).await;
        assert_eq!(a.stats.pushed.load(Ordering::SeqCst) > 0, is_pushed, "{series} {samples} {at_ms}");
    }
}

/// Three nodes with these series in their heads, and no blocks.
pub async fn only_heads(heads: [Vec<SeriesChunks>; 3]) -> Cluster {
    let heads = heads.map(|series| Head { series, ..Head::default() });
    let mut c = Cluster::start(0, 0, FragmentLimits::default(), heads.into()).await;
    c.wait_for_all_heads();
    c
}

/// Whether the only select of a query at the end of the first hour is read by pushdown.
pub async fn is_pushed(
    c: &Cluster,
    a: &Coordinator,
    query: &str,
    base: &SelectParams,
) -> Result<bool, QueryError> {
    let params = &QueryParams::instant(HOUR - 1);
    let plan = QueryPlan::new(&parse(query).unwrap(), params).unwrap();
    let (parts, select) = (plan.pushdown_parts(), select_want(&plan, 0, params, base));
    let input = QueryInput { query, params, select: 0, part: parts.first() };
    Ok(a.push_down(&c.view("a"), input, &select, 600).await?.is_some())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn limits_hold_for_the_sum_of_all_holders_and_count_one_copy() {
    let two_thirds = |node: usize| Vec::from_iter((0..60).filter(|n| n % 3 != node).map(|n| made(n, 0)));
    let c = only_heads([0, 1, 2].map(two_thirds)).await;
    let a = c.coordinator(0);
    let bytes: u64 = (0..60).flat_map(|n| made(n, 0).chunks).map(|chunk| chunk.data.len() as u64).sum();
    let limited = |series_max, bytes_max| SelectParams { series_max, bytes_max, ..want(1) };
    for query in ["sum(rate(m[1h]))", "m[1h]"] {
        assert!(is_pushed(&c, &a, query, &limited(60, bytes)).await.unwrap(), "{query}");
        for (select, setting) in [
            (limited(59, bytes), "koios.query.max_series"),
            (limited(5, bytes), "koios.query.max_series"),
            (limited(60, bytes - 1), "koios.query.max_bytes"),
        ] {
            let refused = is_pushed(&c, &a, query, &select).await;
            assert!(
                matches!(&refused, Err(QueryError::Limit(limit)) if limit.text.contains(setting)),
                "{query}: {refused:?}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn holders_of_a_target_send_chunks_only_for_scrapes_in_another_slot() {
    let (query, params) = ("sum(sum_over_time(m[1h]))", QueryParams::instant(HOUR - 1));
    // The first holder has a gap in so many series, and so many in another slot.
    for (with_gap, in_other_slot) in [(0, 0), (4, 0), (0, 2), (4, 2)] {
        let scraped = |node: usize| {
            Vec::from_iter((0..30).map(|n: usize| {
                let slot = 1 + usize::from(node == 0 && n < in_other_slot);
                let mut chunks = made(n + 50 * slot, 0).chunks;
                if node == 0 && n < with_gap {
                    chunks.remove(1);
                }
                SeriesChunks { slot: ReplicaSlot(slot as u8), chunks, ..made(n, 0) }
            }))
        };
        let c = only_heads([Vec::new(), scraped(0), scraped(1)]).await;
        let (a, base) = (c.coordinator(0), want(1));
        let (got, pushed, _) = answer_with(&c, &a, query, &params, Way::Pushdown, &base).await;
        assert_eq!((got, pushed), (answer(&c, &a, query, &params, Way::AllCopies).await.0, 1));
        let sources = sent(&base.trace);
        let as_chunks = sources.iter().filter(|(source, _)| !source.ends_with("pushdown"));
        assert_eq!(as_chunks.map(|source| source.1).sum::<u64>(), in_other_slot as u64, "{sources:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_fallback_is_counted_and_named() {
    let c = only_heads([0, 1, 2].map(|n| vec![made(n, 0)])).await;
    let check = async |select: SelectParams, reason: &str, text: &str| {
        let a = c.coordinator(0);
        assert!(!is_pushed(&c, &a, "sum(m)", &select).await.unwrap(), "{reason}");
        assert_eq!(Vec::from_iter(a.stats.fallbacks().filter(|(_, n)| *n > 0)), [(reason, 1)]);
        let named = select.trace.fallbacks();
        assert!(named.len() == 1 && named[0].contains(text), "{named:?}");
    };
    let (a, select) = (c.coordinator(0), want(1));
    assert!(is_pushed(&c, &a, "sum(m)", &select).await.unwrap());
    assert!(select.trace.fallbacks().is_empty() && a.stats.fallbacks().all(|(_, n)| n == 0));

    check(SelectParams { exclude_local: true, ..want(1) }, "request", "leaves out this node").await;
    c.nodes[2].pool.full.store(true, Ordering::SeqCst);
    check(want(1), "node", "c: the pool is full").await;
    c.nodes[0].local_querier.catalogue.store(Arc::default());
    check(want(1), "missing_data", "data may be missing").await;
}
