//! The result of finding series by matchers, which can then be described and read several times and in parts.
//!
//! Holds series references, so it survives a renumbering of the index. A series that was removed meanwhile is
//! left out: its samples are in a block by then. Invariant: all calls see the state of each shard in which the series
//! were found, whatever is appended between them.

use std::ops::Range;
use std::sync::Arc;

use hashbrown::HashMap;
use koios_chunk::{Chunk, ChunkError, CopyContent, InternedList, SeriesCopy, Window, key_of, target_of};
use koios_model::labels::table::LabelTable;
use koios_model::metadata::REPORT_SERIES;
use koios_model::prefetch::prefetch;
use koios_model::{METRIC_NAME, Matcher, ReplicaSlot, SampleColumns, cooperative};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::cell::NO_CELL;
use super::classes::KnownClasses;
use super::digest;
use super::index::HeadIndex;
use super::isolation::IsolationReader;
use super::open_chunk::OpenChunkCopies;
use super::series::SeriesState;
use super::view::{HeadState, HeadView, PIECE};
use crate::error::TsdbError;
use crate::reserve_times::SeriesSlots;

/// Series of some shards that satisfied the matchers, with or without samples. Each has a position.
pub struct FoundSeries {
    window: Window,
    shards: Vec<FoundInShard>,
    series: Vec<Found>,
    hashes: Vec<u64>,
    /// Stands for the labels that `hashes` leave out.
    left_out: u64,
    scraped: usize,
}

struct FoundInShard {
    view: Arc<HeadView>,
    reader: Arc<IsolationReader>,
    /// That of the index when the series were found.
    epoch: u64,
    positions: Range<usize>,
    /// Of the series that have several, by reference.
    slots: HashMap<u64, SeriesSlots>,
}

struct Found {
    id: u64,
    /// Its position in the index when it was found.
    ordinal: u32,
    /// A series with samples in several slots is found once for each.
    slot: ReplicaSlot,
    has_several_slots: bool,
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
        let bound = |m: &Matcher| {
            Some(m.named_values()?.iter().map(|value| index.having(&m.name, value).len()).sum())
        };
        matchers.iter().filter_map(bound).min().unwrap_or(index.series.len())
    }
}

impl FoundSeries {
    /// Finds the series that satisfy all matchers. Looks only at the index.
    pub fn new(views: Vec<Arc<HeadView>>, matchers: &[Matcher], window: Window) -> Self {
        Self::in_states(views.into_iter().map(HeadState::of).collect(), matchers, window)
    }

    /// Like `new`, for earlier states of the shards.
    pub fn in_states(states: Vec<HeadState>, matchers: &[Matcher], window: Window) -> Self {
        let (mut shards, mut series, mut hashes) = (Vec::new(), Vec::new(), Vec::new());
        let mut scraped = 0;
        for HeadState { view, reader } in states {
            let (first, mut epoch, mut several) = (series.len(), 0, HashMap::new());
            loop {
                let done = view.for_each_piece(&[matchers], &mut |index, piece| {
                    epoch = index.epoch;
                    let indexed = piece.iter().map(|ordinal| (*ordinal, &index.series[*ordinal as usize]));
                    indexed.clone().for_each(|(_, series)| prefetch(series));
                    let reserve_times = view.reserve_times.read();
                    for (ordinal, indexed) in indexed.filter(|(_, s)| s.cell != NO_CELL) {
                        let mut add = |slot, has_several_slots| {
                            series.push(Found { id: indexed.id, ordinal, slot, has_several_slots });
                            hashes.push(indexed.hash);
                            scraped += usize::from(indexed.is_scraped);
                        };
                        match reserve_times.of(indexed.id, indexed.slot, (window.mint, window.maxt)) {
                            None => add(indexed.slot, false),
                            Some(slots) => {
                                slots.all().into_iter().for_each(|slot| add(slot, true));
                                several.insert(indexed.id, slots);
                            }
                        }
                    }
                    Ok(())
                });
                if matches!(done, Ok(Ok(()))) {
                    break;
                }
                series.truncate(first);
                hashes.truncate(first);
            }
            shards.push(FoundInShard { view, reader, epoch, positions: first..series.len(), slots: several });
        }
        Self { window, shards, series, hashes, left_out: 0, scraped }
    }

    /// Leaves these labels out of the hashes. The head remembers the results for the next call with the same names.
    #[must_use]
    pub fn with_replica_labels(mut self, names: &[String]) -> Self {
        let is_used = |name: &String| self.shards.iter().any(|s| s.view.index.read().value_count(name) > 0);
        if names.iter().any(is_used) {
            self.left_out = names.iter().fold(0, |hash, name| xxh3_64_with_seed(name.as_bytes(), hash));
            let key = |index: &HeadIndex, at: usize| key_of(self.series[at].labels(index), names);
            self.hashes = self.remembered(|view| &view.keys, self.left_out, key, |key| key);
        }
        self
    }

    /// `Labels::hash64` of each series.
    pub fn hashes(&self) -> &[u64] {
        &self.hashes
    }

    /// About how many series are known to be scraped. Only the others have digests of samples.
    pub fn scraped(&self) -> usize {
        self.scraped
    }

    /// The result of `class_of` for the hash of each series. The head remembers it for the next call with this `key`.
    pub fn classes(&self, key: u64, class_of: &dyn Fn(u64) -> u16) -> Vec<u16> {
        let class = |_: &HeadIndex, at: usize| class_of(self.hashes[at]).into();
        self.remembered(|view| &view.classes, key ^ self.left_out, class, |class| class as u16)
    }

    /// `target_of` each series.
    pub fn targets(&self) -> Vec<u16> {
        let target = |index: &HeadIndex, at: usize| target_of(self.series[at].labels(index)).into();
        self.remembered(|view| &view.targets, 0, target, |target| target as u16)
    }

    fn remembered<const WORDS: usize, T>(
        &self,
        known: fn(&HeadView) -> &KnownClasses<WORDS>,
        key: u64,
        compute: impl Fn(&HeadIndex, usize) -> u64,
        narrow: impl Fn(u64) -> T,
    ) -> Vec<T> {
        let mut classes = Vec::with_capacity(self.series.len());
        for shard in &self.shards {
            let Some(last) = self.series[shard.positions.clone()].last() else { continue };
            let table = known(&shard.view).table(key, shard.epoch, last.ordinal as usize + 1);
            for piece in shard.pieces() {
                let index = shard.view.index.read();
                classes.extend(
                    piece
                        .map(|at| table.get_or(self.series[at].ordinal, || compute(&index, at)))
                        .map(&narrow),
                );
            }
        }
        classes
    }

    /// The wanted positions of a piece, each with the present ordinal of its series.
    fn ordinals(
        &self,
        piece: Range<usize>,
        wanted: &dyn Fn(usize) -> bool,
        index: &HeadIndex,
    ) -> impl Iterator<Item = (usize, usize)> {
        // Without a branch, which the processor could not predict for the share of a holder.
        let (mut positions, mut count) = (vec![0; piece.len()], 0);
        for at in piece {
            positions[count] = at;
            count += usize::from(wanted(at));
        }
        positions.truncate(count);
        positions
            .iter()
            .filter_map(|at| index.series.get(self.series[*at].ordinal as usize))
            .for_each(prefetch);
        positions.into_iter().filter_map(|at| Some((at, self.series[at].index_position(index)?)))
    }

    /// Calls `visit` with the position and the description of each wanted series that has a chunk in the window.
    pub fn describe(&self, wanted: &dyn Fn(usize) -> bool, visit: &mut dyn FnMut(usize, SeriesCopy)) {
        let (window, mut chunks, mut samples) = (&self.window, Vec::new(), SampleColumns::default());
        for shard in &self.shards {
            let view = &shard.view;
            let mut reports = None;
            let (reader, settings) = (&shard.reader, (view.rule(), view.encodings.start_timestamps));
            for piece in shard.pieces() {
                let index = view.index.read();
                let reports = reports.get_or_insert_with(|| report_series(&index));
                index.lock_each(
                    self.ordinals(piece, wanted, &index),
                    window.mint,
                    |state| {
                        if 2 * self.scraped < self.series.len() || state.has_own_times() {
                            digest::prefetch(state, window);
                        }
                    },
                    |at, indexed, state| {
                        if !state.has_visible(window, reader.sees) {
                            return;
                        }
                        let Found { slot, has_several_slots, .. } = self.series[at];
                        let hash = indexed.hash ^ u64::from(slot.0);
                        let is_report = reports.binary_search(&indexed.id).is_ok();
                        // The choice among replicas also looks at the samples of these chunks outside the window.
                        let is_replica = self.hashes[at] != indexed.hash;
                        let regular = if indexed.is_scraped && !is_report && !is_replica && !has_several_slots
                        {
                            state.regular_times(hash, window, reader.sees)
                        } else {
                            None
                        };
                        let needs_values = !indexed.is_scraped || state.has_own_times();
                        let content = if regular.is_some() {
                            regular
                        } else if needs_values && !has_several_slots {
                            let digest = digest::of_copy(state, hash, window, reader.sees, settings);
                            Some(CopyContent { digest, grid: None })
                        } else {
                            chunks.clear();
                            let read = shard.read(&self.series[at], state, window, &mut chunks);
                            if read.is_ok() && chunks.is_empty() {
                                return;
                            }
                            let compared = if is_replica { &Window::ALL } else { window };
                            let with_values = is_report || is_replica || needs_values;
                            read.and_then(|()| {
                                compared.times_of_chunks(hash, with_values, &chunks, &mut samples)
                            })
                            .ok()
                        };
                        visit(at, SeriesCopy { slot, content: content.unwrap_or_default() });
                    },
                );
            }
        }
    }

    /// For each position, whether the series has a chunk in the window.
    pub fn with_samples(&self) -> Vec<bool> {
        let mut has_samples = vec![false; self.series.len()];
        for shard in &self.shards {
            for piece in shard.pieces() {
                let index = shard.view.index.read();
                index.lock_each(
                    self.ordinals(piece, &|_| true, &index),
                    self.window.mint,
                    |_| {},
                    |at, _, state| {
                        has_samples[at] = state.has_visible(&self.window, shard.reader.sees);
                    },
                );
            }
        }
        has_samples
    }

    /// The series at the positions that are wanted, with their chunks or without.
    ///
    /// # Errors
    /// `TsdbError::Chunk` when a chunk of the head does not decode.
    pub fn read(&self, wanted: &dyn Fn(usize) -> bool, has_chunks: bool) -> Result<InternedList, TsdbError> {
        let (mut out, mut open) = (InternedList::default(), OpenChunkCopies::default());
        for shard in &self.shards {
            let (Window { mint, maxt, .. }, sees, rule) = (self.window, shard.reader.sees, shard.view.rule());
            let mut labels: Option<(u64, Arc<LabelTable>)> = None;
            for piece in shard.pieces() {
                let index = shard.view.index.read();
                // A renumbering moves the label lists.
                labels.take_if(|(epoch, _)| *epoch != index.epoch);
                let (_, table) = labels.get_or_insert_with(|| (index.epoch, index.pairs.clone()));
                let mut failure = None;
                index.lock_each(
                    self.ordinals(piece, wanted, &index),
                    mint,
                    |state| {
                        if has_chunks {
                            state.prefetch_open_chunk();
                        }
                    },
                    |at, indexed, state| {
                        let (found, first) = (&self.series[at], out.chunks.len());
                        let read = if found.has_several_slots {
                            shard.read(found, state, &self.window, &mut out.chunks)
                        } else if has_chunks {
                            state.read_with(mint, maxt, sees, rule, &mut open, &mut out.chunks)
                        } else {
                            if state.has_visible(&self.window, sees) {
                                out.push(table, indexed.run, self.hashes[at], found.slot, first);
                            }
                            return;
                        };
                        match read {
                            Ok(()) if out.chunks.len() == first => {}
                            Ok(()) => {
                                out.chunks.truncate(if has_chunks { usize::MAX } else { first });
                                out.push(table, indexed.run, self.hashes[at], found.slot, first);
                            }
                            Err(e) => failure = Some(e),
                        }
                    },
                );
                failure.map_or(Ok(()), Err)?;
                open.fill_in(&mut out.chunks);
            }
        }
        Ok(out)
    }
}

/// The ascending references of `up` and the like. Their values also depend on the limits and the configuration of a holder.
fn report_series(index: &HeadIndex) -> Vec<u64> {
    let ordinals = REPORT_SERIES.iter().flat_map(|name| index.having(METRIC_NAME, name));
    let mut references = Vec::from_iter(ordinals.map(|ordinal| index.series[*ordinal as usize].id));
    references.sort();
    references
}

impl FoundInShard {
    /// Adds the chunks that a series has in the slot in which it was found.
    fn read(
        &self,
        found: &Found,
        state: &SeriesState,
        &Window { mint, maxt, .. }: &Window,
        out: &mut Vec<Chunk>,
    ) -> Result<(), ChunkError> {
        let (sees, rule) = (self.reader.sees, self.view.rule());
        match self.slots.get(&found.id) {
            Some(slots) => slots.read(found.slot, state, (mint, maxt), sees, rule, out),
            None => state.read(mint, maxt, sees, rule, out),
        }
    }

    /// The positions in runs that are read while the index lock is held once. Other work may run between them.
    fn pieces(&self) -> impl Iterator<Item = Range<usize>> {
        let end = self.positions.end;
        self.positions.clone().step_by(PIECE).map(move |from| {
            cooperative::yield_now();
            from..end.min(from + PIECE)
        })
    }
}

impl Found {
    /// Its labels; none if it was removed.
    fn labels<'a>(&self, index: &'a HeadIndex) -> impl Iterator<Item = (&'a str, &'a str)> + Clone {
        let pairs = self.index_position(index).map_or(&[][..], |at| index.pairs_of(&index.series[at]));
        pairs.iter().map(|pair| index.pairs.text(*pair))
    }

    /// The series' current position in the index.
    #[inline]
    fn index_position(&self, index: &HeadIndex) -> Option<usize> {
        index.position_of(self.id, self.ordinal as usize)
    }
}
