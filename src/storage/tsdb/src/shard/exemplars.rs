//! Appends exemplars: checks them by the rules of the ring, then writes them to the WAL before they can be read.
//!
//! Exemplars are appended separately from samples, because the two need not become readable together. An exemplar
//! needs an existing series and never creates one.

use hashbrown::HashMap;
use koios_model::Exemplar;

use super::Shard;
use super::series_table::series_hash;
use crate::error::TsdbError;
use crate::options::BATCH_ENTRIES_MAX;
use crate::types::{ExemplarAppendResult, ExemplarEntry, ExemplarRejectReason, SeriesKey};
use crate::wal::exemplars;
use crate::wal::segment::put_frame;

impl Shard {
    /// Appends exemplars in any order. They are readable when this returns, and durable once the syncer reports the returned
    /// position. Repetitions are ignored and not reported.
    ///
    /// # Errors
    /// `TsdbError::Unavailable` when the WAL cannot be written now, `Poisoned`: none was stored. `BatchTooLarge`.
    pub fn append_exemplars(&mut self, entries: &[ExemplarEntry]) -> Result<ExemplarAppendResult, TsdbError> {
        if entries.len() > BATCH_ENTRIES_MAX {
            return Err(TsdbError::BatchTooLarge(entries.len()));
        }
        self.ensure_writable()?;
        let mut answer = ExemplarAppendResult { lsn: self.wal.lsn(), ..ExemplarAppendResult::default() };
        // The last exemplar of each series in this batch, which the next one is checked against.
        let mut staged: Vec<(u64, u32, &Exemplar)> = Vec::new();
        let mut newest: HashMap<u64, &Exemplar> = HashMap::new();
        // Histograms list theirs by value.
        let mut sorted = Vec::from_iter(entries.iter().enumerate());
        sorted.sort_by(|a, b| a.1.exemplar.order(&b.1.exemplar));
        for (at, entry) in sorted {
            match self.check_exemplar(entry, &newest) {
                Ok(Some((id, ordinal))) => {
                    staged.push((id, ordinal, &entry.exemplar));
                    newest.insert(id, &entry.exemplar);
                }
                Ok(None) => {}
                Err(why) => answer.rejected.push((at, why)),
            }
        }
        if !staged.is_empty() {
            self.frames.clear();
            put_frame(&mut self.frames, |out| exemplars::encode(out, staged.iter().map(|s| (s.0, s.2))));
            answer.lsn = self.wal.write(&self.frames)?;
        }
        answer.stored = staged.len() as u64;
        let index = self.view.index.read();
        let mut ring = self.view.exemplars.write();
        for (id, ordinal, exemplar) in staged {
            let series = &index.series[ordinal as usize];
            ring.push(id, exemplar.clone(), || (series.slot, index.labels(series)));
        }
        drop((ring, index));
        answer.rejected.sort_unstable_by_key(|(at, _)| *at);
        let out_of_order = answer.rejected.iter().filter(|(_, why)| *why == ExemplarRejectReason::OutOfOrder);
        out_of_order.for_each(|_| self.view.exemplars.write().note_out_of_order());
        Ok(answer)
    }

    /// Returns reference and ordinal of the series if the exemplar is to be stored.
    fn check_exemplar(
        &self,
        entry: &ExemplarEntry,
        newest: &HashMap<u64, &Exemplar>,
    ) -> Result<Option<(u64, u32)>, ExemplarRejectReason> {
        let cell = match &entry.series {
            SeriesKey::Ref(r) => self.table.cell_of(r.0),
            SeriesKey::New(slot, labels) => self.find_labels(*slot, labels, series_hash(*slot, labels)),
        };
        let hot = &self.table.hot[cell.ok_or(ExemplarRejectReason::UnknownSeries)?];
        let ring = self.view.exemplars.read();
        let (last, new) = (newest.get(&hot.id).copied().or_else(|| ring.newest(hot.id)), &entry.exemplar);
        let is_same = |last: &Exemplar| last.v.to_bits() == new.v.to_bits() && last.labels == new.labels;
        if last.is_some_and(|last| is_same(last) && (last.t == new.t || !entry.has_own_time)) {
            return Ok(None);
        }
        let taken = ring.check(hot.id, new, self.opts.out_of_order_window_ms)?;
        Ok(taken.then_some((hot.id, hot.ordinal)))
    }
}
