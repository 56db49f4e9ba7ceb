//! Reads one fragment from the head and from blocks, series by series, so that it can stop at any of them.
//!
//! CPU work for the compute pool. Owns when reading stops early: the caller has gone, a limit is exceeded, or the
//! response from blocks would be too large and should be requested in shards. A damaged block is reported as missing
//! as a whole; the others are served.

use std::sync::Arc;

use koios_block::BlockError;
use koios_chunk::{Chunk, InternedList, Window};
use koios_model::prefetch::prefetch;
use koios_model::{Labels, Matcher, MemoryUse, cooperative};
use koios_store::served_block::{SharedBlock, match_external_labels};

use crate::leaf::block_table::{BlockRow, BlockTable, TableBuilder, replica_slot};
use crate::leaf::external_labels::show_external_labels;
use crate::request::error::QueryError;
use crate::request::fragment::{
    DataPart, FragmentRequest, FragmentResponse, FragmentShard, MissingPart, SHARDS_MAX, SeriesForm,
    selectors,
};
use crate::request::fragment_limits::{FragmentLimits, FragmentSize, SERIES_BYTES, chunk_memory_bytes};
use crate::samples::replica_labels::ReplicaLabels;
use crate::traits::{CancelFlag, HeadReader};

/// A table has the series of whole days, so that it serves a moving range, and does not have all that ever were in a long block.
const TABLE_RANGE_MS: i64 = 86_400_000;
/// Series of a table between two looks at its memory.
const UNCHARGED_SERIES: usize = 1024;

/// Why reading ended early.
pub(crate) enum StopReason {
    /// A limit is exceeded, or the compute pool is full.
    LimitExceeded(QueryError),
    /// The fragment should be requested in this many shards.
    Split(u32),
    /// The caller has gone.
    Cancelled,
}

impl From<QueryError> for StopReason {
    fn from(e: QueryError) -> Self {
        Self::LimitExceeded(e)
    }
}

/// For a caller that still waits and has not allowed a split.
impl From<StopReason> for QueryError {
    fn from(reason: StopReason) -> Self {
        match reason {
            StopReason::LimitExceeded(e) => e,
            StopReason::Split(_) | StopReason::Cancelled => {
                Self::Internal("stopped although somebody waits".into())
            }
        }
    }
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

/// What is read of a block.
#[derive(Clone)]
pub(crate) struct BlockRead {
    pub block: SharedBlock,
    /// Inclusive.
    pub range: (i64, i64),
    /// Its position in `FragmentRequest::needed`. Each selector is read by itself, so that the index cache serves it in any company.
    pub selector: usize,
    /// Set by `FragmentReader::find_series`: its matching series, and the positions of those that are wanted.
    pub table: Arc<BlockTable>,
    pub rows: Vec<u32>,
}

impl BlockRead {
    /// The wanted rows with their positions. Prefetches the next ones, and their entries in the index.
    #[inline]
    pub fn wanted_rows(&self) -> impl Iterator<Item = (usize, &BlockRow)> {
        let (index, all) = (self.block.block().index(), &self.table.rows);
        let row = |number: usize| self.rows.get(number).map(|at| &all[*at as usize]);
        self.rows.iter().enumerate().map(move |(number, at)| {
            row(number + 8).inspect(|row| prefetch(*row));
            row(number + 4).inspect(|row| index.prefetch_entry(row.number));
            (*at as usize, &all[*at as usize])
        })
    }
}

/// One fragment being read.
pub(crate) struct FragmentReader {
    pub scope: FragmentRequest,
    pub matchers: Vec<Matcher>,
    pub limits: Arc<FragmentLimits>,
    pub form: SeriesForm,
    /// The hashes of series from blocks leave these out.
    pub replica_labels: ReplicaLabels,
    /// And the names of these: the cluster's external labels in a pushdown for another cluster, which the head does not store.
    pub external: Labels,
    /// Memory that the response takes.
    pub memory: Arc<MemoryUse>,
}

impl FragmentReader {
    /// Adds the series of the head, with `external` labels. The head is never split: each shard would cost another
    /// pass over all matching series.
    pub fn read_head(
        &self,
        head: &dyn HeadReader,
        external: &Labels,
        answer: &mut FragmentResponse,
        stop: &CancelFlag,
    ) -> Result<FragmentSize, StopReason> {
        let (scope, mut size, mut stopped) = (&self.scope, FragmentSize::default(), Ok(()));
        let mut add = |chunks: &[Chunk]| {
            size.add(chunks);
            if stopped.is_ok() {
                stopped = self.go_on(&size, SERIES_BYTES + chunk_memory_bytes(chunks), stop);
            }
            stopped.is_ok()
        };
        let read = match match_external_labels(external, &self.matchers) {
            None => Ok(InternedList::default()),
            Some(matchers) if self.form == SeriesForm::Chunks && scope.shard == FragmentShard::WHOLE => {
                let needed = Vec::from_iter(
                    selectors(&scope.needed, &matchers).filter_map(|m| match_external_labels(external, m)),
                );
                head.select(
                    &Vec::from_iter(needed.iter().map(AsRef::as_ref)),
                    scope.mint,
                    scope.maxt,
                    &mut add,
                )
            }
            Some(matchers) => {
                let found = head.find(
                    &matchers,
                    &Window { mint: scope.mint, maxt: scope.maxt, newest_at: None },
                    &[],
                );
                let count = found.as_ref().map_or(0, |found| found.keys().len());
                answer.is_truncated = count > scope.series_limit;
                self.go_on(&FragmentSize::default(), SERIES_BYTES * count as u64, stop)?;
                let has_chunks = self.form == SeriesForm::Chunks;
                let read = found.and_then(|found| {
                    found.read(
                        &|at| at < scope.series_limit && scope.shard.contains(found.keys()[at]),
                        has_chunks,
                    )
                });
                read.inspect(|list| _ = list.series.iter().all(|series| add(list.chunks_of(series))))
            }
        };
        stopped?;
        match read {
            Ok(list) => {
                answer.series = list;
                answer.warnings.extend(show_external_labels(&mut answer.series, external));
                answer.served.push(DataPart::NodeData);
            }
            Err(error) => answer.missing.push(MissingPart::corrupt(DataPart::NodeData, error)),
        }
        Ok(size)
    }

    /// The labels that the key of a series leaves out.
    pub fn names_beside_key(&self, slot: koios_model::ReplicaSlot) -> Vec<String> {
        let external = self.external.iter().map(|(name, _)| name.to_owned());
        self.replica_labels.of_slot(slot).iter().cloned().chain(external).collect()
    }

    /// Takes memory, and checks whether reading goes on at this size.
    #[inline]
    pub fn go_on(&self, size: &FragmentSize, bytes: u64, stop: &CancelFlag) -> Result<(), StopReason> {
        if stop.is_set() {
            return Err(StopReason::Cancelled);
        }
        self.memory.add(bytes).map_err(QueryError::from)?;
        Ok(size.check(&self.scope, &self.limits)?)
    }

    /// Finds the matching series of each block. Moves damaged blocks to `missing`.
    pub fn find_series(
        &self,
        blocks: &mut Vec<BlockRead>,
        missing: &mut Vec<MissingPart>,
        stop: &CancelFlag,
    ) -> Result<(), StopReason> {
        let (count, mut picked, mut seen) = (blocks.len() as u64, 0, hashbrown::HashSet::new());
        for (read, number) in std::mem::take(blocks).into_iter().zip(1..) {
            match self.table_of(&read, stop) {
                Ok(table) => {
                    picked += table.rows.len() as u64;
                    let mut rows = Vec::from_iter(0..table.rows.len() as u32);
                    if self.scope.needed.len() > 1 {
                        rows.retain(|at| {
                            seen.insert((read.block.id(), read.range, table.rows[*at as usize].number))
                        });
                    }
                    blocks.push(BlockRead { rows, table, ..read });
                }
                Err(FragmentReadError::Halt(halt)) => return Err(halt),
                Err(FragmentReadError::Damage(e)) => {
                    missing.push(MissingPart::corrupt(DataPart::Block(read.block.id()), e))
                }
            }
            self.check_series(picked, picked * count / number)?;
        }
        Ok(())
    }

    fn table_of(&self, read: &BlockRead, stop: &CancelFlag) -> Result<Arc<BlockTable>, FragmentReadError> {
        let (block, external) = (read.block.block(), read.block.external_labels(self.scope.label_mode));
        let matchers = self.scope.needed.get(read.selector).unwrap_or(&self.matchers);
        let Some(matchers) = match_external_labels(&external, matchers) else {
            return Ok(Arc::default());
        };
        let start = |t: i64| t.saturating_sub(t.rem_euclid(TABLE_RANGE_MS));
        let last = start(read.range.1).saturating_add(TABLE_RANGE_MS - 1).min(block.meta().max_time);
        let days = (start(read.range.0).max(block.meta().min_time), last);
        let (names, shard, limit) = (
            &self.names_beside_key(replica_slot(block, &external)),
            self.scope.shard,
            self.scope.series_limit,
        );
        read.block.index_cache().decoded(
            &format!("series {matchers:?} {external} {names:?} {days:?} {shard:?} {limit}"),
            || {
                let all = block.select_series(&matchers, days.0, days.1)?;
                let numbers = &all[..all.len().min(limit)];
                self.check_series(numbers.len() as u64, numbers.len() as u64)?;
                let (mut builder, mut size) =
                    (TableBuilder::new(block, &external, names), FragmentSize::default());
                let (mut symbols, mut refs, mut bytes) = (Vec::new(), Vec::new(), 0);
                for numbers in numbers.chunks(UNCHARGED_SERIES) {
                    cooperative::yield_now();
                    for &number in numbers {
                        block.index().numbered_series(number, &mut symbols, &mut refs)?;
                        refs.retain(|at| at.min_time <= days.1 && days.0 <= at.max_time);
                        if !refs.is_empty() && builder.add(number, &symbols, shard)? {
                            refs.retain(|at| at.min_time <= read.range.1 && read.range.0 <= at.max_time);
                            size.series += u64::from(!block.is_deleted(number, &refs));
                        }
                    }
                    let before = std::mem::replace(&mut bytes, builder.bytes());
                    self.go_on(&size, (bytes - before) as u64, stop)?;
                }
                Ok((builder.finish(all.len() > limit), bytes))
            },
        )
    }

    /// Adds the series that were found in blocks.
    pub fn read_blocks(
        &self,
        blocks: &[BlockRead],
        answer: &mut FragmentResponse,
        mut size: FragmentSize,
        stop: &CancelFlag,
    ) -> Result<(), StopReason> {
        let (count, mut done) = (blocks.iter().map(|read| read.rows.len()).sum::<usize>(), 0);
        for read @ BlockRead { block, range, table, .. } in blocks {
            answer.is_truncated |= table.is_truncated;
            answer.warnings.extend(table.merged_by.clone());
            let (part, block, list) = (DataPart::Block(block.id()), block.block(), &mut answer.series);
            let (before, mut refs) = ((list.series.len(), list.chunks.len(), size), Vec::new());
            let read = read.wanted_rows().try_for_each(|(_, row)| {
                // For each series, because one of a long block has thousands of chunks.
                cooperative::yield_now();
                block.index().chunks_in_range(row.number, range.0, range.1, &mut refs)?;
                let first = list.chunks.len();
                let has_samples = match self.form {
                    SeriesForm::Labels => !block.is_deleted(row.number, &refs),
                    SeriesForm::Chunks => block
                        .add_chunks(row.number, &refs, &mut list.chunks)
                        .map(|()| list.chunks.len() > first)?,
                };
                done += 1;
                if has_samples {
                    list.push(&table.labels, row.labels, row.key, row.slot, first);
                    size.add(&list.chunks[first..]);
                    self.check_bytes(&size, f64::from(done) / count as f64)?;
                    // The data of the chunks stays in its mapped file.
                    self.go_on(&size, SERIES_BYTES + size_of_val(&list.chunks[first..]) as u64, stop)?;
                }
                Ok(())
            });
            match read {
                Ok(()) => answer.served.push(part),
                Err(FragmentReadError::Halt(halt)) => return Err(halt),
                Err(FragmentReadError::Damage(e)) => {
                    list.series.truncate(before.0);
                    list.chunks.truncate(before.1);
                    size = before.2;
                    answer.missing.push(MissingPart::corrupt(part, e));
                }
            }
        }
        Ok(())
    }

    /// Checks whether the response has too many series, with those so far and an estimate of all.
    pub fn check_series(&self, so_far: u64, all: u64) -> Result<(), StopReason> {
        let most = self.limits.split_series;
        if self.scope.may_split && so_far > most {
            Err(StopReason::Split(parts_needed(all, most)))
        } else {
            Ok(())
        }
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
