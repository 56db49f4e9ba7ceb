//! One series in memory: its closed chunks, its open chunk, and what readers may see of them.
//!
//! Owns the isolation state of the series. `open_chunk` has the rule when a chunk is closed, `out_of_order` has
//! the out-of-order samples. Identity and labels are in the index, not here. Invariants: samples ascend
//! strictly over all chunks; a series with samples has an open chunk, whose last sample is newer than all
//! out-of-order samples; no chunk crosses a boundary of the block range.

mod late_samples;

use std::num::NonZeroU64;

use koios_chunk::{Chunk, ChunkError, CopyContent, Window, XorAppender};
use koios_model::is_stale;
use parking_lot::Mutex;

use super::closed_chunk::{ClosedChunk, MappedFile, MappedRange};
use super::digest;
use super::isolation::VisibleBatches;
use super::open_chunk::{OpenChunk, OpenChunkCopies, OpenSamples};
use super::out_of_order::OutOfOrderSamples;
use super::regular::Regular;
use super::repack;
use crate::types::HeadValue;

/// Settings that decide when a chunk is closed, and the encoding of the next one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ChunkRule {
    pub(crate) range_ms: i64,
    pub(crate) samples: u16,
    /// Whether floats get encoding 4 even without a start timestamp.
    pub(crate) xor2: bool,
    /// The same for histograms and the encodings 5 and 6.
    pub(crate) histograms_st: bool,
}

/// Series in one allocation.
pub(crate) const PAGE: usize = 256;

/// Series whose open chunks share an allocation. All are moved when one is full, so more would cost series with few
/// active neighbours too much.
pub(crate) const NEIGHBOURS: usize = 32;

/// Memory for `PAGE` series. It is allocated at once and never moves.
pub(crate) struct SeriesPage([Mutex<SeriesState>; PAGE]);

impl SeriesPage {
    pub(crate) fn new() -> Self {
        Self(std::array::from_fn(|_| Mutex::new(SeriesState::default())))
    }

    pub(crate) fn cell(&self, offset: usize) -> &Mutex<SeriesState> {
        &self.0[offset]
    }

    /// Gives the open chunks of a cell and of its neighbours a new allocation. Only the writer may call it, because it waits for
    /// a lock while it has others.
    pub(crate) fn gather_chunks(&self, offset: usize) {
        let mut neighbours =
            self.0.as_chunks::<NEIGHBOURS>().0[offset / NEIGHBOURS].each_ref().map(Mutex::lock);
        XorAppender::gather(neighbours.iter_mut().filter_map(|series| match &mut series.open {
            Some(OpenChunk { samples: OpenSamples::Xor(open), .. }) => Some(open),
            _ => None,
        }));
    }
}

/// For each recent batch that a running reader may not see: the newest sample time before it. Oldest batch
/// first.
type OlderBatches = Vec<(u64, i64)>;

/// The samples of one series.
#[derive(Debug, Default)]
pub(crate) struct SeriesState {
    /// Reference of the series in this cell, 0 when the cell is free.
    pub(crate) id: u64,
    /// The batch that appended last.
    last_batch: u64,
    /// Newest sample time before that batch: the limit for readers that may not see the batch.
    before_batch: i64,
    regular: Regular,
    /// The same for earlier batches, only while a reader runs that may not see them. Rare.
    #[allow(clippy::box_collection, reason = "two words less in every series")]
    older: Option<Box<OlderBatches>>,
    closed: Box<[ClosedChunk]>,
    open: Option<OpenChunk>,
    late: Option<Box<OutOfOrderSamples>>,
}

impl SeriesState {
    /// Clears the cell for a new series.
    pub(crate) fn reset(&mut self, id: u64) {
        *self = Self { id, before_batch: i64::MIN, ..Self::default() };
    }

    pub(crate) fn last_batch(&self) -> u64 {
        self.last_batch
    }

    pub(crate) fn last_time(&self) -> Option<i64> {
        self.open.as_ref().map(OpenChunk::last_time)
    }

    pub(crate) fn last(&self) -> Option<(i64, HeadValue)> {
        self.open.as_ref().map(|o| (o.last_time(), o.last_value()))
    }

    pub(crate) fn first_time(&self) -> Option<i64> {
        let in_order = self.closed.first().map(|c| c.min_time).or(self.open.as_ref().map(|o| o.min_time));
        in_order.into_iter().chain(self.late.as_ref().and_then(|l| l.first_time())).min()
    }

    pub(crate) fn chunk_count(&self) -> usize {
        let late = self.late.as_ref().map_or(0, |l| l.chunk_count());
        self.closed.len() + usize::from(self.open.is_some()) + late
    }

    /// Bytes on the heap.
    pub(crate) fn heap_bytes(&self) -> usize {
        let closed: usize = self.closed.iter().map(ClosedChunk::heap_bytes).sum();
        let open = self.open.as_ref().map_or(0, OpenChunk::heap_bytes);
        let late = self.late.as_ref().map_or(0, |l| l.heap_bytes());
        closed + open + late + size_of_val(&*self.closed)
    }

    /// Prepares for samples of `batch`. `oldest_reader` is the oldest batch that a running reader sees as its
    /// newest; the limits for such readers must stay known.
    #[inline]
    pub(crate) fn begin_batch(&mut self, batch: u64, oldest_reader: u64) {
        if self.last_batch == batch {
            return;
        }
        if self.last_batch > oldest_reader {
            let older = self.older.get_or_insert_default();
            older.retain(|(b, _)| *b > oldest_reader);
            older.push((self.last_batch, self.before_batch));
        } else if self.older.is_some() {
            self.older = None;
        }
        self.before_batch = self.last_time().unwrap_or(i64::MIN);
        self.last_batch = batch;
    }

    /// Newest sample time that a reader of these batches may see.
    pub(crate) fn visible_until(&self, sees: VisibleBatches) -> i64 {
        if sees.contains(self.last_batch) {
            return i64::MAX;
        }
        let older = self.older.iter().flat_map(|o| o.iter());
        older.clone().find(|(b, _)| !sees.contains(*b)).map_or(self.before_batch, |(_, before)| *before)
    }

    /// The open chunk, if it has the usual encoding.
    #[inline]
    pub(crate) fn open_floats(&self) -> Option<&XorAppender> {
        if let OpenSamples::Xor(open) = &self.open.as_ref()?.samples { Some(open) } else { None }
    }

    /// Prefetches the memory that the next float is written to.
    #[inline]
    pub(crate) fn prefetch(&self) {
        self.open_floats().inspect(|open| open.prefetch());
    }

    /// The closed chunks that a read from `mint` on has to look at. Most reads begin within the open chunk.
    #[inline]
    pub(crate) fn closed_from(&self, mint: i64) -> &[ClosedChunk] {
        if self.open.as_ref().is_some_and(|open| mint < open.min_time) { &self.closed } else { &[] }
    }

    /// Prefetches the data that a read copies.
    #[inline]
    pub(crate) fn prefetch_open_chunk(&self) {
        self.open_floats().inspect(|open| open.prefetch_all());
    }

    /// Appends a sample that is newer than all others. Returns the number of chunks that were opened, 0 or 1.
    #[inline]
    pub(crate) fn append(&mut self, t: i64, v: f64, start: i64, rule: ChunkRule) -> usize {
        self.regular.add(self.last_time(), t, is_stale(v));
        if let Some(open) = &mut self.open
            && open.append_float(t, v, start, rule)
        {
            return 0;
        }
        let next = OpenChunk::of_float(self.open.as_ref(), t, v, start, rule);
        self.close_open();
        self.open = Some(next);
        1
    }

    /// Like `append`, for any kind of sample.
    pub(crate) fn append_value(&mut self, t: i64, v: &HeadValue, rule: ChunkRule) -> usize {
        if let (HeadValue::Float(v), start) = v.split_start() {
            return self.append(t, *v, start, rule);
        }
        self.regular.add(self.last_time(), t, v.is_stale());
        let Some(next) = OpenChunk::append_histogram(self.open.as_mut(), t, v, rule) else { return 0 };
        self.close_open();
        self.open = Some(next);
        1
    }

    fn close_open(&mut self) {
        let Some(open) = self.open.take() else { return };
        let closed = ClosedChunk::new(open.to_chunk());
        // This happens about every half hour, so reallocating is better than spare capacity.
        let mut all = std::mem::take(&mut self.closed).into_vec();
        all.reserve_exact(1);
        all.push(closed.expect("BUG: a head chunk spans more than a block range"));
        self.closed = all.into();
    }

    /// Appends the bytes of the closed chunks that are in memory to `out`.
    pub(crate) fn copy_unspilled(&self, out: &mut Vec<u8>) {
        self.closed.iter().filter(|c| c.in_memory()).for_each(|c| out.extend_from_slice(c.data()));
    }

    /// Frees the chunk data that `copy_unspilled` returned. It is now in a file, from `there` on.
    pub(crate) fn replace_with_spilled(&mut self, there: &mut MappedRange) {
        self.closed.iter_mut().filter(|c| c.in_memory()).for_each(|c| c.move_to_mapped(there));
    }

    /// Whether a chunk overlaps `mint..=maxt`.
    pub(crate) fn has_between(&self, mint: i64, maxt: i64) -> bool {
        self.open.as_ref().is_some_and(|o| o.min_time <= maxt && mint <= o.last_time())
            || self.closed.iter().any(|c| c.overlaps(mint, maxt))
            || self.late.as_ref().is_some_and(|l| l.overlaps(mint, maxt))
    }

    /// Whether a chunk overlaps a window, and a sample from its start on is visible.
    #[inline]
    pub(crate) fn has_visible(&self, window: &Window, sees: VisibleBatches) -> bool {
        self.last_time().is_some_and(|last| last.min(self.visible_until(sees)) >= window.mint)
            && self.has_between(window.mint, window.maxt)
    }

    /// `Window::times_of_chunks` of the visible samples, if it is known without reading them. `hash` is that of the labels.
    #[inline]
    pub(crate) fn regular_times(
        &self,
        hash: u64,
        window: &Window,
        sees: VisibleBatches,
    ) -> Option<CopyContent> {
        let has_late = self.late.as_ref().is_some_and(|l| l.overlaps(window.mint, window.maxt));
        let last = self.last_time().filter(|_| !has_late)?;
        let (first, visible) = (self.regular.first(last)?, last.min(self.visible_until(sees)));
        let (run, is_ended) = ((first, visible, self.regular.step()), self.regular.ends_with_marker());
        window
            .times_of_run(hash, run, is_ended && visible == last, || self.has_between(window.mint, first - 1))
    }

    /// See `Regular::has_own_times`.
    #[inline]
    pub(crate) fn has_own_times(&self) -> bool {
        self.regular.has_own_times()
    }

    /// Removes the samples within `mint..=maxt`.
    ///
    /// # Errors
    /// `ChunkError` when a chunk that must be shortened does not decode.
    pub(crate) fn remove(&mut self, mint: i64, maxt: i64, rule: ChunkRule) -> Result<(), ChunkError> {
        let Some(last) = self.last_time() else { return Ok(()) };
        self.regular.end();
        if self.first_time().is_some_and(|first| mint <= first) && last <= maxt {
            (self.closed, self.open, self.late) = Default::default();
            return Ok(());
        }
        let mut chunks = Vec::new();
        let mut next_at = self.all_chunks(&mut chunks);
        if chunks.iter().any(|c| c.overlaps(mint, maxt)) {
            let mut kept = Vec::with_capacity(chunks.len());
            for c in chunks {
                if c.overlaps(mint, maxt) {
                    kept.extend(c.retain(|t| t < mint || t > maxt)?);
                } else {
                    kept.push(c);
                }
            }
            // When the open chunk is gone, the last closed one takes its place and is full.
            next_at = match kept.last() {
                Some(c) if c.max_time < last => c.max_time,
                _ => next_at,
            };
            self.restore(kept, next_at, &[], rule, None)?;
        }
        if let Some(late) = &mut self.late
            && !late.remove(mint, maxt, rule)?
        {
            self.late = None;
        }
        self.promote_out_of_order(rule)
    }

    /// Chunks that overlap `mint..=maxt`, without samples of batches that are not visible, in time order and without
    /// overlap. Out-of-order samples are merged in.
    ///
    /// # Errors
    /// `ChunkError` when a chunk that must be shortened or merged does not decode.
    pub(crate) fn read(
        &self,
        mint: i64,
        maxt: i64,
        sees: VisibleBatches,
        rule: ChunkRule,
        out: &mut Vec<Chunk>,
    ) -> Result<(), ChunkError> {
        let Some(late) = &self.late else { return self.read_in_order(mint, maxt, sees, out) };
        let mut chunks = Vec::new();
        self.read_in_order(mint, maxt, sees, &mut chunks)?;
        // Whole chunks are returned, so out-of-order samples of the whole chunks are merged in.
        let mint = chunks.first().map_or(mint, |c| c.min_time.min(mint));
        let maxt = chunks.last().map_or(maxt, |c| c.max_time.max(maxt));
        out.extend(repack::merge(chunks, late.read(mint, maxt, sees)?, rule)?);
        Ok(())
    }

    /// Like `read`, usually without an allocation: the open chunk gets its data from `copies` later.
    #[inline]
    pub(crate) fn read_with(
        &self,
        mint: i64,
        maxt: i64,
        sees: VisibleBatches,
        rule: ChunkRule,
        copies: &mut OpenChunkCopies,
        out: &mut Vec<Chunk>,
    ) -> Result<(), ChunkError> {
        if self.late.is_some() || !sees.contains(self.last_batch) {
            return self.read(mint, maxt, sees, rule, out);
        }
        let Some(open) = &self.open else { return Ok(()) };
        out.extend(
            self.closed_from(mint).iter().filter(|c| c.overlaps(mint, maxt)).map(ClosedChunk::to_chunk),
        );
        if open.min_time <= maxt && mint <= open.last_time() {
            copies.push(open, out);
        }
        Ok(())
    }

    /// The digest of the chunks that `read` returns, usually without an allocation.
    ///
    /// # Errors
    /// As `read`.
    #[inline]
    pub(crate) fn digest(
        &self,
        mint: i64,
        maxt: i64,
        sees: VisibleBatches,
        rule: ChunkRule,
    ) -> Result<NonZeroU64, ChunkError> {
        let Some(open) = &self.open else { return Ok(digest::EMPTY) };
        if self.late.is_some() || !sees.contains(self.last_batch) {
            let mut chunks = Vec::new();
            self.read(mint, maxt, sees, rule, &mut chunks)?;
            // A chunk that was opened by a batch that is not visible does not count.
            let newest_time = open.last_time().min(self.visible_until(sees));
            let newest = chunks.pop_if(|c| c.max_time >= newest_time);
            let first = newest.map_or(Ok(digest::EMPTY), |c| digest::of_open_chunk(&c))?;
            return Ok(chunks.iter().fold(first, |before, c| digest::add_bytes(before, &c.data)));
        }
        let first =
            if open.min_time <= maxt && mint <= open.last_time() { open.digest()? } else { digest::EMPTY };
        Ok(self.closed_data(mint, maxt).fold(first, digest::add_bytes))
    }

    /// The data of the closed chunks in a time range.
    #[inline]
    pub(super) fn closed_data(&self, mint: i64, maxt: i64) -> impl Iterator<Item = &[u8]> {
        self.closed_from(mint).iter().filter(move |c| c.overlaps(mint, maxt)).map(ClosedChunk::data)
    }

    fn read_in_order(
        &self,
        mint: i64,
        maxt: i64,
        sees: VisibleBatches,
        out: &mut Vec<Chunk>,
    ) -> Result<(), ChunkError> {
        let until = self.visible_until(sees);
        for c in &self.closed {
            if c.min_time > maxt.min(until) {
                break;
            }
            if c.max_time() >= mint {
                push_clipped(c.to_chunk(), i64::MIN, until, out)?;
            }
        }
        if let Some(open) = &self.open
            && open.min_time <= maxt.min(until)
            && open.last_time() >= mint
        {
            push_clipped(open.to_chunk(), i64::MIN, until, out)?;
        }
        Ok(())
    }

    /// Adds all chunks for a checkpoint; the open one is the last. Returns the time at which the open chunk
    /// ends.
    pub(crate) fn all_chunks(&self, out: &mut Vec<Chunk>) -> i64 {
        out.extend(self.closed.iter().map(ClosedChunk::to_chunk));
        match &self.open {
            Some(open) => {
                out.push(open.to_chunk());
                open.next_at
            }
            None => 0,
        }
    }

    /// Appends what spares `restore` the decoding of the open chunk.
    pub(crate) fn put_open_state(&self, out: &mut Vec<u8>) {
        self.open.iter().for_each(|open| open.put_state(out));
    }

    /// The out-of-order samples for a checkpoint, as chunks in any order.
    pub(crate) fn out_of_order_chunks(&self, rule: ChunkRule) -> Vec<Chunk> {
        self.late.as_ref().map_or_else(Vec::new, |l| l.all_chunks(rule))
    }

    /// Restores the out-of-order samples of a checkpoint, after `restore`.
    ///
    /// # Errors
    /// `ChunkError` when chunks are damaged.
    pub(crate) fn restore_out_of_order(
        &mut self,
        chunks: &[Chunk],
        rule: ChunkRule,
    ) -> Result<(), ChunkError> {
        self.late.get_or_insert_default().restore(chunks, rule)
    }

    /// Restores the chunks of a checkpoint, which `file` maps, into an empty cell. The last one becomes the
    /// open chunk. It is decoded unless `state` has the bytes of `put_open_state`.
    ///
    /// # Errors
    /// `ChunkError` when chunks are damaged or out of order.
    pub(crate) fn restore(
        &mut self,
        mut chunks: Vec<Chunk>,
        next_at: i64,
        state: &[u8],
        rule: ChunkRule,
        file: Option<&MappedFile>,
    ) -> Result<(), ChunkError> {
        let damaged = |what| ChunkError::Damaged { sample: 0, what };
        if chunks.windows(2).any(|w| w[0].max_time >= w[1].min_time) {
            return Err(damaged("chunks of a checkpoint are not in time order"));
        }
        let resume = |c: Chunk| {
            OpenChunk::from_state(&c, next_at, state).map_or_else(|| OpenChunk::resume(&c, next_at, rule), Ok)
        };
        let open = chunks.pop().map(resume).transpose()?;
        let mut closed = Vec::with_capacity(chunks.len());
        for c in &chunks {
            let chunk =
                file.map_or_else(|| ClosedChunk::from_chunk(c), |f| ClosedChunk::in_mapped_file(c, f));
            closed.push(chunk.ok_or_else(|| damaged("chunk spans too much time"))?);
        }
        (self.closed, self.open) = (closed.into(), open);
        self.regular.end();
        Ok(())
    }

    /// Removes samples before `before`. Returns whether any are left.
    ///
    /// # Errors
    /// `ChunkError` when a chunk that must be shortened does not decode. Nothing is removed then.
    pub(crate) fn truncate(&mut self, before: i64, rule: ChunkRule) -> Result<bool, ChunkError> {
        let gone = self.closed.partition_point(|c| c.max_time() < before);
        let mut shortened = None;
        if let Some(c) = self.closed.get(gone).filter(|c| c.min_time < before) {
            let mut kept = Vec::with_capacity(1);
            push_clipped(c.to_chunk(), before, i64::MAX, &mut kept)?;
            shortened = kept.pop();
        }
        if let Some(open) = self.open.as_ref().filter(|o| o.min_time < before) {
            let mut kept = Vec::with_capacity(1);
            push_clipped(open.to_chunk(), before, i64::MAX, &mut kept)?;
            let next_at = open.next_at;
            self.open = kept.pop().map(|c| OpenChunk::resume(&c, next_at, rule)).transpose()?;
        }
        if gone > 0 {
            self.closed = std::mem::take(&mut self.closed).into_iter().skip(gone).collect();
        }
        if let (Some(c), Some(first)) = (shortened, self.closed.first_mut())
            && let Some(chunk) = ClosedChunk::from_chunk(&c)
        {
            *first = chunk;
        }
        if let Some(late) = &mut self.late
            && !late.remove(i64::MIN, before.saturating_sub(1), rule)?
        {
            self.late = None;
        }
        if let (Some(first), Some(last)) = (self.first_time(), self.last_time()) {
            self.regular.truncate(first, last);
        }
        Ok(self.open.is_some())
    }
}

/// Adds the part of a chunk within `mint..=maxt`. A partial chunk is encoded again.
///
/// # Errors
/// `ChunkError` when a partial chunk does not decode.
pub(crate) fn push_clipped(
    chunk: Chunk,
    mint: i64,
    maxt: i64,
    out: &mut Vec<Chunk>,
) -> Result<(), ChunkError> {
    if mint <= chunk.min_time && chunk.max_time <= maxt {
        out.push(chunk);
        return Ok(());
    }
    out.extend(chunk.retain(|t| (mint..=maxt).contains(&t))?);
    Ok(())
}

/// End of the aligned range that contains `t`.
pub(crate) fn range_end(t: i64, range_ms: i64) -> i64 {
    t.div_euclid(range_ms).saturating_add(1).saturating_mul(range_ms)
}

#[cfg(test)]
mod tests;
