//! The result of finding series by matchers, which can then be read several times and in parts.
//!
//! Holds series references, so it survives a renumbering of the index. A series that was removed meanwhile is
//! left out: its samples are in a block by then. `read` agrees with what `copies` returned before: a series
//! without regular samples is cut at the end that `copies` reported.

use std::num::NonZeroU64;
use std::sync::Arc;

use koios_chunk::{Chunk, ChunkError, InternedList, SeriesChunks, SeriesCopy, Times, Window};
use koios_model::label_table::LabelTable;
use koios_model::{Labels, MatchType, Matcher, ReplicaSlot, cooperative};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::index::{HeadIndex, NO_CELL};
use super::isolation::VisibleBatches;
use super::open_chunk::OpenChunkCopies;
use super::series::{SeriesState, push_clipped};
use super::view::{HeadView, PIECE};
use crate::error::TsdbError;
use crate::types::HeadValue;

/// Series of one shard that satisfied the matchers.
pub struct FoundSeries {
    view: Arc<HeadView>,
    window: Window,
    series: Vec<Found>,
    copies: Vec<SeriesCopy>,
}

struct Found {
    id: u64,
    /// Its position in the index when it was found.
    ordinal: u32,
}

impl HeadView {
    /// Number of series that satisfy all matchers, with or without samples.
    pub fn matching(&self, matchers: &[Matcher]) -> usize {
        Matcher::compile_all(matchers);
        self.index.read().matching(matchers).len()
    }

    /// The most series that can satisfy all matchers, as far as the sizes of postings lists tell. Takes
    /// microseconds: tests no value and reads no list.
    pub fn matching_at_most(&self, matchers: &[Matcher]) -> usize {
        let index = self.index.read();
        let with = |name: &str, value: &str| index.having(name, value).len();
        let bound = |m: &Matcher| match m.kind {
            _ if m.matches_empty() => None,
            MatchType::Equal => Some(with(&m.name, &m.value)),
            MatchType::Regex => {
                let values = m.regexp()?.literal_set()?;
                Some(values.iter().map(|value| with(&m.name, value)).sum())
            }
            MatchType::NotEqual | MatchType::NotRegex => None,
        };
        matchers.iter().filter_map(bound).min().unwrap_or(index.series.len())
    }

    /// Finds the series that satisfy all matchers and have samples in a window, with the times of their
    /// samples.
    pub fn find(self: &Arc<Self>, matchers: &[Matcher], window: &Window) -> FoundSeries {
        self.find_series(matchers, window, false)
    }

    /// Like `find`, with the digests of series that may have been pushed.
    pub fn find_with_digests(self: &Arc<Self>, matchers: &[Matcher], window: &Window) -> FoundSeries {
        self.find_series(matchers, window, true)
    }

    fn find_series(
        self: &Arc<Self>,
        matchers: &[Matcher],
        window: &Window,
        with_digests: bool,
    ) -> FoundSeries {
        let mut scratch = Vec::new();
        loop {
            let reader = self.isolation.read();
            let (mut series, mut copies) = (Vec::new(), Vec::new());
            let mut health: Option<Vec<u32>> = None;
            let done = self.for_each_piece(matchers, &mut |index, piece| {
                let health = health.get_or_insert_with(|| index.having("__name__", "up").to_vec());
                index.lock_each(piece.iter().map(|o| (*o, *o as usize)), |ordinal, indexed, state| {
                    let Some(mut times) = state.times(window, reader.sees) else { return };
                    let digest = if with_digests && indexed.slot == ReplicaSlot::PUSHED {
                        self.digest(state, window, reader.sees, &mut scratch)
                    } else {
                        None
                    };
                    // Of several copies of the series `up`, the healthiest counts, whatever its slot.
                    if health.binary_search(&ordinal).is_ok() {
                        times = Times::Unknown;
                    }
                    series.push(Found { id: indexed.id, ordinal });
                    copies.push(SeriesCopy { hash: indexed.hash, slot: indexed.slot, times, digest });
                });
                Ok(())
            });
            if matches!(done, Ok(Ok(()))) {
                return FoundSeries { view: self.clone(), window: *window, series, copies };
            }
        }
    }

    /// Hashes the newest sample if the query uses no other, else the chunks as they are stored. So equal samples in
    /// different chunks have different digests, which only costs time.
    fn digest(
        &self,
        series: &SeriesState,
        window: &Window,
        sees: VisibleBatches,
        scratch: &mut Vec<u8>,
    ) -> Option<NonZeroU64> {
        // Only the chunks have the start timestamps.
        if let Some(first_evaluation) = window.newest_at
            && !self.encodings.start_timestamps
            && let Some((t, HeadValue::Float(v))) = series.last()
            && t <= first_evaluation.min(series.visible_until(sees))
        {
            return NonZeroU64::new(xxh3_64_with_seed([t.to_le_bytes(), v.to_le_bytes()].as_flattened(), 0));
        }
        let mut digest = 1;
        let add = |data: &[u8]| digest = xxh3_64_with_seed(data, digest);
        series.visit_data((window.mint, window.maxt), sees, self.rule(), scratch, add).ok()?;
        NonZeroU64::new(digest)
    }
}

impl FoundSeries {
    /// Time range and replica slot of each series. Its position here is the position for `read`.
    pub fn copies(&self) -> &[SeriesCopy] {
        &self.copies
    }

    /// Labels and slots of the series for which `keep` is true, without chunks.
    pub fn labels(&self, keep: &dyn Fn(&Labels) -> bool) -> Vec<SeriesChunks> {
        let mut out = Vec::with_capacity(self.series.len());
        for series in self.series.chunks(PIECE) {
            cooperative::yield_now();
            let index = self.view.index.read();
            for indexed in series.iter().filter_map(|found| index.series.get(found.place(&index)?)) {
                let labels = index.labels(indexed);
                if keep(&labels) {
                    out.push(SeriesChunks { labels, slot: indexed.slot, chunks: Vec::new() });
                }
            }
        }
        out
    }

    /// Adds the series whose positions are wanted to `out`.
    ///
    /// # Errors
    /// `TsdbError::Chunk` when a chunk of the head does not decode.
    pub fn read(&self, wanted: &dyn Fn(usize) -> bool, out: &mut InternedList) -> Result<(), TsdbError> {
        let reader = self.view.isolation.read();
        let (mut open, mut labels): (_, Option<(u64, Arc<LabelTable>)>) = (OpenChunkCopies::default(), None);
        for (piece, series) in self.series.chunks(PIECE).enumerate() {
            cooperative::yield_now();
            let index = self.view.index.read();
            // A renumbering moves the label lists.
            labels.take_if(|(epoch, _)| *epoch != index.epoch);
            let (_, table) = labels.get_or_insert_with(|| (index.epoch, index.pairs.clone()));
            let chosen = (piece * PIECE..).zip(series).filter(|(at, _)| wanted(*at));
            let mut failure = None;
            let places = chosen.filter_map(|(at, found)| Some((at, found.place(&index)?)));
            index.lock_each(places, |at, indexed, state| {
                let first = out.chunks.len();
                match self.chunks(state, reader.sees, self.copies[at].times, &mut open, &mut out.chunks) {
                    Ok(()) if out.chunks.len() == first => {}
                    Ok(()) => out.push(table, indexed.run, indexed.hash, indexed.slot, first),
                    Err(e) => failure = Some(e),
                }
            });
            failure.map_or(Ok(()), Err)?;
            open.fill_in(&mut out.chunks);
        }
        Ok(())
    }

    fn chunks(
        &self,
        series: &SeriesState,
        sees: VisibleBatches,
        times: Times,
        open: &mut OpenChunkCopies,
        out: &mut Vec<Chunk>,
    ) -> Result<(), ChunkError> {
        let (Window { mint, maxt, .. }, rule) = (self.window, self.view.rule());
        match times {
            Times::Regular { first, last, .. } if !series.is_regular_since(first) => {
                let mut whole = Vec::new();
                series.read(mint, maxt, sees, rule, &mut whole)?;
                whole.into_iter().try_for_each(|chunk| push_clipped(chunk, i64::MIN, last, out))
            }
            _ => series.read_with(mint, maxt, sees, rule, open, out),
        }
    }
}

impl Found {
    /// The series' current position in the index.
    fn place(&self, index: &HeadIndex) -> Option<usize> {
        let is_here = |at: usize| index.series.get(at).is_some_and(|s| s.id == self.id && s.cell != NO_CELL);
        let at = self.ordinal as usize;
        if is_here(at) {
            return Some(at);
        }
        let at = index.position_after(self.id).checked_sub(1)?;
        is_here(at).then_some(at)
    }
}
