//! Thirty days of a Kubernetes cluster, as the blocks that a compactor leaves.
//!
//! A pod has 50 metrics with ten labels each, and is replaced once a day. A value depends only on series and time.

use std::path::Path;

use koios_block::meta::{KOIOS_SOURCE, ThanosMeta};
use koios_block::{Block, BlockMetaExtras, BlockWriter};
use koios_chunk::encode_xor;
use koios_model::{BlockId, Labels, SampleColumns};
use serde_json::json;

pub const HOUR_MS: i64 = 3_600_000;
pub const DAY_MS: i64 = 24 * HOUR_MS;
/// A multiple of the longest block.
pub const START_MS: i64 = 1405 * 14 * DAY_MS;
pub const END_MS: i64 = START_MS + 30 * DAY_MS;
pub const INTERVAL_MS: i64 = 300_000;
pub const METRICS: u64 = 50;
const PODS_PER_NODE: u64 = 20;
/// Length in hours and compaction level of each block, oldest first.
const BLOCKS: [(i64, u32); 11] =
    [(336, 4), (336, 4), (8, 2), (8, 2), (8, 2), (8, 2), (8, 2), (2, 1), (2, 1), (2, 1), (2, 1)];
/// Length, encoding and checksum of a chunk.
const CHUNK_FRAME_BYTES: usize = 10;
/// A series number is the offset in the index divided by this.
const SERIES_ALIGN: u32 = 16;

/// The description of one block.
pub struct BlockPlan {
    pub id: BlockId,
    /// Its end is exclusive.
    range: (i64, i64),
    level: u32,
}

/// All blocks, oldest first.
pub fn blocks() -> impl Iterator<Item = BlockPlan> {
    BLOCKS.into_iter().scan(START_MS, |from, (hours, level)| {
        let range = (*from, *from + hours * HOUR_MS);
        *from = range.1;
        Some(BlockPlan { id: BlockId::from_parts(range.1 as u64, 7), range, level })
    })
}

/// SplitMix64 (Steele et al. 2014).
fn noise(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// The pod with this number on one day.
pub struct Pod {
    number: u64,
    id: u64,
    /// Time of its first sample.
    born_ms: i64,
}

impl Pod {
    pub fn new(number: u64, day: i64) -> Self {
        let earlier = (noise(number + 1) % (DAY_MS / INTERVAL_MS) as u64) as i64 * INTERVAL_MS;
        let scrape_offset = (noise(number / PODS_PER_NODE + 1) % INTERVAL_MS as u64) as i64;
        let born_ms = START_MS + day * DAY_MS - earlier + scrape_offset;
        Self { number, id: noise(number ^ ((day as u64 + 1) << 40)), born_ms }
    }

    /// All labels but the metric name.
    pub fn labels(&self) -> Labels {
        let (app, node) = (self.number % 97, self.number / PODS_PER_NODE);
        Labels::from_pairs([
            ("cluster", "prod-eu-west-1".to_owned()),
            ("container", format!("app-{app}")),
            ("id", format!("/kubepods/burstable/pod{:016x}", self.id)),
            ("image", format!("registry.example.com/team/app-{app}:v1.{}.0", self.number % 13)),
            ("instance", format!("worker-{node}:10250")),
            ("job", "kubelet".to_owned()),
            ("namespace", format!("ns-{}", self.number % 23)),
            ("node", format!("worker-{node}")),
            ("pod", format!("deploy-{app}-{:010x}", self.id >> 24)),
        ])
    }

    /// Its sample times in a range whose end is exclusive.
    fn times(&self, range: (i64, i64)) -> Vec<i64> {
        let all = (self.born_ms..self.born_ms + DAY_MS).step_by(INTERVAL_MS as usize);
        all.filter(|t| (range.0..range.1).contains(t)).collect()
    }

    /// Of ten metrics three are constant, four count events, one counts seconds, one is a gauge with whole values, and
    /// one a gauge with random digits.
    fn value(&self, metric: u64, t: i64) -> f64 {
        let id = noise(self.id ^ metric);
        let (seconds, random) = ((t - self.born_ms) as u64 / 1000, noise(id ^ t as u64));
        match metric % 10 {
            0..=2 => (id % 100_000) as f64,
            3..=6 => (seconds * (id % 200) + random % (id % 200 + 1)) as f64,
            7 => (seconds * (id % 90) + random % (id % 90 + 1)) as f64 / 100.0,
            8 => ((id % 100_000 + random % 64) * 4096) as f64,
            _ => (random % 1_000_000_007) as f64 / 1e7,
        }
    }
}

fn metric_name(metric: u64) -> String {
    let suffix = if (3..=7).contains(&(metric % 10)) { "total" } else { "bytes" };
    format!("container_metric_{metric}_{suffix}")
}

impl BlockPlan {
    /// Writes the block below `dir`, for a cluster with this many pods at a time.
    pub fn write(&self, dir: &Path, pods: u64) {
        let days = (0..=30).flat_map(|day| (0..pods).map(move |number| Pod::new(number, day)));
        let alive = days.map(|pod| (pod.times(self.range), pod)).filter(|(times, _)| !times.is_empty());
        let mut alive: Vec<_> = alive.map(|(times, pod)| (pod.labels(), times, pod)).collect();
        alive.sort_by(|a, b| a.0.cmp(&b.0));
        let mut metrics: Vec<_> = (0..METRICS).map(|metric| (metric_name(metric), metric)).collect();
        metrics.sort();
        let mut writer = BlockWriter::create(dir, self.id).expect("block writer");
        let (mut samples, mut chunk_max) = (SampleColumns::default(), 0);
        for (name, metric) in metrics {
            for (labels, times, pod) in &alive {
                samples.times.clone_from(times);
                samples.values.clear();
                samples.values.extend(times.iter().map(|t| pod.value(metric, *t)));
                let chunks = encode_xor(&samples, 120);
                chunk_max =
                    chunks.iter().map(|c| c.data.len() + CHUNK_FRAME_BYTES).fold(chunk_max, usize::max);
                writer.add_series(&labels.with("__name__", &name), &chunks).expect("series");
            }
        }
        let thanos = Some(ThanosMeta::new(KOIOS_SOURCE, [("replica", "0")]));
        let extras = BlockMetaExtras { level: self.level, thanos, ..BlockMetaExtras::default() };
        let mut meta = writer.finish(self.range.0, self.range.1, extras).expect("finished block");
        // A compactor records these sizes. Without them Thanos would fetch more than it has to.
        let dir = dir.join(self.id.to_string());
        let sizes = json!({"series_max_size": largest_entry(&dir), "chunk_max_size": chunk_max});
        meta.thanos.get_or_insert_default().other.insert("index_stats".to_owned(), sizes);
        meta.write(&dir).expect("meta.json");
    }
}

/// Size of the largest series entry in the index of a block, bytes.
fn largest_entry(dir: &Path) -> u32 {
    let block = Block::open(dir).expect("the block opens");
    let numbers: Vec<u32> = block.index().all_series().expect("its series").collect();
    numbers.windows(2).map(|pair| (pair[1] - pair[0]) * SERIES_ALIGN).max().unwrap_or(0)
}
