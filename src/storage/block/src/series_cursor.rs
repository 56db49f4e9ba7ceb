//! Reads the series of a block one by one.
//!
//! A query over very many series must not hold them all in memory. It selects their numbers, four bytes each, and
//! then reads one series after the other through a cursor. The result is the same as that of `Block::select`.
//! Invariant: all returned data has passed its checksum.

use koios_chunk::{Chunk, read_samples};
use koios_model::{Labels, Matcher, SampleColumns};

use crate::block::Block;
use crate::error::BlockError;
use crate::index::{ChunkRef, LabelsPosition, LastLabels};
use crate::tombstones::is_covered;

impl Block {
    /// Numbers of the series that satisfy all matchers, in label order. Empty when the block has no samples in
    /// `mint..=maxt`. May contain series without chunks in that range, see `retain_in_range`.
    ///
    /// # Errors
    /// `BlockError` for the first damaged part.
    pub fn select_series(&self, matchers: &[Matcher], mint: i64, maxt: i64) -> Result<Vec<u32>, BlockError> {
        if !self.meta().overlaps(mint, maxt) {
            return Ok(Vec::new());
        }
        self.index().select(matchers)
    }

    /// Keeps only the series that `select` would return. Does not read chunks.
    ///
    /// # Errors
    /// `BlockError` for the first damaged part.
    pub fn retain_in_range(&self, numbers: &mut Vec<u32>, mint: i64, maxt: i64) -> Result<(), BlockError> {
        let (mut cursor, mut kept) = (self.cursor(None), Vec::new());
        for &number in &*numbers {
            cursor.seek(number, mint, maxt)?;
            kept.extend((!cursor.is_deleted()).then_some(number));
        }
        *numbers = kept;
        Ok(())
    }

    /// Size of the chunks of some series that overlap `mint..=maxt`, bytes. Reads only the lengths of the chunks.
    ///
    /// # Errors
    /// `BlockError` for the first damaged part.
    pub fn chunk_bytes(&self, numbers: &[u32], mint: i64, maxt: i64) -> Result<u64, BlockError> {
        let (mut refs, mut sum) = (Vec::new(), 0u64);
        for &number in numbers {
            self.index().chunks_in_range(number, mint, maxt, &mut refs)?;
            for at in &refs {
                sum = sum.saturating_add(self.segments().data_len(at)?);
            }
        }
        Ok(sum)
    }

    /// Creates a cursor, which must first `seek` a series. It reads only labels with these names; `None` means all.
    pub fn cursor<'a>(&'a self, wanted: Option<&'a [String]>) -> SeriesCursor<'a> {
        SeriesCursor {
            block: self,
            number: 0,
            labels: None,
            refs: Vec::new(),
            last: LastLabels::only(wanted),
        }
    }
}

/// Reads the series of a block, one after the other.
pub struct SeriesCursor<'a> {
    block: &'a Block,
    number: u32,
    labels: Option<LabelsPosition<'a>>,
    refs: Vec<ChunkRef>,
    last: LastLabels<'a>,
}

impl SeriesCursor<'_> {
    /// Moves to a series. Only its chunks that overlap `mint..=maxt` are used.
    ///
    /// # Errors
    /// `BlockError` when its entry is damaged.
    pub fn seek(&mut self, number: u32, mint: i64, maxt: i64) -> Result<(), BlockError> {
        self.labels = None;
        let labels = self.block.index().chunks_in_range(number, mint, maxt, &mut self.refs)?;
        (self.number, self.labels) = (number, Some(labels));
        Ok(())
    }

    /// Whether the series has chunks in the range.
    pub fn has_chunks(&self) -> bool {
        !self.refs.is_empty()
    }

    /// Whether all chunks in the range are deleted.
    pub fn is_deleted(&self) -> bool {
        let deleted = self.block.tombstones().get(u64::from(self.number));
        self.refs.iter().all(|at| is_covered(at, deleted))
    }

    /// Labels of the series.
    ///
    /// # Errors
    /// `BlockError` when they are damaged.
    pub fn labels(&mut self) -> Result<Labels, BlockError> {
        match self.labels {
            Some(at) => self.block.index().labels_at(at, &mut self.last),
            None => Ok(Labels::empty()),
        }
    }

    /// Appends the samples of the series with `mint <= t <= maxt` to `out`. Returns false and appends nothing when
    /// its chunks overlap or are partly deleted; use `chunks` then.
    ///
    /// # Errors
    /// `BlockError` when a chunk is damaged.
    pub fn read(&self, mint: i64, maxt: i64, out: &mut SampleColumns) -> Result<bool, BlockError> {
        let follows = |w: &[ChunkRef]| w[0].max_time < w[1].min_time;
        if !self.refs.windows(2).all(follows)
            || !self.block.tombstones().get(u64::from(self.number)).is_empty()
        {
            return Ok(false);
        }
        for at in &self.refs {
            let frame = self.block.raw_chunk(at)?;
            read_samples(frame.encoding, frame.data, (at.min_time, at.max_time), (mint, maxt), out)
                .map_err(|source| BlockError::Chunk { reference: at.reference, source })?;
        }
        Ok(true)
    }

    /// The chunks of the series, complete except for deleted samples.
    ///
    /// # Errors
    /// `BlockError` when a chunk is damaged.
    pub fn chunks(&self) -> Result<Vec<Chunk>, BlockError> {
        self.block.read_chunks(self.number, &self.refs)
    }
}
