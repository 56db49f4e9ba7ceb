//! Reads a checkpoint: the first part of a replay.
//!
//! Damaged parts are reported, and everything readable before and after is restored.

use std::path::Path;

use bytes::Bytes;

use super::WalPart;
use super::arrivals::decode_arrival;
use super::checkpoint_restore::CheckpointRestore;
use super::replay::{WalReplay, decode_absolute};
use crate::error::TsdbError;
use crate::head::closed_chunk::MappedFile;
use crate::wal::fields::BadRecord;
use crate::wal::record;
use crate::wal::segment::{SegmentItem, SegmentKind, WalFrameReader};
use crate::wal::{exemplars, metadata, reserve_times};

/// Minimum size of a series in a checkpoint, bytes.
const SERIES_BYTES_MIN: usize = 24;
/// The tables are made for all series at once if this much memory is available for each, bytes.
const RESERVED_BYTES: u64 = 200;

impl WalReplay {
    /// Restores a checkpoint or a snapshot.
    pub(super) fn checkpoint(&mut self, path: &Path, number: u64) -> Result<(), TsdbError> {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let bytes = koios_block::map_file(path)?;
        let frames = match WalFrameReader::open(&bytes, SegmentKind::Checkpoint, number) {
            Ok(frames) => frames,
            Err(what) => {
                self.damage(name.clone(), 0, bytes.len(), what);
                self.quarantine.push(name);
                return Ok(());
            }
        };
        let (mut bad, mut end, mut restoring) = (false, None, CheckpointRestore::new(bytes.clone()));
        for found in frames {
            self.charge()?;
            let (offset, length, restored) = match found {
                SegmentItem::Record(payload) => {
                    (0, payload.len(), self.checkpoint_record(payload, &bytes, &mut restoring))
                }
                SegmentItem::Mended { offset, payload } => {
                    bad = true;
                    self.record_damage(name.clone(), offset, 4, "length of a record is wrong; it was read");
                    (offset, payload.len(), self.checkpoint_record(payload, &bytes, &mut restoring))
                }
                SegmentItem::Bad { offset, bytes, what } => (offset, bytes, Err(BadRecord(what))),
            };
            match restored {
                Ok(series) => end = end.or(series),
                Err(BadRecord(what)) => {
                    bad = true;
                    self.damage(name.clone(), offset, length, what);
                }
            }
        }
        if end.is_none() && !bad {
            bad = true;
            self.damage(name.clone(), bytes.len(), 0, "checkpoint has no end record");
        }
        self.lost.checkpoint(self.bounds.1);
        if bad {
            self.quarantine.push(name);
        }
        Ok(())
    }

    fn checkpoint_record<'a>(
        &mut self,
        payload: &'a [u8],
        file: &Bytes,
        restoring: &mut CheckpointRestore<'a>,
    ) -> Result<Option<u64>, BadRecord> {
        let body = &payload[1..];
        match payload[0] {
            record::HEAD => {
                let head = record::decode_head(body)?;
                self.shard.next_id = self.shard.next_id.max(head.next_id);
                self.shard.min_valid = self.shard.min_valid.max(head.min_valid);
                self.gc_before = head.min_valid;
                match head.newest {
                    Some(newest) => self.shard.max_time = newest,
                    None if head.series == 0 => self.after_old_stop(head.min_valid),
                    None => {}
                }
                let series = head.series.min((file.len() / SERIES_BYTES_MIN) as u64) / self.part.count;
                // Without this memory the replay soon ends, and says why.
                if self.part != WalPart::NONE
                    && series * RESERVED_BYTES < self.shard.opts.replay_memory.available()
                {
                    self.shard.table.reserve(&mut self.shard.view.index.write(), series as usize);
                }
            }
            record::SERIES => self.series(body)?,
            record::ARRIVAL => self.shard.last_arrival = decode_arrival(body)?,
            record::CHUNKS => {
                let (chunks, open_state) = record::decode_chunks(body, file)?;
                self.restore_chunks(chunks, open_state, &restoring.file)?;
            }
            record::PAIRS => restoring.pairs(body)?,
            record::OWNER => restoring.series(&mut self.shard, body, self.part)?,
            record::LATE_CHUNKS => self.restore_late(record::decode_chunks(body, file)?.0)?,
            record::OWNED_EXEMPLARS => self.restore_exemplars(exemplars::decode_owned(body)?),
            record::RESERVE_TIMES => self.reserve_times(body)?,
            record::METADATA => self.metadata(body)?,
            record::NEWEST => {
                for s in decode_absolute(body)? {
                    self.shard.restore_newest(s.id, s.t, &s.v);
                }
            }
            record::END => return record::decode_end(body).map(Some),
            _ => self.report.unknown_records += 1,
        }
        Ok(None)
    }

    /// After the clean stop of an earlier version the head is empty, and its limit is the newest sample.
    /// Accepts what the window allows.
    fn after_old_stop(&mut self, min_valid: i64) {
        if min_valid > i64::MIN {
            self.shard.max_time = min_valid.saturating_sub(1);
            self.shard.min_valid = self.shard.window_floor();
            self.gc_before = i64::MIN;
        }
    }

    fn restore_chunks(
        &mut self,
        record: record::ChunksRecord,
        open_state: &[u8],
        file: &MappedFile,
    ) -> Result<(), BadRecord> {
        if !self.part.contains(record.id) {
            return Ok(());
        }
        let cell = self.shard.table.cell_of(record.id).ok_or(BadRecord("chunks of an unknown series"))?;
        let rule = self.shard.rule();
        let mut state = self.shard.table.series(cell);
        if state.chunk_count() > 0 {
            return Err(BadRecord("chunks of a series stand twice"));
        }
        let file = self.shard.spill.is_on().then_some(file);
        let restored = state.restore(record.chunks, record.next_at, open_state, rule, file);
        restored.map_err(|_| BadRecord("chunk does not decode"))?;
        self.chunks += state.chunk_count() as u64;
        self.report.checkpoint_series += 1;
        let ends = state.first_time().zip(state.last());
        drop(state);
        if let Some((first, (t, v))) = ends {
            self.shard.table.set_newest(cell, t, &v);
            self.bounds = (self.bounds.0.min(first), self.bounds.1.max(t));
        }
        Ok(())
    }

    fn restore_late(&mut self, record: record::ChunksRecord) -> Result<(), BadRecord> {
        if !self.part.contains(record.id) {
            return Ok(());
        }
        let cell = self.shard.table.cell_of(record.id).ok_or(BadRecord("chunks of an unknown series"))?;
        let rule = self.shard.rule();
        let mut state = self.shard.table.series(cell);
        if state.last_time().is_none() || record.chunks.is_empty() {
            return Err(BadRecord("late chunks of a series without others"));
        }
        let before = state.chunk_count();
        state.restore_out_of_order(&record.chunks, rule).map_err(|_| BadRecord("chunk does not decode"))?;
        self.chunks += (state.chunk_count() - before) as u64;
        self.bounds.0 = self.bounds.0.min(state.first_time().unwrap_or(i64::MAX));
        Ok(())
    }

    /// Restores the exemplars in their order, with those of series that no longer exist.
    fn restore_exemplars(&mut self, (series, exemplars): exemplars::OwnedExemplars) {
        let mut ring = self.shard.view.exemplars.write();
        for (id, e) in exemplars {
            let at = series.binary_search_by_key(&id, |s| s.id);
            if let Ok(at) = at
                && ring.check(id, &e, i64::MAX) == Ok(true)
            {
                ring.push(id, e, || (series[at].slot, series[at].labels.clone()));
            }
        }
    }

    pub(super) fn reserve_times(&mut self, body: &[u8]) -> Result<(), BadRecord> {
        let (mut record, table) = (reserve_times::decode(body)?, &self.shard.table);
        record.series =
            record.series.iter().filter_map(|id| Some(table.hot[table.cell_of(*id)?].id)).collect();
        self.shard.view.reserve_times.write().add(record);
        Ok(())
    }

    pub(super) fn metadata(&mut self, body: &[u8]) -> Result<(), BadRecord> {
        let families = metadata::decode(body)?;
        let new = self.shard.admit_metadata(&families);
        self.shard.store_metadata(new);
        Ok(())
    }
}
