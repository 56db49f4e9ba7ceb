//! A pushdown is taken, and gives the bits of fetching all copies, over random mixes of what clusters hold.
//!
//! The first hour is in blocks that may be downsampled, the second in raw blocks, and the third in the heads.

use std::path::Path;

use koios_block::meta::ThanosMeta;
use koios_chunk::replicas::FIVE_MINUTES;
use koios_chunk::{Chunk, SeriesChunks, XorEncoder, encode_xor};
use koios_model::{BlockId, Labels, ReplicaSlot, SampleColumns, stale_nan};
use koios_promql::QueryParams;
use koios_query::{FragmentLimits, QueryTrace, ReplicaLabels, SampleReader, SelectParams, SeriesShard};
use koios_tenant::STORED_LABEL;

use crate::nodes::model::restrict;
use crate::nodes::{Cluster, HOUR, Head, NAMES, Random, in_seconds, want, write_series};
use crate::pushing::{Way, answer_with};

const SEEDS: u64 = 12;
const ROUNDS: usize = 24;
/// Samples in an hour.
const STEPS: usize = 12;
const QUERIES: [&str; 10] = [
    "m",
    "up",
    "count by (job) (m)",
    "sum by (job, replica, __tenant_id__) (rate(m[20m]))",
    "sum(count_over_time(m{job=\"scraped\"}[20m]))",
    "sum by (instance) (m{job=\"scraped\"})",
    "avg by (n) (increase(m{job=\"pushed\"}[20m]))",
    "min by (instance) (up)",
    "quantile(0.3, max_over_time(m[15m]))",
    "max_over_time(m[15m:4m])",
];

/// What an observer has of one moment.
#[derive(Clone, Copy, PartialEq)]
enum Scrape {
    Good,
    Failed,
    Missing,
}

/// Makes the series of one hour.
struct Hour<'a> {
    random: &'a mut Random,
    number: i64,
    resolution: i64,
    sources: usize,
}

/// The sources belong to three tenants, two at a time.
fn labels(name: &str, job: &str, source: usize, n: usize) -> Labels {
    let (instance, n, tenant) = (source.to_string(), n.to_string(), ["", "t1", "t2"][source / 2 % 3]);
    Labels::from_pairs([
        ("__name__", name),
        (STORED_LABEL, tenant),
        ("instance", instance.as_str()),
        ("job", job),
        ("n", n.as_str()),
    ])
}

impl Hour<'_> {
    /// Good scrapes. One time in `rarity`, a few in a row are `bad`.
    fn scrapes(&mut self, rarity: usize, bad: Scrape) -> [Scrape; STEPS] {
        let (mut scrapes, from) = ([Scrape::Good; STEPS], self.random.below(STEPS - 2));
        if self.random.below(rarity) == 0 {
            scrapes[from..=from + self.random.below(3)].fill(bad);
        }
        scrapes
    }

    /// Each slot and each offset of the times has values of its own.
    fn series(&self, labels: Labels, slot: u8, offset_ms: i64, scrapes: &[Scrape]) -> SeriesChunks {
        let (mut samples, is_up) = (SampleColumns::default(), labels.metric_name() == "up");
        let slope = 1.0 + (labels.hash64() % 97) as f64 / 7.0;
        for (k, scrape) in scrapes.iter().enumerate() {
            let start = self.number * HOUR + k as i64 * FIVE_MINUTES;
            let t = start + offset_ms;
            let v = 1.0 + f64::from(slot) + slope * (t % 5_000_000) as f64 / 1e5;
            match scrape {
                Scrape::Missing => {}
                _ if self.resolution > 0 => samples.push(start + FIVE_MINUTES - 1, v.round()),
                Scrape::Good => samples.push(t, if is_up { 1.0 } else { v }),
                Scrape::Failed => samples.push(t, if is_up { 0.0 } else { stale_nan() }),
            }
        }
        let chunks = if self.resolution == 0 {
            encode_xor(&samples, 5)
        } else {
            let bounds = (samples.times[0], samples.times[samples.len() - 1]);
            vec![Chunk::of_columns(
                bounds,
                &std::array::from_fn(|_| samples.clone()),
                &mut XorEncoder::default(),
            )]
        };
        SeriesChunks { labels, slot: ReplicaSlot(slot), chunks }
    }

    /// Targets on two holders, some in two slots, and some handed over. Each hour has fewer targets and fewer series of each.
    fn scrape(&mut self, nodes: &mut [Vec<SeriesChunks>]) {
        for (target, holder) in
            (self.number as usize..self.sources).flat_map(|target| [(target, 0u8), (target, 1)])
        {
            let owner = target + usize::from(holder);
            let slot = if target % 3 == 0 { holder } else { 0 };
            let mut parts = vec![(owner, self.scrapes(6, Scrape::Failed))];
            if self.random.below(4) == 0 {
                let (mut later, at) = (parts[0].1, 2 + self.random.below(STEPS - 4));
                parts[0].1[at..].fill(Scrape::Missing);
                later[..at - 1 + self.random.below(3)].fill(Scrape::Missing);
                parts.push((if target % 3 == 0 { owner + 1 } else { target + 2 }, later));
            }
            for (node, scrapes) in parts {
                for (name, n) in (self.number as usize..4).map(|n| ("m", n)).chain([("up", 0)]) {
                    let series = self.series(labels(name, "scraped", target, n), slot, 0, &scrapes);
                    // One node may take the place of both holders.
                    let stored = &mut nodes[node % nodes.len()];
                    if !stored.iter().any(|s| s.labels == series.labels && s.slot == series.slot) {
                        stored.push(series);
                    }
                }
            }
        }
    }

    /// HA pairs with gaps. Each replica is on three nodes, which may have missed a write.
    fn push(&mut self, nodes: &mut [Vec<SeriesChunks>]) {
        for source in self.number as usize..self.sources {
            for (replica, offset_ms, first) in [("a", 0, source), ("b", 70_000, source + source % 2)] {
                let sent = self.scrapes(3, Scrape::Missing);
                for node in first..first + 3 {
                    let mut stored = sent;
                    if self.random.below(15) == 0 {
                        stored[self.random.below(STEPS)] = Scrape::Missing;
                    }
                    let labels = labels("m", "pushed", source, source % 4).with("replica", replica);
                    let series = self.series(labels, 0, offset_ms, &stored);
                    nodes[node % nodes.len()].push(series);
                }
            }
        }
    }

    /// A block of one Prometheus of a pair. Koios has some of its series too.
    fn write_thanos(&mut self, bucket: &Path, replica: &str, offset_ms: i64) {
        let mut series = Vec::new();
        for (job, source) in ["scraped", "pushed", "thanos"].into_iter().flat_map(|job| [(job, 0), (job, 6)])
        {
            let scrapes = self.scrapes(2, Scrape::Missing);
            series.push(self.series(labels("m", job, source, 3), 0, offset_ms, &scrapes));
        }
        self.write(bucket, ThanosMeta::new("sidecar", [("replica", replica)]), series);
    }

    fn write(&mut self, bucket: &Path, mut thanos: ThanosMeta, series: Vec<SeriesChunks>) {
        thanos.downsample.resolution = self.resolution;
        let id = BlockId::from_parts(1, self.random.below(usize::MAX) as u128);
        write_series(bucket, id, self.number, thanos, series);
    }
}

pub async fn cluster(seed: u64) -> Cluster {
    cluster_of(14, seed).await
}

pub async fn cluster_of(sources: usize, seed: u64) -> Cluster {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random(seed << 32));
    let names = &NAMES[..if seed.is_multiple_of(2) { 3 } else { 5 }];
    let bucket = |node: usize| dir.path().join(if seed.is_multiple_of(3) { names[node] } else { "bucket" });
    let mut heads = Vec::new();
    for number in 0..3 {
        let resolution = if number == 0 && seed % 4 < 2 { FIVE_MINUTES } else { 0 };
        let mut hour = Hour { random: &mut random, number, resolution, sources };
        let mut nodes = vec![Vec::new(); names.len()];
        hour.scrape(&mut nodes);
        hour.push(&mut nodes);
        if number == 2 {
            heads.extend(nodes.into_iter().map(|series| Head { series, ..Head::default() }));
            break;
        }
        for (node, series) in nodes.iter().enumerate() {
            for (slot, label) in [(0, "0"), (1, "1")] {
                let of_slot = series.iter().filter(|s| s.slot == ReplicaSlot(slot)).cloned().collect();
                hour.write(&bucket(node), ThanosMeta::new("koios", [("replica", label)]), of_slot);
            }
        }
        if seed >= 4 {
            for (replica, offset_ms) in [("x", 20_000), ("y", 130_000)] {
                let node = hour.random.below(names.len());
                hour.write_thanos(&bucket(node), replica, offset_ms);
            }
        }
    }
    let mut cluster = Cluster::over(dir, FragmentLimits::default(), heads, &[]).await;
    cluster.warming = [None, Some("a"), Some("b"), None, None][seed as usize % 5];
    cluster.wait_for_all_heads();
    cluster
}

fn random_select(random: &mut Random) -> SelectParams {
    let (names, is_named) = (["replica".to_owned()].into(), random.below(3) > 0);
    let tenants = random.one_of(&[None, None, Some("default"), Some("t1"), Some("default|t2"), Some("*")]);
    let shard = SeriesShard { index: 0, count: 2, by: true, labels: vec!["instance".to_owned()] };
    let reader = SampleReader {
        replica_labels: ReplicaLabels { names, is_named, ..ReplicaLabels::default() },
        keep_replicas: random.below(4) == 0,
        shard: (random.below(8) == 0).then_some(shard),
        tenants: tenants.map(|tenants| restrict(tenants, &mut Vec::new())),
        ..SampleReader::default()
    };
    SelectParams { reader, max_resolution_ms: FIVE_MINUTES, deadline: in_seconds(120), ..want(3) }
}

/// Returns the number of queries for which other nodes have sent rows.
async fn check(c: &Cluster, seed: u64) -> usize {
    let (a, mut random, mut with_rows) = (c.coordinator(0), Random(seed << 40), 0);
    let moments = [
        QueryParams::instant(2 * HOUR + 37 * 60_000),
        QueryParams::range(2 * HOUR + 25 * 60_000, 2 * HOUR + 50 * 60_000, 60_000),
        QueryParams::instant(HOUR + 33 * 60_000),
        QueryParams::range(HOUR + 40 * 60_000, 3 * HOUR + FIVE_MINUTES, FIVE_MINUTES),
        QueryParams::range(20 * 60_000, 3 * HOUR + FIVE_MINUTES, FIVE_MINUTES),
    ];
    for round in 0..ROUNDS {
        let (query, params) = (QUERIES[round % QUERIES.len()], &moments[random.below(moments.len())]);
        let select = random_select(&mut random);
        let case =
            format!("seed {seed}, round {round}: {query} from {} with {:?}", params.start_ms, select.reader);
        let untraced = SelectParams { trace: QueryTrace::default(), ..select.clone() };
        let (right, ..) = answer_with(c, &a, query, params, Way::AllCopies, &untraced).await;
        let (got, pushed, inputs) = answer_with(c, &a, query, params, Way::Pushdown, &select).await;
        assert_eq!(pushed, inputs, "{case}: {:?}", select.trace.fallbacks());
        assert_eq!(got, right, "{case}");
        let mut sources = select.trace.sources().into_iter();
        with_rows += usize::from(
            sources.any(|((node, kind), cost)| node != "a" && kind == "pushdown" && cost.series > 0),
        );
    }
    with_rows
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_pushdown_is_taken_and_gives_the_bits_of_all_copies() {
    let clusters = futures::future::join_all((0..SEEDS).map(cluster)).await;
    let checks = clusters.iter().zip(0..SEEDS).map(|(c, seed)| check(c, seed));
    let with_rows = futures::future::join_all(checks).await;
    assert!(with_rows.iter().all(|queries| *queries >= ROUNDS / 4), "{with_rows:?}");
}

/// `b` and `c` scrape for six hours. In one of them, `a` takes the place of `b` for a while.
#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn without_a_shared_bucket_only_the_blocks_of_a_handover_travel() {
    let (dir, mut random) = (tempfile::tempdir().unwrap(), Random(1));
    for number in 0..6 {
        let mut hour = Hour { random: &mut random, number, resolution: 0, sources: 1 };
        let handover = if number == 2 { 3 } else { 0 };
        let parts = [("a", 0, 0..handover), ("b", 0, handover..STEPS), ("c", 0, 0..STEPS)];
        for (node, slot, good) in parts.into_iter().filter(|part| !part.2.is_empty()) {
            let mut scrapes = [Scrape::Missing; STEPS];
            scrapes[good].fill(Scrape::Good);
            let series =
                (0..10).map(|n| hour.series(labels("m", "scraped", 0, n), slot, 0, &scrapes)).collect();
            let thanos = ThanosMeta::new("koios", [("replica", slot.to_string().as_str())]);
            hour.write(&dir.path().join(node), thanos, series);
        }
    }
    let mut c = Cluster::over(dir, FragmentLimits::default(), Vec::new(), &[]).await;
    c.wait_for_all_heads();
    let (a, params, select) = (c.coordinator(0), QueryParams::range(HOUR, 6 * HOUR, HOUR), want(6));
    let query = "sum(sum_over_time(m[1h]))";
    let (right, ..) = answer_with(&c, &a, query, &params, Way::AllCopies, &want(6)).await;
    assert_eq!(answer_with(&c, &a, query, &params, Way::Pushdown, &select).await, (right, 1, 1));
    let sent = select.trace.sources().into_iter().filter(|((_, kind), _)| *kind != "pushdown");
    // Each series is computed on `b` or on `c`, and the two other nodes send their block of that hour.
    assert_eq!(sent.map(|(_, cost)| cost.series).sum::<u64>(), 20);
}
