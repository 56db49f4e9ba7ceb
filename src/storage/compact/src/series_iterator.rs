//! Iterates over the series of several blocks in label order.
//!
//! Labels are references into a common symbol table (`symbol_merge`), so no strings are read or compared. Memory: the
//! labels and chunk references of one series of each block, and `READ_BYTES_MAX` of their files. Invariant: labels
//! ascend strictly; otherwise the error names the block.

use std::cmp::Ordering;

use koios_block::{Block, BlockError, ChunkRef, Interval, RawChunk, SequentialReader, is_covered};
use koios_chunk::Chunk;
use koios_model::{Labels, Matcher};

use crate::error::CompactError;
use crate::float_merge::verify_encoded;
use crate::symbol_merge::{SymbolMap, SymbolMaps};

/// Bytes of all blocks' files that are in memory at a time.
pub(crate) const READ_BYTES_MAX: u64 = 32 << 20;

/// An iterator over the series of several blocks.
pub(crate) struct SeriesIterator<'a> {
    heads: Vec<BlockCursor<'a>>,
    up: (u32, u32),
    /// Positions of the blocks that have the series.
    blocks_with_series: Vec<usize>,
}

/// A block and its current series.
pub(crate) struct BlockCursor<'a> {
    reader: SequentialReader<'a>,
    slot: koios_model::ReplicaSlot,
    symbols: SymbolMap<'a>,
    rest: Box<dyn Iterator<Item = u32> + 'a>,
    /// The series' number; `None` behind the last one.
    series: Option<u32>,
    /// Its labels as references into the block's symbols.
    own: Vec<(u64, u64)>,
    /// Its labels as references into the common symbols.
    labels: Vec<(u32, u32)>,
    chunks: Vec<ChunkRef>,
    /// The deleted and expired ranges that cover a part of one of these chunks.
    deleted: Vec<Interval>,
    /// The labels of the previous series, most of which are the same.
    own_before: Vec<(u64, u64)>,
    before: Vec<(u32, u32)>,
}

/// Whether a chunk overlaps a range.
pub(crate) fn touches(range: &Interval, at: &ChunkRef) -> bool {
    range.mint <= at.max_time && at.min_time <= range.maxt
}

impl<'a> SeriesIterator<'a> {
    /// Begins before the first series that satisfies all matchers; `symbols` are those of the same blocks.
    ///
    /// # Errors
    /// `CompactError::Source`.
    pub(crate) fn new(
        blocks: &[&'a Block],
        symbols: SymbolMaps<'a>,
        matchers: &[Matcher],
    ) -> Result<Self, CompactError> {
        let mut heads = Vec::with_capacity(blocks.len());
        for (&block, map) in blocks.iter().zip(symbols.numbers) {
            let rest: Result<Box<dyn Iterator<Item = u32>>, _> = match matchers {
                [] => block.index().all_series().map(|all| Box::new(all) as _),
                some => block.index().select(some).map(|found| Box::new(found.into_iter()) as _),
            };
            let rest = rest.map_err(CompactError::source_error(block.meta().ulid))?;
            let mut head = BlockCursor {
                reader: SequentialReader::new(block, READ_BYTES_MAX / blocks.len() as u64),
                slot: block.meta().slot(),
                symbols: map,
                rest,
                series: None,
                own: Vec::new(),
                labels: Vec::new(),
                chunks: Vec::new(),
                deleted: Vec::new(),
                own_before: Vec::new(),
                before: Vec::new(),
            };
            head.load()?;
            heads.push(head);
        }
        Ok(Self { heads, up: symbols.up, blocks_with_series: Vec::new() })
    }

    /// Goes to the next series; false behind the last one.
    ///
    /// # Errors
    /// `CompactError::Source`.
    pub(crate) fn advance(&mut self) -> Result<bool, CompactError> {
        for at in self.blocks_with_series.drain(..) {
            self.heads[at].load()?;
        }
        for (at, head) in self.heads.iter().enumerate().filter(|(_, h)| h.series.is_some()) {
            let first = self.blocks_with_series.first().map(|f| &self.heads[*f].labels);
            match first.map_or(Ordering::Less, |first| head.labels.cmp(first)) {
                Ordering::Less => {
                    self.blocks_with_series.clear();
                    self.blocks_with_series.push(at);
                }
                Ordering::Equal => self.blocks_with_series.push(at),
                Ordering::Greater => {}
            }
        }
        Ok(!self.blocks_with_series.is_empty())
    }

    /// Labels of the series by common numbers.
    pub(crate) fn labels(&self) -> &[(u32, u32)] {
        self.blocks_with_series.first().map_or(&[], |first| &self.heads[*first].labels)
    }

    /// Whether its metric name is `up`.
    pub(crate) fn is_up(&self) -> bool {
        self.labels().contains(&self.up)
    }

    /// The blocks that have it, in their order.
    pub(crate) fn blocks_with_series(&self) -> impl Iterator<Item = &BlockCursor<'a>> {
        self.blocks_with_series.iter().map(|at| &self.heads[*at])
    }
}

impl<'a> BlockCursor<'a> {
    pub(crate) fn slot(&self) -> koios_model::ReplicaSlot {
        self.slot
    }

    pub(crate) fn block(&self) -> &'a Block {
        self.reader.block()
    }

    /// Converts an error into one that names this block.
    pub(crate) fn source_error(&self) -> impl Fn(BlockError) -> CompactError + use<> {
        CompactError::source_error(self.block().meta().ulid)
    }

    /// One chunk of the series, without copying it.
    ///
    /// # Errors
    /// `CompactError::Source`.
    pub(crate) fn raw_chunk(&self, at: &ChunkRef) -> Result<RawChunk<'a>, CompactError> {
        self.reader.raw_chunk(at).map_err(self.source_error())
    }

    /// References to the chunks of the series, without those that are deleted as a whole.
    pub(crate) fn chunk_refs(&self) -> &[ChunkRef] {
        &self.chunks
    }

    /// Its number in the block.
    pub(crate) fn series(&self) -> u64 {
        self.series.unwrap_or_default().into()
    }

    /// Whether something of these chunks is deleted.
    pub(crate) fn has_tombstones(&self) -> bool {
        !self.deleted.is_empty()
    }

    /// Its chunks without what is deleted.
    ///
    /// # Errors
    /// `CompactError::Source`.
    pub(crate) fn chunks(&self) -> Result<Vec<Chunk>, CompactError> {
        let of = self.source_error();
        let chunks = self.reader.chunks(&self.deleted, &self.chunks).map_err(&of)?;
        for at in self.chunks.iter().filter(|at| self.deleted.iter().any(|i| touches(i, at))) {
            for new in chunks.iter().filter(|chunk| chunk.overlaps(at.min_time, at.max_time)) {
                verify_encoded(std::slice::from_ref(new))
                    .map_err(|source| of(BlockError::Chunk { reference: at.reference, source }))?;
            }
        }
        Ok(chunks)
    }

    /// Labels of the series as strings.
    pub(crate) fn label_set(&self) -> Result<Labels, BlockError> {
        let mut pairs = Vec::with_capacity(self.own.len());
        for &(name, value) in &self.own {
            pairs.push((self.block().index().symbol(name)?, self.block().index().symbol(value)?));
        }
        Ok(Labels::from_sorted(pairs))
    }

    /// Goes to the next series that has chunks.
    fn load(&mut self) -> Result<(), CompactError> {
        let of = self.source_error();
        std::mem::swap(&mut self.own, &mut self.own_before);
        std::mem::swap(&mut self.labels, &mut self.before);
        let is_first = self.series.take().is_none();
        for series in self.rest.by_ref() {
            self.reader.series(series, &mut self.own, &mut self.chunks).map_err(&of)?;
            self.deleted =
                self.reader.block().deleted_ranges(series, &self.chunks).map_err(&of)?.into_owned();
            if !self.deleted.is_empty() {
                self.chunks.retain(|at| !is_covered(at, &self.deleted));
                self.deleted.retain(|i| self.chunks.iter().any(|at| touches(i, at)));
            }
            if !self.chunks.is_empty() {
                self.series = Some(series);
                break;
            }
        }
        if self.series.is_none() {
            return Ok(());
        }
        self.number().map_err(&of)?;
        if !is_first && self.before >= self.labels {
            let labels = self.label_set().map_err(&of)?;
            return Err(of(BlockError::Write(format!(
                "series {labels} does not sort after the one before it"
            ))));
        }
        Ok(())
    }

    /// Maps the symbols in which the series differs from the previous one.
    fn number(&mut self) -> Result<(), BlockError> {
        self.labels.clear();
        let mut last = 0;
        for (i, &(own_name, own_value)) in self.own.iter().enumerate() {
            let before = self.own_before.get(i).zip(self.before.get(i));
            let name = match before {
                Some((own, common)) if own.0 == own_name => common.0,
                _ => self.symbols.get(own_name)?,
            };
            let value = match before {
                Some((own, common)) if own.1 == own_value => common.1,
                _ => self.symbols.get(own_value)?,
            };
            if name <= last || value == 0 {
                let what = "labels of a series are not sorted or have an empty value";
                return Err(BlockError::Damaged { file: "index".to_owned(), offset: 0, what });
            }
            last = name;
            self.labels.push((name, value));
        }
        Ok(())
    }
}
