//! Finds out which samples of one node another node lacks, and writes a block with only those.
//!
//! The node that asks first sends a digest of the times of each series, and the times only where that differs. The other one strikes out what it has, in any slot of its head or
//! of its blocks. Values are not compared, because those of two slots may differ. But a sample does not stand for one
//! that queries would prefer to it (`SampleRank`). Deleted samples do not count. Series are known by the hash of their
//! labels. Memory: the samples of one series, and one batch.

mod block_comparison;

use std::collections::HashMap;
use std::path::Path;

use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockError, BlockMetaExtras, BlockWriter};
use koios_chunk::{Aggregate, Chunk, ChunkError, Encoding};
use koios_model::{BlockId, Labels, METRIC_NAME, SampleColumns, cooperative, is_stale};
use serde::{Deserialize, Serialize};

pub use block_comparison::{BlockComparison, intersect};

/// The metric that says whether a scrape has succeeded.
pub const UP: &str = "up";
/// A batch ends after the series with which it has this many series, samples or runs. It then has about 3 MB as JSON,
/// and takes a fraction of a second to answer.
pub const SERIES_MAX: usize = 50_000;
const SAMPLES_MAX: usize = 10_000_000;
const RUNS_MAX: usize = 100_000;
/// If a series lacks more ranges than this, everything from the first to the last one counts as lacking.
const RANGES_MAX: usize = 64;

/// First and last timestamp.
pub type Times = (i64, i64);
/// What a node lacks of a series, ascending. `None` if it has no sample of that series and time.
pub type Lacking = Option<Vec<Times>>;

/// Of two samples with one timestamp, queries take that of the higher rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SampleRank(u8);

impl SampleRank {
    /// A staleness marker.
    pub const MARKER: Self = Self(0);
    /// Any value but the following.
    pub const VALUE: Self = Self(1);
    /// `up` of a scrape that has succeeded.
    pub const HEALTHY: Self = Self(2);

    /// The rank of a value. `is_up`: whether the series is `up`.
    pub fn of(value: f64, is_up: bool) -> Self {
        if is_stale(value) {
            Self::MARKER
        } else if is_up && value != 0.0 {
            Self::HEALTHY
        } else {
            Self::VALUE
        }
    }
}

/// Samples of one rank at equal intervals: time since the sample before the first, interval, number, rank.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
struct Run(i64, i64, u32, SampleRank);

fn samples_of(runs: &[Run]) -> impl Iterator<Item = (i64, SampleRank)> + '_ {
    let steps = runs.iter().flat_map(|&Run(gap, step, count, rank)| {
        (0..count).map(move |n| (if n == 0 { gap } else { step }, rank))
    });
    steps.scan(0i64, |t, (step, rank)| {
        *t = t.wrapping_add(step);
        Some((*t, rank))
    })
}

/// Time and rank of the samples of `chunks` within `times`. Of downsampled chunks, those of their windows.
///
/// # Errors
/// When a chunk does not decode.
pub fn ranked_samples(
    chunks: &[Chunk],
    (first, last): Times,
    is_up: bool,
) -> Result<Vec<(i64, SampleRank)>, ChunkError> {
    let mut columns = SampleColumns::default();
    for chunk in chunks.iter().filter(|c| c.overlaps(first, last)) {
        if chunk.encoding != Encoding::Aggregate {
            chunk.read(first, last, &mut columns)?;
        } else if let Some(counts) = chunk.aggregate(Aggregate::Count)? {
            counts.read(first, last, &mut columns)?;
        }
    }
    Ok(columns.times.iter().zip(&columns.values).map(|(t, v)| (*t, SampleRank::of(*v, is_up))).collect())
}

/// Of times and ranks. Ranks above `highest` count as that one.
fn digest_of(samples: &[(i64, SampleRank)], highest: SampleRank) -> u64 {
    let mut digest = xxhash_rust::xxh3::Xxh3::new();
    samples.iter().for_each(|(t, rank)| {
        digest.update(&(t.wrapping_mul(4) + i64::from(highest.min(*rank).0)).to_le_bytes())
    });
    digest.digest()
}

fn undecodable(source: ChunkError) -> BlockError {
    BlockError::Chunk { reference: 0, source }
}

/// The times of the samples of some series.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct SeriesBatch {
    /// Labels of the first and the last series, if they are consecutive ones of a block.
    bounds: Option<[Vec<(String, String)>; 2]>,
    /// First time, last time and runs of each different list of samples. The series of a target share one.
    schedules: Vec<(i64, i64, Vec<Run>)>,
    /// Hash of the labels, and position of the schedule.
    series: Vec<(u64, u32)>,
    /// In a summary: `digest_of` each schedule, which has no runs.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    digests: Vec<u64>,
    #[serde(skip)]
    known: HashMap<Vec<Run>, u32>,
    #[serde(skip)]
    known_digests: HashMap<u64, u32>,
}

/// A batch of the first of some numbered series.
#[derive(Debug, Default)]
pub struct NumberedBatch {
    /// Those that have samples.
    pub batch: SeriesBatch,
    /// The number of each.
    pub numbers: Vec<u32>,
    /// How many series were read for it.
    pub read: usize,
}

impl SeriesBatch {
    /// Adds a series with its samples in time order. Returns `false`, and adds nothing, if there are none.
    pub fn add(&mut self, hash: u64, samples: &[(i64, SampleRank)]) -> bool {
        let Some((first, last)) = samples.first().zip(samples.last()) else { return false };
        let (mut runs, mut before) = (Vec::<Run>::new(), 0i64);
        for &(t, rank) in samples {
            let gap = t.wrapping_sub(std::mem::replace(&mut before, t));
            match runs.last_mut() {
                Some(Run(_, step, count, same)) if *same == rank && (*count == 1 || *step == gap) => {
                    (*step, *count) = (gap, *count + 1);
                }
                _ => runs.push(Run(gap, 0, 1, rank)),
            }
        }
        let schedule = *self.known.entry(runs).or_insert_with_key(|runs| {
            self.schedules.push((first.0, last.0, runs.clone()));
            self.schedules.len() as u32 - 1
        });
        self.series.push((hash, schedule));
        true
    }

    /// As `add`, for a summary.
    fn add_digest(&mut self, hash: u64, samples: &[(i64, SampleRank)]) -> bool {
        let Some((first, last)) = samples.first().zip(samples.last()) else { return false };
        let schedule =
            *self.known_digests.entry(digest_of(samples, SampleRank::HEALTHY)).or_insert_with_key(|digest| {
                self.schedules.push((first.0, last.0, Vec::new()));
                self.digests.push(*digest);
                self.schedules.len() as u32 - 1
            });
        self.series.push((hash, schedule));
        true
    }

    /// Whether it has digests in place of times. A node then lacks all or nothing of a series, or has no sample of it.
    pub fn is_summary(&self) -> bool {
        !self.digests.is_empty()
    }

    /// A batch of the first of the series with these `numbers`. `read` returns the hash and the samples of one.
    ///
    /// # Errors
    /// That of `read`.
    pub fn of_series<E>(
        numbers: &[u32],
        is_summary: bool,
        mut read: impl FnMut(u32) -> Result<(u64, Vec<(i64, SampleRank)>), E>,
    ) -> Result<NumberedBatch, E> {
        let add = if is_summary { Self::add_digest } else { Self::add };
        let mut made = NumberedBatch::default();
        let mut samples = 0;
        let mut runs = 0;
        while made.read < numbers.len().min(SERIES_MAX) && samples < SAMPLES_MAX && runs < RUNS_MAX {
            cooperative::yield_now();
            let number = numbers[made.read];
            let (hash, ranked) = read(number)?;
            let schedules = made.batch.schedules.len();
            made.numbers.extend(add(&mut made.batch, hash, &ranked).then_some(number));
            runs += made.batch.schedules.get(schedules).map_or(0, |new| new.2.len());
            samples += ranked.len();
            made.read += 1;
        }
        Ok(made)
    }

    /// The same for series of `block`, whose `numbers` ascend.
    ///
    /// # Errors
    /// When the block is damaged.
    pub fn of_block(block: &Block, numbers: &[u32], is_summary: bool) -> Result<NumberedBatch, BlockError> {
        let mut made = Self::of_series(numbers, is_summary, |number| {
            let (labels, chunks) = block.series_chunks(number)?;
            let is_up = labels.get(METRIC_NAME) == Some(UP);
            let ranked = ranked_samples(&chunks, (i64::MIN, i64::MAX), is_up).map_err(undecodable)?;
            Ok::<_, BlockError>((labels.hash64(), ranked))
        })?;
        if let Some((first, last)) = made.numbers.first().zip(made.numbers.last()) {
            let pairs = |number: &u32| -> Result<_, BlockError> {
                let labels = block.index().series(*number)?.labels;
                Ok(labels.iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect())
            };
            made.batch.bounds = Some([pairs(first)?, pairs(last)?]);
        }
        Ok(made)
    }

    /// Number of series.
    pub fn len(&self) -> usize {
        self.series.len()
    }

    /// Whether there is no series.
    pub fn is_empty(&self) -> bool {
        self.series.is_empty()
    }

    /// The time of all samples; `None` without any.
    pub fn times(&self) -> Option<Times> {
        self.schedules.iter().map(|s| (s.0, s.1)).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
    }

    /// The time of the samples of the series at a position. It is empty if a peer has sent no such series.
    pub fn times_of(&self, at: usize) -> Times {
        self.schedule(at).map_or((0, -1), |s| (s.0, s.1))
    }

    /// The samples of the series at a position.
    pub fn samples(&self, at: usize) -> impl Iterator<Item = (i64, SampleRank)> + '_ {
        samples_of(self.schedule(at).map_or(&[], |s| &s.2))
    }

    fn schedule(&self, at: usize) -> Option<&(i64, i64, Vec<Run>)> {
        self.schedules.get(self.series.get(at)?.1 as usize)
    }
}

/// Rules out most series that are not in a batch, in a fraction of the time of a lookup. All series of a head are tested for
/// each batch.
struct HashFilter(Vec<u64>);

impl HashFilter {
    /// Has about 32 bits for each hash.
    fn of(hashes: impl ExactSizeIterator<Item = u64>) -> Self {
        let mut filter = Self(vec![0; (hashes.len() / 2).next_power_of_two()]);
        for hash in hashes {
            let word = filter.word_of(hash);
            filter.0[word] |= 1 << (hash % 64);
        }
        filter
    }

    fn word_of(&self, hash: u64) -> usize {
        (hash / 64) as usize & (self.0.len() - 1)
    }

    fn may_contain(&self, hash: u64) -> bool {
        self.0[self.word_of(hash)] >> (hash % 64) & 1 == 1
    }
}

/// Strikes out of a batch what this node has.
pub struct LackingSamples<'a> {
    batch: &'a SeriesBatch,
    positions: HashMap<u64, usize>,
    filter: HashFilter,
    lacking: Vec<Lacking>,
}

impl<'a> LackingSamples<'a> {
    /// At first everything is lacking.
    pub fn new(batch: &'a SeriesBatch) -> Self {
        let positions = batch.series.iter().enumerate().map(|(at, (hash, _))| (*hash, at)).collect();
        let filter = HashFilter::of(batch.series.iter().map(|(hash, _)| *hash));
        Self { batch, positions, filter, lacking: vec![None; batch.len()] }
    }

    /// The time in which samples of the series with this hash are still lacking.
    pub fn wanted(&self, hash: u64) -> Option<Times> {
        if !self.filter.may_contain(hash) {
            return None;
        }
        let at = *self.positions.get(&hash)?;
        match &self.lacking[at] {
            None => Some(self.batch.times_of(at)),
            Some(ranges) => Some((ranges.first()?.0, ranges.last()?.1)),
        }
    }

    /// Strikes out samples of the series with this hash, which are in time order.
    pub fn add_samples(&mut self, hash: u64, held: &[(i64, SampleRank)]) {
        let Some(&at) = self.positions.get(&hash).filter(|_| !held.is_empty()) else { return };
        if let Some(digest) = self.batch.digests.get(self.batch.series[at].1 as usize) {
            // Only `up` is asked for with the highest rank.
            let is_equal =
                [SampleRank::VALUE, SampleRank::HEALTHY].iter().any(|rank| digest_of(held, *rank) == *digest);
            self.lacking[at] = Some(Vec::from_iter((!is_equal).then(|| self.batch.times_of(at))));
            return;
        }
        let before = self.lacking[at].take().unwrap_or_else(|| vec![self.batch.times_of(at)]);
        let (mut before, mut held) = (before.into_iter().peekable(), held.iter().peekable());
        let (mut ranges, mut is_open) = (Vec::<Times>::new(), false);
        for (t, rank) in self.batch.samples(at) {
            while before.next_if(|range| range.1 < t).is_some() {}
            while held.next_if(|sample| sample.0 < t).is_some() {}
            let Some((from, _)) = before.peek() else { break };
            let is_lacking = *from <= t && held.peek().is_none_or(|own| own.0 != t || own.1 < rank);
            match ranges.last_mut().filter(|_| is_open) {
                _ if !is_lacking => {}
                Some(last) => last.1 = t,
                None => ranges.push((t, t)),
            }
            is_open = is_lacking;
        }
        if ranges.len() > RANGES_MAX {
            ranges = vec![(ranges[0].0, ranges[ranges.len() - 1].1)];
        }
        self.lacking[at] = Some(ranges);
    }

    /// Strikes out the samples in chunks of the series with this hash.
    ///
    /// # Errors
    /// When a chunk does not decode.
    pub fn add_chunks(&mut self, hash: u64, chunks: &[Chunk]) -> Result<(), ChunkError> {
        if let Some(times) = self.wanted(hash) {
            // The highest rank that a value can have: only `up` is asked for with it.
            self.add_samples(hash, &ranked_samples(chunks, times, true)?);
        }
        Ok(())
    }

    /// Strikes out the samples of a block. Of a batch that is not from a block, only `up` can be found there.
    ///
    /// # Errors
    /// When the block is damaged.
    pub fn add_block(&mut self, block: &Block) -> Result<(), BlockError> {
        if self.batch.bounds.is_none() {
            let (first, last) = self.batch.times().unwrap_or((0, -1));
            for series in block.select(&[koios_model::Matcher::equal(METRIC_NAME, UP)], first, last)? {
                self.add_chunks(series.labels.hash64(), &series.chunks).map_err(undecodable)?;
            }
            return Ok(());
        }
        self.add_series(block, &self.wanted_series(block)?)
    }

    /// The ascending numbers of the series of a block of which samples are still lacking. Reads only its index.
    ///
    /// # Errors
    /// When the block is damaged.
    pub fn wanted_series(&self, block: &Block) -> Result<Vec<u32>, BlockError> {
        let Some(bounds) = &self.batch.bounds else { return Ok(Vec::new()) };
        let [first, last] =
            bounds.each_ref().map(|b| Labels::from_pairs(b.iter().map(|(n, v)| (&**n, &**v))));
        let numbers: Vec<u32> = block.index().all_series()?.collect();
        let start = numbers.partition_point(|n| block.index().series(*n).is_ok_and(|s| s.labels < first));
        let mut wanted = Vec::new();
        for &number in &numbers[start..] {
            cooperative::yield_now();
            let labels = block.index().series(number)?.labels;
            if labels > last {
                break;
            }
            wanted.extend(self.wanted(labels.hash64()).map(|_| number));
        }
        Ok(wanted)
    }

    /// Strikes out the samples of some series of a block.
    ///
    /// # Errors
    /// When the block is damaged.
    pub fn add_series(&mut self, block: &Block, numbers: &[u32]) -> Result<(), BlockError> {
        for &number in numbers {
            cooperative::yield_now();
            let mut entry = block.index().series(number)?;
            let hash = entry.labels.hash64();
            if let Some((from, until)) = self.wanted(hash) {
                entry.chunks.retain(|c| c.min_time <= until && from <= c.max_time);
                self.add_chunks(hash, &block.read_chunks(number, &entry.chunks)?).map_err(undecodable)?;
            }
        }
        Ok(())
    }

    /// What is lacking of each series of the batch.
    pub fn finish(self) -> Vec<Lacking> {
        self.lacking
    }
}

/// Writes some samples of `block` as block `id` below `parent`. `parts` has numbers of series and times of their samples,
/// both ascending. The new block names no sources: a block that names another as its source replaces it, and counts as
/// having all of it.
///
/// # Errors
/// When the block is damaged, or the new one cannot be written.
pub fn write_samples(
    block: &Block,
    parts: &[(u32, Times)],
    parent: &Path,
    id: BlockId,
) -> Result<(), BlockError> {
    let mut writer = BlockWriter::create(parent, id)?;
    let (mut first, mut last) = (i64::MAX, i64::MIN);
    for series in parts.chunk_by(|a, b| a.0 == b.0) {
        cooperative::yield_now();
        let (labels, chunks) = block.series_chunks(series[0].0)?;
        let covers =
            |from: i64, until: i64| series.iter().any(|(_, times)| times.0 <= from && until <= times.1);
        let mut kept = Vec::new();
        for chunk in chunks {
            if covers(chunk.min_time, chunk.max_time) {
                kept.push(chunk);
            } else if series.iter().any(|(_, times)| chunk.overlaps(times.0, times.1)) {
                kept.extend(chunk.retain(|t| covers(t, t)).map_err(undecodable)?);
            }
        }
        if let Some((oldest, newest)) = kept.first().zip(kept.last()) {
            (first, last) = (first.min(oldest.min_time), last.max(newest.max_time));
            writer.add_series(&labels, &kept)?;
        }
    }
    let meta = block.meta();
    let copy = |t: &ThanosMeta| ThanosMeta {
        extensions: t.extensions.clone(),
        ..ThanosMeta::new(&t.source, t.labels.clone())
    };
    let mut extras = BlockMetaExtras { thanos: meta.thanos.as_ref().map(copy), ..Default::default() };
    crate::series_changes::AppliedChanges::of(meta).only_rewrites().record(&mut extras);
    let (min_time, max_time) = if first <= last { (first, last + 1) } else { (meta.min_time, meta.max_time) };
    writer.finish(min_time, max_time, extras).map(drop)
}

#[cfg(test)]
mod tests;
