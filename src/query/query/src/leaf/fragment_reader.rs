//! Reads one fragment from the head and from blocks, series by series, so that it can stop at any of them.
//!
//! CPU work for the compute pool. Owns when reading stops early: the caller has gone, a limit is exceeded, or the
//! response from blocks would be too large and should be requested in shards. A damaged block is reported as missing
//! as a whole; the others are served.

use std::cell::Cell;

use koios_block::BlockError;
use koios_chunk::{Chunk, InternedSeries, SeriesChunks};
use koios_model::{Labels, Matcher, MemoryUse, cooperative};
use koios_store::served_block::{match_external_labels, override_external_labels};

use crate::leaf::local_querier::BlockRange;
use crate::request::error::QueryError;
use crate::request::fragment::SHARDS_MAX;
use crate::request::fragment::{
    DataPart, FragmentRequest, FragmentResponse, FragmentShard, MissingPart, SeriesForm,
};
use crate::request::fragment_limits::{FragmentLimits, FragmentSize, chunk_memory_bytes, memory_bytes};
use crate::samples::head_series::sorted_list;
use crate::samples::symbol_list::SymbolReader;
use crate::traits::{CancelFlag, HeadReader};

/// Why reading ended early.
pub(crate) enum StopReason {
    /// A limit is exceeded.
    LimitExceeded(QueryError),
    /// The fragment should be requested in this many shards.
    Split(u32),
    /// The caller has gone.
    Cancelled,
}

enum FragmentReadError {
    Damage(BlockError),
    Halt(StopReason),
}

impl From<StopReason> for FragmentReadError {
    fn from(reason: StopReason) -> Self {
        Self::Halt(reason)
    }
}

impl From<BlockError> for FragmentReadError {
    fn from(e: BlockError) -> Self {
        Self::Damage(e)
    }
}

/// One fragment being read.
pub(crate) struct FragmentReader<'a> {
    pub scope: &'a FragmentRequest,
    pub matchers: &'a [Matcher],
    pub limits: &'a FragmentLimits,
    pub form: SeriesForm,
    pub stop: &'a CancelFlag,
    /// Memory that the response takes.
    pub memory: &'a MemoryUse,
}

impl FragmentReader<'_> {
    /// Adds the series of the head, with `external` labels. The head is never split: each shard would cost another
    /// pass over all matching series.
    pub fn read_head(
        &self,
        head: &dyn HeadReader,
        external: &Labels,
        answer: &mut FragmentResponse,
        tally: &mut FragmentSize,
    ) -> Result<(), StopReason> {
        let scope = self.scope;
        let Some(matchers) = match_external_labels(external, self.matchers) else {
            answer.served.push(DataPart::NodeData);
            return Ok(());
        };
        let (mut size, refused) = (FragmentSize::default(), Cell::new(None));
        let has_room = |bytes: u64| {
            refused.set(refused.get().or_else(|| self.memory.add(bytes).err()));
            refused.get().is_none() && !self.stop.is_set()
        };
        let keep = |labels: &Labels| {
            scope.shard.contains(labels) && has_room((size_of::<SeriesChunks>() + labels.heap_bytes()) as u64)
        };
        let is_over_limit =
            |size: &FragmentSize| scope.shard == FragmentShard::WHOLE && size.series > scope.series_max;
        let mut add = |chunks: &[Chunk]| {
            size.add(chunks);
            has_room(size_of::<InternedSeries>() as u64 + chunk_memory_bytes(chunks)) && !is_over_limit(&size)
        };
        let read = if self.form == SeriesForm::Labels {
            head.series(&matchers, scope.mint, scope.maxt, &keep).map(|series| answer.series = series)
        } else {
            head.select(&matchers, scope.mint, scope.maxt, &mut add).map(|list| answer.head = list)
        };
        if let Some(e) = refused.get() {
            return Err(StopReason::LimitExceeded(e.into()));
        }
        if self.stop.is_set() {
            return Err(StopReason::Cancelled);
        }
        if is_over_limit(&size) {
            return size.check(scope, self.limits).map_err(StopReason::LimitExceeded);
        }
        match read {
            Ok(()) => answer.served.push(DataPart::NodeData),
            Err(error) => {
                answer.missing.push(MissingPart::corrupt(DataPart::NodeData, error));
                return Ok(());
            }
        }
        let stays_interned = matches!(self.form, SeriesForm::Lazy | SeriesForm::Interned);
        if stays_interned && external.is_empty() && scope.shard == FragmentShard::WHOLE {
            *tally = size;
        } else {
            let list = sorted_list(std::mem::take(&mut answer.head), self.memory);
            let list = list.map_err(|e| StopReason::LimitExceeded(e.into()))?;
            answer.series.extend(list.into_iter().filter(|series| scope.shard.contains(&series.labels)));
            for series in &mut answer.series {
                series.labels = override_external_labels(external, std::mem::take(&mut series.labels));
                tally.add(&series.chunks);
            }
        }
        tally.check(scope, self.limits).map_err(StopReason::LimitExceeded)
    }

    /// Adds the series of blocks.
    pub fn read_blocks(
        &self,
        blocks: &[BlockRange],
        answer: &mut FragmentResponse,
        tally: &mut FragmentSize,
    ) -> Result<(), StopReason> {
        let mut picked = 0u64;
        let is_whole = self.scope.shard == FragmentShard::WHOLE && !self.scope.may_split;
        let is_lazy = self.form == SeriesForm::Lazy && is_whole;
        for (at, block) in blocks.iter().enumerate() {
            let part = DataPart::Block(block.0.id());
            let (before, held) = (answer.series.len(), *tally);
            let read = if is_lazy {
                self.read_symbols(block, answer, tally)
            } else {
                self.read_block(blocks, at, &mut picked, &mut answer.series, tally)
            };
            match read {
                Ok(()) => answer.served.push(part),
                Err(FragmentReadError::Halt(halt)) => return Err(halt),
                Err(FragmentReadError::Damage(e)) => {
                    answer.series.truncate(before);
                    *tally = held;
                    answer.missing.push(MissingPart::corrupt(part, e));
                }
            }
        }
        Ok(())
    }

    /// Like `read_block`, without making labels.
    fn read_symbols(
        &self,
        (block, range): &BlockRange,
        answer: &mut FragmentResponse,
        tally: &mut FragmentSize,
    ) -> Result<(), FragmentReadError> {
        let external = block.external_labels(self.scope.label_mode);
        let Some(matchers) = match_external_labels(&external, self.matchers) else { return Ok(()) };
        let take = |bytes| self.memory.add(bytes).map_err(|e| StopReason::LimitExceeded(e.into()));
        let (mut reader, before) = (SymbolReader::new(block.block(), external), tally.series);
        for number in block.block().select_series(&matchers, range.0, range.1)? {
            cooperative::yield_now();
            if self.stop.is_set() {
                return Err(StopReason::Cancelled.into());
            }
            if let Some(chunks) = reader.add(number, *range)? {
                tally.add(chunks);
                take(size_of::<SeriesChunks>() as u64 + chunk_memory_bytes(chunks))?;
                tally.check(self.scope, self.limits).map_err(StopReason::LimitExceeded)?;
            }
        }
        if tally.series > before {
            let list = reader.finish()?;
            take(list.label_bytes())?;
            answer.of_blocks.push(list);
        }
        Ok(())
    }

    fn read_block(
        &self,
        blocks: &[BlockRange],
        at: usize,
        picked: &mut u64,
        out: &mut Vec<SeriesChunks>,
        tally: &mut FragmentSize,
    ) -> Result<(), FragmentReadError> {
        let ((block, (mint, maxt)), of) = (&blocks[at], blocks.len());
        let (scope, inner) = (self.scope, block.block());
        let external = &block.external_labels(scope.label_mode);
        let Some(matchers) = match_external_labels(external, self.matchers) else { return Ok(()) };
        let numbers = inner.select_series(&matchers, *mint, *maxt)?;
        *picked += numbers.len() as u64;
        if scope.may_split && *picked > self.limits.split_series {
            let all = *picked * of as u64 / (at as u64 + 1);
            return Err(StopReason::Split(parts_needed(all, self.limits.split_series)).into());
        }
        let labels_only = self.form == SeriesForm::Labels;
        let (from, mut cursor) = (out.len(), inner.cursor(None));
        for (i, number) in numbers.iter().enumerate() {
            // For each series, because one of a long block has thousands of chunks.
            cooperative::yield_now();
            if self.stop.is_set() {
                return Err(StopReason::Cancelled.into());
            }
            cursor.seek(*number, *mint, *maxt)?;
            if !cursor.has_chunks() || (labels_only && cursor.is_deleted()) {
                continue;
            }
            let labels = override_external_labels(external, cursor.labels()?);
            if !scope.shard.contains(&labels) {
                continue;
            }
            let chunks = if labels_only { Vec::new() } else { cursor.chunks()? };
            if chunks.is_empty() && !labels_only {
                continue;
            }
            let series = SeriesChunks { labels, slot: inner.slot(), chunks };
            tally.add(&series.chunks);
            self.memory.add(memory_bytes(&series)).map_err(|e| StopReason::LimitExceeded(e.into()))?;
            out.push(series);
            let done = (at as f64 + (i + 1) as f64 / numbers.len() as f64) / of as f64;
            self.check_bytes(tally, done)?;
            tally.check(scope, self.limits).map_err(StopReason::LimitExceeded)?;
        }
        if !external.is_empty() {
            out[from..].sort_by(|a, b| a.labels.cmp(&b.labels));
        }
        Ok(())
    }

    /// Checks whether the response is too large; `done` is the share of it that was read.
    fn check_bytes(&self, tally: &FragmentSize, done: f64) -> Result<(), StopReason> {
        let most = self.limits.split_bytes;
        if !self.scope.may_split || tally.bytes <= most {
            return Ok(());
        }
        Err(StopReason::Split(parts_needed((tally.bytes as f64 / done) as u64, most)))
    }
}

/// Number of shards for a response of size `held`, with at most `most` in each.
pub(crate) fn parts_needed(held: u64, most: u64) -> u32 {
    let parts = held.div_ceil(most.max(1)).clamp(2, u64::from(SHARDS_MAX));
    u32::try_from(parts).unwrap_or(SHARDS_MAX)
}
