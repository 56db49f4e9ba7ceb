//! Reads the samples of several blocks series by series, and deduplicates them.
//!
//! Owns an independent implementation of the deduplication rules, as short as possible and without the engine's code,
//! so that a bug there is not repeated here. There are two rules: exact (each timestamp once), and by penalty, as in
//! Thanos. Deleted samples are ignored. Memory: one series of all blocks.

use koios_block::{Block, BlockError};
use koios_chunk::replicas::penalty::dedup_parts;
use koios_chunk::{Chunk, ChunkError};
use koios_model::{Labels, SampleColumns, is_stale};

use crate::bucket_content::content;

/// A sample. Two samples are equal when time and content are equal.
#[derive(Clone, Copy, Debug)]
pub struct CheckedSample {
    /// Timestamp, milliseconds.
    pub t: i64,
    /// The float value, or the sum of a histogram. Used to choose between two samples with the same timestamp.
    pub value: f64,
    /// Digest of the whole value.
    pub content: u64,
    /// Whether it is a histogram.
    pub histogram: bool,
}

impl PartialEq for CheckedSample {
    fn eq(&self, other: &Self) -> bool {
        (self.t, self.content) == (other.t, other.content)
    }
}

/// How samples of several blocks become one series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DedupRule {
    /// Every timestamp of every block, once.
    Exact,
    /// Of replicas that were scraped at different times, one is used until it has a gap.
    Penalty,
}

/// The part of a series in one block: its number there, and its chunks without deleted samples.
pub type Part = Option<(u32, Vec<Chunk>)>;

/// Position and error of a block that cannot be read.
pub type BlockFault = (usize, BlockError);

/// Walks over the series of several blocks at once.
pub struct SeriesWalk<'a> {
    heads: Vec<BlockPosition<'a>>,
}

struct BlockPosition<'a> {
    block: &'a Block,
    rest: std::vec::IntoIter<u32>,
    now: Option<(u32, Labels, Vec<Chunk>)>,
}

impl<'a> SeriesWalk<'a> {
    /// A walk that starts at the first series.
    ///
    /// # Errors
    /// Position and error of a block that cannot be read.
    pub fn new(blocks: impl IntoIterator<Item = &'a Block>) -> Result<Self, BlockFault> {
        let mut heads = Vec::new();
        for (at, block) in blocks.into_iter().enumerate() {
            let rest = block.index().select(&[]).map_err(|e| (at, e))?.into_iter();
            let mut head = BlockPosition { block, rest, now: None };
            head.advance().map_err(|e| (at, e))?;
            heads.push(head);
        }
        Ok(Self { heads })
    }

    /// The next series in label order, with its part in each block.
    ///
    /// # Errors
    /// As `new`.
    pub fn advance(&mut self) -> Result<Option<(Labels, Vec<Part>)>, BlockFault> {
        let first = self.heads.iter().filter_map(|h| Some(&h.now.as_ref()?.1)).min();
        let Some(labels) = first.cloned() else { return Ok(None) };
        let mut parts = Vec::with_capacity(self.heads.len());
        for (at, head) in self.heads.iter_mut().enumerate() {
            let part = head.now.take_if(|now| now.1 == labels).map(|(number, _, chunks)| (number, chunks));
            if part.is_some() {
                head.advance().map_err(|e| (at, e))?;
            }
            parts.push(part);
        }
        Ok(Some((labels, parts)))
    }
}

impl BlockPosition<'_> {
    fn advance(&mut self) -> Result<(), BlockError> {
        self.now = None;
        if let Some(number) = self.rest.next() {
            let (labels, chunks) = self.block.series_chunks(number)?;
            self.now = Some((number, labels, chunks));
        }
        Ok(())
    }
}

/// Reads the samples of chunks, in the order of the chunks.
///
/// # Errors
/// `ChunkError`.
pub fn read(chunks: &[Chunk]) -> Result<Vec<CheckedSample>, ChunkError> {
    let (mut out, mut columns) = (Vec::new(), SampleColumns::default());
    for chunk in chunks {
        columns.clear();
        chunk.read(i64::MIN, i64::MAX, &mut columns)?;
        out.extend((0..columns.len()).map(|i| CheckedSample {
            t: columns.times[i],
            value: columns.values[i],
            content: content(&columns, i),
            histogram: columns.histogram(i).is_some(),
        }));
    }
    Ok(out)
}

/// Deduplicates the parts of a series; the oldest block comes first.
///
/// # Errors
/// `ChunkError`.
pub fn folded(
    parts: &[&[Chunk]],
    slots: &[u8],
    rule: DedupRule,
    up: bool,
) -> Result<Vec<CheckedSample>, ChunkError> {
    match rule {
        DedupRule::Exact => exactly(parts, slots, up),
        DedupRule::Penalty => by_penalty(parts),
    }
}

fn exactly(parts: &[&[Chunk]], slots: &[u8], up: bool) -> Result<Vec<CheckedSample>, ChunkError> {
    let mut all = Vec::new();
    for (part, slot) in parts.iter().zip(slots) {
        all.extend(read(part)?.into_iter().map(|sample| (*slot, sample)));
    }
    // The sort is stable: of two equivalent samples the one from the earlier block stays.
    all.sort_by_key(|(_, s)| s.t);
    let mut kept: Vec<(u8, CheckedSample)> = Vec::with_capacity(all.len());
    for (slot, sample) in all {
        match kept.last_mut().filter(|(_, last)| last.t == sample.t) {
            Some(last) if better((slot, sample.value), (last.0, last.1.value), up) => *last = (slot, sample),
            Some(_) => {}
            None => kept.push((slot, sample)),
        }
    }
    Ok(kept.into_iter().map(|(_, sample)| sample).collect())
}

/// Whether value `a` replaces `b` at the same timestamp: a value wins over a staleness marker, for `up` the greater
/// value wins, then the lower slot, and otherwise the value with the greater bits.
fn better((slot_a, a): (u8, f64), (slot_b, b): (u8, f64), up: bool) -> bool {
    match (is_stale(a), is_stale(b)) {
        (false, true) => true,
        (true, false) => false,
        (false, false) if up && a != b => a > b,
        _ if slot_a != slot_b => slot_a < slot_b,
        _ => a.to_bits() > b.to_bits(),
    }
}

/// Deduplicates each group of overlapping chunks separately. Identical chunks count once.
fn by_penalty(parts: &[&[Chunk]]) -> Result<Vec<CheckedSample>, ChunkError> {
    let mut all: Vec<(usize, &Chunk)> =
        parts.iter().enumerate().flat_map(|(n, part)| part.iter().map(move |c| (n, c))).collect();
    all.sort_by_key(|(n, c)| (c.min_time, c.max_time, *n));
    let (mut out, mut rest) = (Vec::new(), &all[..]);
    while let Some((_, first)) = rest.first() {
        let mut end = first.max_time;
        let inside = rest.iter().take_while(|(_, c)| {
            let overlaps = c.min_time <= end;
            end = end.max(c.max_time);
            overlaps
        });
        let (run, later) = rest.split_at(inside.count());
        rest = later;
        let mut run: Vec<&Chunk> = run.iter().map(|(_, c)| *c).collect();
        run.dedup();
        let pieces: Vec<_> = run.iter().map(|c| read(std::slice::from_ref(*c))).collect::<Result<_, _>>()?;
        let times: Vec<Vec<i64>> = pieces.iter().map(|piece| piece.iter().map(|s| s.t).collect()).collect();
        dedup_parts(times.iter().map(Vec::as_slice), |piece, at| out.push(pieces[piece][at]));
    }
    Ok(out)
}
