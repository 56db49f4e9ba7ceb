//! A checkpoint: the whole head in one file, which replaces all WAL segments before a given one.
//!
//! Chunks are copied as they are, so a restart reads bytes instead of appending samples. The job reads through the
//! view, and the shard goes on appending. What it appends meanwhile is in the segments that stay, and may be in the
//! checkpoint too; replay recognises such samples by their time. Invariant: old segments are deleted only after the
//! checkpoint is durable under its final name.

use std::cell::RefCell;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use koios_model::atomic_file::AtomicFile;

use super::arrivals::put_arrival;
use super::series_table::spread;
use super::snapshot::remove_snapshots;
use crate::disk::{CHECKPOINT_STEPS, Disk, DiskFile};
use crate::error::TsdbError;
use crate::head::HeadView;
use crate::head::index::{HeadIndex, IndexedSeries, PairId};
use crate::wal::checkpoint_series::{encode_checkpoint_series, encode_pairs};
use crate::wal::record::{
    CHUNKS, ChunksRecord, HeadRecord, LATE_CHUNKS, encode_chunks, encode_end, encode_head,
};
use crate::wal::segment::{
    SegmentKind, checkpoint_path, header, list, put_frame, segment_path, snapshot_path,
};
use crate::wal::{WalSyncer, exemplars, metadata, reserve_times};

/// Bytes of frames that are collected before they are written.
const WRITE_BYTES: usize = 1 << 18;
/// Exemplars or metric families in one record.
const PIECE: usize = 1024;
/// Names of a checkpoint and of a snapshot that are being written.
pub(super) const TEMPORARY_NAMES: [&str; 2] = ["checkpoint.tmp", "snapshot.tmp"];

/// Writes a checkpoint or a snapshot when run. It can be sent to another thread than the shard's.
pub struct CheckpointJob {
    pub(super) view: Arc<HeadView>,
    pub(super) syncer: WalSyncer,
    pub(super) dir: PathBuf,
    /// The first segment that is still needed in addition to the checkpoint.
    pub(super) segment: u64,
    pub(super) next_id: u64,
    pub(super) min_valid: i64,
    /// Time of the newest sample that the head ever had.
    pub(super) newest: i64,
    /// Frames of `Shard::encode_newest`.
    pub(super) newest_samples: Vec<u8>,
    pub(super) deletions: u64,
    pub(super) series: u64,
    /// For a snapshot, the time in the newest arrival record of the segments that it covers. `None` for a checkpoint.
    pub(super) snapshot_arrival: Option<i64>,
}

/// Result of writing a checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckpointReport {
    /// Series written.
    pub series: u64,
    /// Size of the file.
    pub bytes: u64,
    /// Segments deleted.
    pub segments_removed: u64,
}

impl CheckpointJob {
    /// Writes the checkpoint, makes it and the WAL durable, and deletes the files that it replaces.
    ///
    /// # Errors
    /// `TsdbError::Io`, `Poisoned`, or `Overtaken` when samples were deleted meanwhile. The old segments stay then.
    pub fn run(self) -> Result<CheckpointReport, TsdbError> {
        let _one_at_a_time = self.view.checkpointing.lock();
        let is_snapshot = self.snapshot_arrival.is_some();
        let path = if is_snapshot { snapshot_path } else { checkpoint_path }(&self.dir, self.segment);
        let file = AtomicFile::new(&path).temporary(self.dir.join(TEMPORARY_NAMES[usize::from(is_snapshot)]));
        let mut report = file.crash_points(CHECKPOINT_STEPS).write_with(|tmp| {
            let report = self.write(tmp)?;
            if self.view.deletions.load(SeqCst) != self.deletions {
                return Err(TsdbError::Overtaken);
            }
            // WAL records of samples that are in the checkpoint must be durable before it is.
            self.syncer.set_oldest(self.view.wal_oldest.load(SeqCst));
            self.syncer.sync().map(|_| report)
        })?;
        remove_snapshots(&self.dir, |newest| is_snapshot || newest > self.segment)?;
        if !is_snapshot {
            report.segments_removed = remove_replaced(&self.dir, self.segment)?;
        }
        Ok(report)
    }

    fn write(&self, tmp: &std::path::Path) -> Result<CheckpointReport, TsdbError> {
        let io = |e| TsdbError::io("write", tmp)(e);
        let mut file = CheckpointWriter::create(self.syncer.disk(), tmp).map_err(io)?;
        let mut report = CheckpointReport::default();
        let mut bytes = header(SegmentKind::Checkpoint, self.segment).to_vec();
        let newest = Some(self.newest);
        let head =
            HeadRecord { next_id: self.next_id, min_valid: self.min_valid, series: self.series, newest };
        put_frame(&mut bytes, |out| encode_head(out, head));
        self.snapshot_arrival.into_iter().for_each(|ms| put_arrival(&mut bytes, ms));
        let frames = RefCell::new(CheckpointRecords { ready: bytes, ..CheckpointRecords::default() });
        let (mut series_written, mut open_state) = (0, Vec::new());
        self.view.for_each_series(
            &mut |index, ordinal| {
                let series = &index.series[ordinal];
                let Some(cell) = index.cell(series.cell) else { return Ok(()) };
                let mut chunks = Vec::new();
                let (next_at, late) = {
                    let state = cell.lock();
                    if self.snapshot_arrival.is_some() {
                        state.put_open_state(&mut open_state);
                    }
                    (state.all_chunks(&mut chunks), state.out_of_order_chunks(self.view.rule()))
                };
                let gathered = &mut *frames.borrow_mut();
                gathered.owner(index, series);
                let out = &mut gathered.series;
                // A series without samples: all were deleted, or the first one is being added. Segments that stay
                // may refer to it.
                if chunks.is_empty() {
                    return Ok(());
                }
                let id = series.id;
                put_frame(out, |out| {
                    encode_chunks(out, CHUNKS, &ChunksRecord { id, next_at, chunks });
                    out.append(&mut open_state);
                });
                if !late.is_empty() {
                    let record = ChunksRecord { id, next_at: 0, chunks: late };
                    put_frame(out, |out| encode_chunks(out, LATE_CHUNKS, &record));
                }
                series_written += 1;
                Ok(())
            },
            // Never write while the index lock is held: a new series would wait for the disk.
            &mut || {
                let gathered = &mut *frames.borrow_mut();
                gathered.flush();
                if gathered.ready.len() >= WRITE_BYTES {
                    file.write(&gathered.ready).map_err(io)?;
                    gathered.ready.clear();
                }
                Ok(())
            },
        )?;
        let mut frames = frames.into_inner().ready;
        frames.extend_from_slice(&self.newest_samples);
        for record in self.view.reserve_times.read().records() {
            put_frame(&mut frames, |out| reserve_times::encode(out, &record));
        }
        self.put_exemplars_and_metadata(&mut frames);
        report.series = series_written;
        put_frame(&mut frames, |out| encode_end(out, report.series));
        file.write(&frames).map_err(io)?;
        file.file.sync().map_err(io)?;
        report.bytes = file.offset;
        Ok(report)
    }

    fn put_exemplars_and_metadata(&self, frames: &mut Vec<u8>) {
        self.view.exemplars.read().pieces(PIECE, &mut |series, own| {
            put_frame(frames, |out| exemplars::encode_owned(out, series, own));
        });
        let families: Vec<_> = self.view.metadata(None);
        for piece in families.chunks(PIECE) {
            put_frame(frames, |out| metadata::encode(out, piece.iter().map(|(n, m)| (n.as_str(), m))));
        }
    }
}

/// Name and value of a label pair.
type PairTexts = (Arc<str>, Arc<str>);

/// Buffered frames for the file. Label pairs come before the series that have them.
#[derive(Default)]
struct CheckpointRecords {
    ready: Vec<u8>,
    series: Vec<u8>,
    /// By pair: its number in the file, and its texts, because the head may reuse the pair's number meanwhile.
    numbers: Vec<Option<(u64, PairTexts)>>,
    new: Vec<PairTexts>,
    next: u64,
}

impl CheckpointRecords {
    fn owner(&mut self, index: &HeadIndex, series: &IndexedSeries) {
        let pairs: Vec<u64> = index.pairs_of(series).iter().map(|&p| self.number(index, p)).collect();
        let hash = series.hash ^ spread(series.slot);
        put_frame(&mut self.series, |out| {
            encode_checkpoint_series(out, series.id, series.slot, hash, pairs.into_iter())
        });
    }

    fn number(&mut self, index: &HeadIndex, id: PairId) -> u64 {
        let (position, pair) = (id as usize, &index.pairs[id as usize]);
        if position >= self.numbers.len() {
            self.numbers.resize(index.pairs.len(), None);
        }
        if let Some((n, (name, value))) = &self.numbers[position]
            && Arc::ptr_eq(name, &pair.name)
            && Arc::ptr_eq(value, &pair.value)
        {
            return *n;
        }
        let n = self.next + self.new.len() as u64;
        self.new.push((pair.name.clone(), pair.value.clone()));
        self.numbers[position] = Some((n, (pair.name.clone(), pair.value.clone())));
        n
    }

    fn flush(&mut self) {
        if !self.new.is_empty() {
            // Written twice: one damaged byte must not cost every series with one of these pairs.
            for _ in 0..2 {
                let pairs = self.new.iter().map(|(n, v)| (&**n, &**v));
                put_frame(&mut self.ready, |out| encode_pairs(out, self.next, pairs));
            }
            self.next += self.new.len() as u64;
            self.new.clear();
        }
        self.ready.append(&mut self.series);
    }
}

/// The file that is being written.
struct CheckpointWriter {
    file: Arc<dyn DiskFile>,
    offset: u64,
}

impl CheckpointWriter {
    fn create(disk: &dyn Disk, path: &std::path::Path) -> std::io::Result<Self> {
        match fs::remove_file(path) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(e),
            _ => Ok(Self { file: disk.create(path)?, offset: 0 }),
        }
    }

    fn write(&mut self, bytes: &[u8]) -> std::io::Result<()> {
        self.file.write_at(bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        Ok(())
    }
}

/// Deletes the segments and checkpoints that checkpoint `segment` replaces. Returns the number of segments.
pub(super) fn remove_replaced(dir: &std::path::Path, segment: u64) -> Result<u64, TsdbError> {
    let (segments, checkpoints) = list(dir).map_err(TsdbError::io("list", dir))?;
    for old in checkpoints.into_iter().filter(|c| *c < segment) {
        let path = checkpoint_path(dir, old);
        fs::remove_file(&path).map_err(TsdbError::io("remove", &path))?;
    }
    let mut removed = 0;
    for old in segments.into_iter().filter(|s| *s < segment) {
        let path = segment_path(dir, old);
        koios_model::failpoint::crash_point("log removal");
        fs::remove_file(&path).map_err(TsdbError::io("remove", &path))?;
        removed += 1;
    }
    Ok(removed)
}
