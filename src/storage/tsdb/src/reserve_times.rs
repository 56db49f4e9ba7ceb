//! The times at which the scrapes of a target are in a reserve slot (`docs/internals/decisions/one-scrape.md`).
//!
//! The head holds a series once. Readers divide its samples among slots by these times.
//!
//! Invariant: a time is here before its samples can be read. Bounds: one run for each change of a target's slot, and one
//! entry for each series of such a target, until a truncation passes its runs.

use std::collections::{BTreeMap, BTreeSet};

use koios_chunk::{Chunk, ChunkError};
use koios_model::ReplicaSlot;

use crate::head::isolation::VisibleBatches;
use crate::head::series::{ChunkRule, SeriesState};
use crate::types::ReserveScrape;

/// Consecutive scrapes of a target in one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReserveRun {
    pub slot: ReplicaSlot,
    /// The times of the first and the last one.
    pub from: i64,
    pub until: i64,
}

/// A run of a target, and series of that target.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ReserveRecord {
    pub target: u64,
    pub run: ReserveRun,
    pub series: Vec<u64>,
}

/// Those of a shard.
#[derive(Default)]
pub(crate) struct ReserveTimes {
    /// By target, ascending.
    runs: BTreeMap<u64, Vec<ReserveRun>>,
    /// Reference and target. A series has several targets if one has replaced another.
    series: BTreeSet<(u64, u64)>,
}

impl ReserveTimes {
    /// What a scrape with these series adds.
    pub fn record_of(&self, scrape: ReserveScrape, series: impl Iterator<Item = u64>) -> ReserveRecord {
        let ReserveScrape { target, slot, t, previous } = scrape;
        let last = self.runs.get(&target).and_then(|runs| runs.last());
        let continued = last.filter(|run| run.slot == slot && [previous, t].contains(&run.until));
        let run = ReserveRun { slot, from: continued.map_or(t, |run| run.from), until: t };
        let series = series.filter(|id| !self.series.contains(&(*id, target))).collect();
        ReserveRecord { target, run, series }
    }

    /// Adding a record again changes nothing.
    pub fn add(&mut self, ReserveRecord { target, run, series }: ReserveRecord) {
        let runs = self.runs.entry(target).or_default();
        match runs.binary_search_by_key(&run.from, |known| known.from) {
            Ok(at) => runs[at].until = runs[at].until.max(run.until),
            Err(at) => runs.insert(at, run),
        }
        self.series.extend(series.into_iter().map(|id| (id, target)));
    }

    /// Everything, for a checkpoint.
    pub fn records(&self) -> Vec<ReserveRecord> {
        let mut of_target = BTreeMap::<u64, Vec<u64>>::new();
        self.series.iter().for_each(|(id, target)| of_target.entry(*target).or_default().push(*id));
        let runs = self.runs.iter().flat_map(|(target, runs)| runs.iter().map(|run| (*target, *run)));
        runs.map(|(target, run)| ReserveRecord {
            target,
            run,
            series: of_target.remove(&target).unwrap_or_default(),
        })
        .collect()
    }

    /// Forgets the runs that end before a time, and the series that are gone.
    pub fn truncate(&mut self, before: i64, exists: impl Fn(u64) -> bool) {
        self.runs.values_mut().for_each(|runs| runs.retain(|run| run.until >= before));
        self.runs.retain(|_, runs| !runs.is_empty());
        self.series.retain(|(id, target)| self.runs.contains_key(target) && exists(*id));
    }

    /// The slot of each run.
    pub fn slots(&self) -> impl Iterator<Item = ReplicaSlot> {
        self.runs.values().flatten().map(|run| run.slot)
    }

    /// The slots of the samples of a series in `mint..=maxt`. `None` if all are in its `own`.
    #[inline]
    pub fn of(&self, id: u64, own: ReplicaSlot, (mint, maxt): (i64, i64)) -> Option<SeriesSlots> {
        if self.series.is_empty() {
            return None;
        }
        let targets = self.series.range((id, 0)..=(id, u64::MAX));
        let runs = targets.flat_map(|(_, target)| self.runs.get(target)).flatten();
        let runs = Vec::from_iter(runs.filter(|run| run.from <= maxt && mint <= run.until).copied());
        (!runs.is_empty()).then_some(SeriesSlots { own, runs })
    }
}

/// In which slot each sample of a series is.
pub(crate) struct SeriesSlots {
    /// That of the times outside the runs.
    own: ReplicaSlot,
    runs: Vec<ReserveRun>,
}

impl SeriesSlots {
    /// The slots that may have samples.
    pub fn all(&self) -> BTreeSet<ReplicaSlot> {
        self.runs.iter().map(|run| run.slot).chain([self.own]).collect()
    }

    /// Like `SeriesState::read`, for the samples in a slot.
    pub fn read(
        &self,
        slot: ReplicaSlot,
        state: &SeriesState,
        (mint, maxt): (i64, i64),
        sees: VisibleBatches,
        rule: ChunkRule,
        out: &mut Vec<Chunk>,
    ) -> Result<(), ChunkError> {
        let (mut all, mut selected) = (Vec::new(), Vec::new());
        state.read(mint, maxt, sees, rule, &mut all)?;
        self.select(slot, &all, &mut selected)?;
        out.extend(selected.into_iter().filter(|chunk| chunk.min_time <= maxt && mint <= chunk.max_time));
        Ok(())
    }

    /// Adds the samples of these chunks that are in a slot to `out`. Only a chunk in which the slot changes is encoded again.
    pub fn select(
        &self,
        slot: ReplicaSlot,
        chunks: &[Chunk],
        out: &mut Vec<Chunk>,
    ) -> Result<(), ChunkError> {
        for chunk in chunks {
            let overlaps = |run: &&ReserveRun| run.from <= chunk.max_time && chunk.min_time <= run.until;
            let runs = Vec::from_iter(self.runs.iter().filter(overlaps));
            let slot_at = |t: i64| {
                runs.iter().find(|run| (run.from..=run.until).contains(&t)).map_or(self.own, |run| run.slot)
            };
            if runs.first().is_some_and(|run| chunk.min_time < run.from || run.until < chunk.max_time) {
                out.extend(chunk.retain(|t| slot_at(t) == slot)?);
            } else if slot_at(chunk.min_time) == slot {
                out.push(chunk.clone());
            }
        }
        Ok(())
    }
}
