//! True series, and their samples spread at random over replicas, copies and resolutions.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockMetaExtras, BlockWriter};
use koios_chunk::replicas::{FIVE_MINUTES, HOUR};
use koios_cluster_tests::test_blocks::START_MS;
use koios_compact::{MergeOptions, downsample_block};
use koios_model::histogram::{BucketSpan, Buckets};
use koios_model::{BlockId, FloatHistogram, Labels, SampleColumns};
use koios_simulator::rng::Rng;

pub const INTERVAL_MS: i64 = 30_000;
/// A counter grows by at most this much from one sample to the next.
pub const STEP_MAX: u64 = 10;
/// Each block has this many hours.
const HOURS: i64 = 4;
/// Blocks in a row. The time after them is pushed.
const PERIODS: i64 = 3;
const PUSHED_MS: i64 = HOUR / 2;
pub const END_MS: i64 = START_MS + PERIODS * HOURS * HOUR + PUSHED_MS;
/// The second Prometheus of a pair scrapes this much later.
const PAIR_OFFSET_MS: i64 = 10_000;

type Samples = Vec<(i64, f64)>;

/// One true series.
#[derive(Debug)]
pub struct Case {
    pub samples: Samples,
    pub is_histogram: bool,
    /// How often a reader may have to change between replicas with different timestamps.
    pub switches: usize,
}

/// The `source` of blocks, their label `replica`, and a number for copies.
type Stream = (&'static str, &'static str, u8);

#[derive(Default)]
pub struct Layout {
    pub cases: Vec<Case>,
    /// Series for remote write: case, value of `prometheus_replica`, samples.
    pub pushed: Vec<(usize, &'static str, Samples)>,
    blocks: BTreeMap<(i64, Stream), BTreeMap<Labels, SampleColumns>>,
}

fn true_samples(rng: &mut Rng, end_ms: i64) -> Samples {
    let (mut samples, mut value, mut t) = (Vec::new(), 1000, START_MS + 5000);
    while t < end_ms {
        value = if rng.below(150) == 0 { 0 } else { value } + rng.below(STEP_MAX + 1);
        samples.push((t, value as f64));
        t += INTERVAL_MS * if rng.below(300) == 0 { 2 + rng.below(20) as i64 } else { 1 };
    }
    samples
}

fn columns(samples: &[(i64, f64)], is_histogram: bool) -> SampleColumns {
    let mut columns = SampleColumns::default();
    for &(t, v) in samples {
        if is_histogram {
            let positive = Buckets { spans: vec![BucketSpan { offset: 0, length: 1 }], counts: vec![v] };
            columns.push_histogram(
                t,
                Arc::new(FloatHistogram { count: v, sum: v, positive, ..Default::default() }),
            );
        } else {
            columns.push(t, v);
        }
    }
    columns
}

impl Layout {
    pub fn new(rng: &mut Rng, cases: usize) -> Self {
        let mut layout = Self::default();
        for case in 0..cases {
            let is_histogram = case % 3 == 2;
            let samples = true_samples(rng, if is_histogram { END_MS - PUSHED_MS } else { END_MS });
            layout.cases.push(Case { samples: samples.clone(), is_histogram, switches: 0 });
            layout.add((-1, ("koios", "0", 0)), ("truth", case, ""), &samples);
            (0..PERIODS).for_each(|period| layout.spread(rng, case, period));
            let pushed = Vec::from_iter(samples.into_iter().filter(|(t, _)| *t >= END_MS - PUSHED_MS));
            let senders: &[_] = if case % 2 == 0 { &[("", 0)] } else { &[("a", 0), ("b", PAIR_OFFSET_MS)] };
            for (replica, offset) in senders.iter().filter(|_| !pushed.is_empty()) {
                layout.pushed.push((case, replica, pushed.iter().map(|(t, v)| (t + offset, *v)).collect()));
            }
            layout.cases[case].switches += senders.len() - 1;
        }
        layout
    }

    fn add(
        &mut self,
        block: (i64, Stream),
        (name, case, replica): (&str, usize, &str),
        samples: &[(i64, f64)],
    ) {
        let labels = [("__name__", name), ("case", &case.to_string()), ("prometheus_replica", replica)];
        let columns = columns(samples, self.cases[case].is_histogram);
        self.blocks.entry(block).or_default().insert(Labels::from_pairs(labels), columns);
    }

    /// Gives the samples of a period to two replicas or copies. Each has a hole or an end where the other has none.
    fn spread(&mut self, rng: &mut Rng, case: usize, period: i64) {
        let start = START_MS + period * HOURS * HOUR;
        let all = self.cases[case].samples.clone();
        let part = |hours: std::ops::Range<i64>, hole: (i64, i64), offset: i64| -> Samples {
            let is_in =
                |t: i64| hours.contains(&(t - start).div_euclid(HOUR)) && !(hole.0..hole.1).contains(&t);
            all.iter().filter(|(t, _)| is_in(*t)).map(|(t, v)| (t + offset, *v)).collect()
        };
        let mut hole = |hour: i64| {
            let from = start + hour * HOUR + rng.below(HOUR as u64 / 2) as i64;
            (from, from + rng.below(HOUR as u64 / 2) as i64)
        };
        let holes = [hole(1), hole(2)];
        let two = |offset| [part(0..HOURS, holes[0], 0), part(0..HOURS, holes[1], offset)];
        let pieces = [part(0..3, holes[0], 0), part(1..HOURS, holes[1], 0)];
        // The last period is Koios' own: a series of Thanos alone is read as Thanos reads it. Even cases have no pairs.
        let kinds: &[u8] = [[&[0, 1, 2][..], &[0, 1]], [&[0, 1, 2, 3, 4], &[0, 1, 3]]][case % 2]
            [usize::from(period + 1 == PERIODS)];
        let kind = kinds[rng.below(kinds.len() as u64) as usize];
        let (streams, replicas, samples) = match kind {
            0 => ([("koios", "0", 0), ("koios", "1", 0)], ["", ""], two(0)),
            1 => ([("koios", "0", 0), ("koios", "0", 1)], ["", ""], pieces),
            2 => ([("sidecar", "a", 0), ("sidecar", "a", 1)], ["", ""], pieces),
            3 => ([("koios", "0", 0), ("koios", "0", 0)], ["a", "b"], two(PAIR_OFFSET_MS)),
            _ => ([("sidecar", "a", 0), ("sidecar", "b", 0)], ["", ""], two(PAIR_OFFSET_MS)),
        };
        self.cases[case].switches += if kind > 2 { 3 } else { 0 };
        for at in 0..2 {
            self.add((period, streams[at]), ("m", case, replicas[at]), &samples[at]);
        }
    }

    /// Writes the blocks, each into one of the buckets. With `is_downsampled`, each is left in some of the three
    /// resolutions. `truth` is left in all: raw in the first bucket, downsampled in the last.
    pub fn write(&self, rng: &mut Rng, buckets: &[PathBuf], is_downsampled: bool) {
        buckets.iter().for_each(|bucket| std::fs::create_dir_all(bucket).unwrap());
        let bucket = &buckets[0];
        for (((period, (source, replica, _)), series), number) in self.blocks.iter().zip(0..) {
            let ids = [0, 1, 2].map(|level| BlockId::from_parts(START_MS as u64, number * 3 + level));
            let mut writer = BlockWriter::create(bucket, ids[0]).unwrap();
            series.iter().for_each(|(labels, columns)| {
                writer.add_series(labels, &koios_chunk::encode(columns, 120)).unwrap()
            });
            let labels =
                [("cluster", "eu"), ("replica", replica)].map(|(n, v)| (n.to_owned(), v.to_owned())).into();
            let thanos = Some(ThanosMeta { labels, source: (*source).into(), ..ThanosMeta::default() });
            let start = START_MS + period.max(&0) * HOURS * HOUR;
            let end = if *period < 0 { END_MS } else { start + HOURS * HOUR };
            writer.finish(start, end, BlockMetaExtras { thanos, ..Default::default() }).unwrap();
            if !is_downsampled {
                continue;
            }
            for (level, to) in [FIVE_MINUTES, HOUR].into_iter().enumerate() {
                let finer = Block::open(&bucket.join(ids[level].to_string())).unwrap();
                downsample_block(&finer, to, &MergeOptions::new(bucket, ids[level + 1], &|| false)).unwrap();
            }
            let kept = if *period < 0 { 7 } else { 1 + rng.below(7) };
            for (level, name) in ids.iter().map(BlockId::to_string).enumerate() {
                let to = if *period < 0 { level } else { rng.below(buckets.len() as u64) as usize };
                match kept >> level & 1 {
                    0 => std::fs::remove_dir_all(bucket.join(name)).unwrap(),
                    _ => {
                        let to = &buckets[to.min(buckets.len() - 1)];
                        std::fs::rename(bucket.join(&name), to.join(&name)).unwrap();
                    }
                }
            }
        }
    }
}
