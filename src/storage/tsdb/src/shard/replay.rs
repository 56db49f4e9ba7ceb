//! Opens a shard: reads the newest snapshot or checkpoint, then every WAL segment after it.
//!
//! No content of the files makes this fail. Damaged parts are counted and reported with the time range that
//! may lack samples, and their files are kept in `quarantine/`. Everything readable before and after is
//! restored. A torn end of the last segment is normal after a crash and is cut off; it is damage if it was
//! synced or has valid records. After damage, or when a series occurred twice, a new checkpoint replaces the
//! old files, so that the next start does not depend on them.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use koios_model::{Clock, Exemplar, MemoryUse};

use super::arrivals::decode_arrival;
use super::checkpoint::{TEMPORARY_NAMES, remove_replaced};
use super::replay_floats::ReplayFloats;
use super::series_table::SeriesTable;
use super::snapshot::remove_snapshots;
use super::spill_chunks::PIECE;
use super::wal_damage::{LostSamples, Times, WalDamage};
use super::{Shard, WAL_DIR, WalPart};
use crate::disk::Disk;
use crate::error::TsdbError;
use crate::head::HeadView;
use crate::head::cell::CellId;
use crate::head::out_of_order::BatchVisibility;
use crate::head::spill::ChunkSpill;
use crate::options::ShardOptions;
use crate::series_limit::SERIES_BYTES;
use crate::types::HeadValue;
use crate::wal::Wal;
use crate::wal::fields::BadRecord;
use crate::wal::flipped_bit::corrected_record;
use crate::wal::histograms::RawValue;
use crate::wal::record::{self, Truncation};
use crate::wal::samples::{self, ZeroBaseValues};
use crate::wal::segment::{
    SegmentItem, SegmentKind, WalFrameReader, checkpoint_path, list, segment_path, snapshot_path,
};
use crate::wal::start_timestamps::StartColumn;
use crate::wal::synced_position::SyncedPosition;
use crate::wal::{exemplars, histograms, tombstones};

/// What a replayed sample is charged, bytes.
const SAMPLE_BYTES: u64 = 2;

/// Result of a replay.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplayReport {
    /// Series restored from a checkpoint or snapshot.
    pub checkpoint_series: u64,
    /// Series in memory after the replay.
    pub series: u64,
    /// Samples restored from segments, without those that the checkpoint already had.
    pub samples: u64,
    /// Samples in segments that were already in memory.
    pub known_samples: u64,
    /// Bytes cut off the end of the last segment: a write that a crash interrupted.
    pub torn_bytes: u64,
    /// All other damaged and missing parts. If only the length of a record was damaged, nothing is lost.
    pub damaged: Vec<WalDamage>,
    /// First and last time of samples that may be lost, milliseconds. `None` when nothing is.
    pub lost: Option<(i64, i64)>,
    /// Samples without a series, because its record was lost or is older than the checkpoint.
    pub unknown_samples: u64,
    /// Records of types that this version does not know. They are ignored.
    pub unknown_records: u64,
}

impl ReplayReport {
    /// Whether the WAL was damaged, so that data may be lost.
    pub fn lost_data(&self) -> bool {
        !self.damaged.is_empty()
    }
}

/// Replays `part` of the WAL in `dir`.
pub(super) fn open(
    opts: ShardOptions,
    clock: Arc<dyn Clock>,
    disk: Arc<dyn Disk>,
    dir: &Path,
    part: WalPart,
) -> Result<(Shard, ReplayReport), TsdbError> {
    opts.check()?;
    let own_dir = opts.dir.join(WAL_DIR);
    for dir in [dir, &own_dir] {
        fs::create_dir_all(dir).map_err(TsdbError::io("create", dir))?;
    }
    for tmp in TEMPORARY_NAMES.map(|name| dir.join(name)).into_iter().filter(|tmp| tmp.exists()) {
        fs::remove_file(&tmp).map_err(TsdbError::io("remove", &tmp))?;
    }
    let (_, checkpoints) = list(dir).map_err(TsdbError::io("list", dir))?;
    let start = checkpoints.last().copied().unwrap_or(0);
    // Left over when a crash came between renaming the checkpoint and deleting these.
    remove_replaced(dir, start)?;
    let (mut segments, _) = list(dir).map_err(TsdbError::io("list", dir))?;
    let torn_bytes = remove_empty_segment(dir, &mut segments)?;
    let synced = SyncedPosition::read(dir).filter(|s| s.segment >= start);

    let last = segments.last().copied().max(synced.map(|s| s.segment));
    let next_segment = last.map_or(start.max(1), |last| last + 1);
    let wal = Wal::start(opts.shard, &own_dir, disk, next_segment, opts.wal.segment_bytes)?;
    let mut replay = WalReplay::new(empty_shard(opts, clock, wal, dir), synced, part);
    let mut snapshot = remove_snapshots(dir, |number| number > start && segments.contains(&number))?;
    if let Some(number) = snapshot
        && match replay.checkpoint(&snapshot_path(dir, number), number) {
            Err(e @ TsdbError::NoMemory(_)) => return Err(e),
            read => read.is_err() || replay.report.lost_data(),
        }
    {
        tracing::warn!(shard = replay.shard.opts.shard, "the snapshot is damaged; replaying the WAL instead");
        let Shard { opts, clock, wal, .. } = replay.shard;
        replay = WalReplay::new(empty_shard(opts, clock, wal, dir), synced, part);
        snapshot = remove_snapshots(dir, |_| false)?;
    }
    replay.report.torn_bytes += torn_bytes;
    let mut next = snapshot.or(checkpoints.last().copied()).or(segments.first().copied()).unwrap_or(1);
    if snapshot.is_some() {
        segments.retain(|number| *number >= next);
    } else if !checkpoints.is_empty() {
        replay.checkpoint(&checkpoint_path(dir, start), start)?;
    } else if next > 1 {
        replay.damage("checkpoint".to_owned(), 0, 0, "checkpoint is missing");
    }
    for (i, &number) in segments.iter().enumerate() {
        replay.missing_segments(next, number);
        replay.segment(dir, number, i + 1 == segments.len())?;
        next = number + 1;
    }
    replay.missing_segments(next, synced.map_or(0, |s| s.segment + 1));
    replay.finish()
}

fn empty_shard(opts: ShardOptions, clock: Arc<dyn Clock>, wal: Wal, replayed_dir: &Path) -> Shard {
    Shard {
        view: Arc::new(HeadView::new(&opts)),
        wal,
        replayed_dir: replayed_dir.to_owned(),
        clock,
        table: SeriesTable::new(opts.series_limit.clone()),
        next_id: 1,
        min_valid: i64::MIN,
        cutting_before: i64::MIN,
        refused_before: i64::MIN,
        max_time: i64::MIN,
        knows_newest: false,
        last_arrival: i64::MIN,
        samples_to_replay: 0,
        columns: Default::default(),
        staged: Default::default(),
        frames: Vec::new(),
        metadata_order: Default::default(),
        body: Vec::new(),
        sealed: false,
        to_quarantine: Vec::new(),
        sweep: None,
        spill: ChunkSpill::new(&opts.dir, opts.spill),
        opts,
    }
}

/// Removes the last segment if it is empty because of a crash during its creation. The number is used again,
/// because a missing number would look like a lost segment. Returns the bytes of the file.
fn remove_empty_segment(dir: &Path, segments: &mut Vec<u64>) -> Result<u64, TsdbError> {
    let Some(&number) = segments.last() else { return Ok(0) };
    let path = segment_path(dir, number);
    let length = fs::metadata(&path).map_err(TsdbError::io("read", &path))?.len();
    if length > crate::wal::segment::HEADER_BYTES as u64 {
        return Ok(0);
    }
    let bytes = fs::read(&path).map_err(TsdbError::io("read", &path))?;
    if WalFrameReader::open(&bytes, SegmentKind::Log, number).is_ok() {
        return Ok(0);
    }
    fs::remove_file(&path).map_err(TsdbError::io("remove", &path))?;
    segments.pop();
    Ok(length)
}

fn segment_name(number: u64) -> String {
    segment_path(Path::new(""), number).to_string_lossy().into_owned()
}

pub(super) struct WalReplay {
    pub(super) shard: Shard,
    pub(super) report: ReplayReport,
    /// The series that are restored. Records of others are skipped.
    pub(super) part: WalPart,
    memory: MemoryUse,
    charged: u64,
    /// References that lead to the cell of another one, because their series occurs twice in the WAL or out of order.
    pub(super) aliases: Vec<u64>,
    has_deletions: bool,
    /// The newest truncation in the WAL.
    before: Option<i64>,
    /// Up to where the WAL was synced.
    synced: Option<SyncedPosition>,
    /// Samples before this time do not count, as the checkpoint says.
    pub(super) gc_before: i64,
    pub(super) lost: LostSamples,
    /// Files to keep in the quarantine.
    pub(super) quarantine: Vec<String>,
    pub(super) floats: ReplayFloats,
    /// Start timestamps for the next record, if nothing is missing before it.
    starts: StartColumn,
    /// Cells in which a chunk was closed.
    closed: Vec<CellId>,
    /// Time range and number of chunks, for the counters.
    pub(super) bounds: Times,
    pub(super) chunks: u64,
}

impl WalReplay {
    fn new(shard: Shard, synced: Option<SyncedPosition>, part: WalPart) -> Self {
        let reach = (shard.opts.block_range_ms / 2).max(shard.opts.out_of_order_window_ms);
        Self {
            lost: LostSamples::new(synced.map_or(i64::MIN, |s| s.oldest), reach),
            synced,
            gc_before: i64::MIN,
            part,
            memory: shard.opts.replay_memory.request(),
            charged: 0,
            shard,
            report: ReplayReport::default(),
            aliases: Vec::new(),
            has_deletions: false,
            before: None,
            quarantine: Vec::new(),
            floats: ReplayFloats::default(),
            starts: StartColumn::default(),
            closed: Vec::new(),
            bounds: (i64::MAX, i64::MIN),
            chunks: 0,
        }
    }

    /// Charges the memory of what was restored since the last call.
    pub(super) fn charge(&mut self) -> Result<(), TsdbError> {
        let bytes = self.shard.table.len() as u64 * SERIES_BYTES + self.report.samples * SAMPLE_BYTES;
        let new = bytes.saturating_sub(self.charged);
        self.charged += new;
        Ok(self.memory.add(new)?)
    }

    /// Records a part that is damaged or missing, with its samples.
    pub(super) fn damage(&mut self, file: String, offset: usize, bytes: usize, what: &str) {
        self.lost.damage();
        self.starts.clear();
        self.record_damage(file, offset, bytes, what);
    }

    pub(super) fn record_damage(&mut self, file: String, offset: usize, bytes: usize, what: &str) {
        tracing::warn!(shard = self.shard.opts.shard, %file, offset, bytes, problem = what, "WAL is corrupted here");
        self.report.damaged.push(WalDamage {
            file,
            offset: offset as u64,
            bytes: bytes as u64,
            what: what.to_owned(),
        });
    }

    /// Restores an exemplar, if its series is known. One that the checkpoint already has is a repetition.
    fn exemplar(&mut self, id: u64, e: Exemplar) {
        let shard = &mut self.shard;
        let Some(cell) = shard.table.cell_of(id) else { return };
        let hot = &shard.table.hot[cell];
        let index = shard.view.index.read();
        let mut ring = shard.view.exemplars.write();
        if ring.check(hot.id, &e, i64::MAX) == Ok(true) {
            let series = &index.series[hot.ordinal as usize];
            ring.push(hot.id, e, || (series.slot, index.labels(series)));
        }
    }

    /// Records that the segments from `next` up to the one before `found` are missing.
    fn missing_segments(&mut self, next: u64, found: u64) {
        if next < found {
            self.damage(segment_name(found - 1), 0, 0, "segment is missing");
        }
    }

    /// Number of bytes of a segment that were synced: what is damaged there was not torn by a crash.
    fn synced_bytes(&self, number: u64, bytes: usize) -> usize {
        match self.synced {
            Some(s) if s.segment == number => s.offset as usize,
            Some(s) if s.segment > number => bytes,
            _ => 0,
        }
    }

    fn segment(&mut self, dir: &Path, number: u64, last: bool) -> Result<(), TsdbError> {
        let path = segment_path(dir, number);
        let name = segment_name(number);
        // Mapped, because the segments of all shards together may be larger than the memory.
        let bytes = koios_block::map_file(&path)?;
        self.floats.new_segment();
        self.starts.clear();
        let frames = match WalFrameReader::open(&bytes, SegmentKind::Log, number) {
            Ok(frames) => frames,
            Err(what) => {
                self.damage(name.clone(), 0, bytes.len(), what);
                self.quarantine.push(name);
                return Ok(());
            }
        };
        let synced = self.synced_bytes(number, bytes.len());
        let (mut damaged, mut mended, unknown_before) = (false, false, self.report.unknown_samples);
        let mut torn_at = None;
        for found in frames {
            self.charge()?;
            let corrected = match found {
                SegmentItem::Bad { offset, bytes: length, .. } => {
                    corrected_record(&bytes[offset..offset + length]).map(|record| (offset, record))
                }
                _ => None,
            };
            let corrected =
                corrected.as_ref().map(|(offset, payload)| SegmentItem::Mended { offset: *offset, payload });
            let (offset, length, applied) = match corrected.unwrap_or(found) {
                SegmentItem::Record(payload) => (0, payload.len(), self.log_record(payload, damaged)),
                SegmentItem::Mended { offset, payload } => {
                    let what = "length or one bit of a record is wrong; it was corrected";
                    self.record_damage(name.clone(), offset, 4, what);
                    mended = true;
                    (offset, payload.len(), self.log_record(payload, damaged))
                }
                SegmentItem::Bad { offset, bytes: length, .. }
                    if last && offset >= synced && offset + length == bytes.len() =>
                {
                    self.report.torn_bytes += length as u64;
                    torn_at = Some(offset as u64);
                    continue;
                }
                SegmentItem::Bad { offset, bytes, what } => (offset, bytes, Err(BadRecord(what))),
            };
            if let Err(BadRecord(what)) = applied {
                damaged = true;
                self.damage(name.clone(), offset, length, what);
            }
        }
        if bytes.len() < synced && !damaged {
            damaged = true;
            self.damage(name.clone(), bytes.len(), synced - bytes.len(), "end of the segment is missing");
        }
        // An intact segment is the only copy of the samples whose series were in a damaged file.
        let has_unread = self.report.lost_data() && self.report.unknown_samples > unknown_before;
        if damaged || mended || has_unread {
            self.quarantine.push(name);
        }
        drop(bytes);
        torn_at.map_or(Ok(()), |offset| truncate_file(&path, offset))
    }

    /// Applies a record. `after_damage`: earlier records of the segment are lost, so values relative to them cannot
    /// be decoded.
    fn log_record(&mut self, payload: &[u8], after_damage: bool) -> Result<(), BadRecord> {
        let body = &payload[1..];
        let starts = std::mem::take(&mut self.starts);
        match payload[0] {
            record::START_TIMESTAMPS => self.starts = StartColumn::decode(body)?,
            record::SERIES => self.series(body)?,
            record::SAMPLES if after_damage => {
                let mut samples = Vec::new();
                samples::decode(body, &mut ZeroBaseValues::default(), &mut samples)?;
                samples.iter().for_each(|s| self.lost.lose((s.t, s.t)));
            }
            record::SAMPLES => self.float_record(body, &starts)?,
            kind @ (record::HISTOGRAMS | record::FLOAT_HISTOGRAMS) => {
                for (at, RawValue { id, t, v }) in histograms::decode(kind, body)?.into_iter().enumerate() {
                    self.lost.read((t, t));
                    self.sample(id, t, &v.with_start(starts.get(at)));
                }
            }
            record::LATE => self.late_record(body, &starts)?,
            record::EXEMPLARS => {
                exemplars::decode(body)?.into_iter().for_each(|(id, e)| self.exemplar(id, e))
            }
            record::ARRIVAL => self.shard.last_arrival = decode_arrival(body)?,
            record::RESERVE_TIMES => self.reserve_times(body)?,
            record::METADATA => self.metadata(body)?,
            record::TOMBSTONES => {
                let stone = tombstones::decode(body)?;
                self.has_deletions = true;
                self.append_all_waiting();
                self.shard.apply_tombstone(&stone).map_err(|_| BadRecord("chunk does not decode"))?;
            }
            record::TRUNCATE => match record::decode_truncate(body)? {
                Truncation { before, accept_from } if accept_from < before => {
                    self.append_all_waiting();
                    self.shard.replay_flush(before, accept_from);
                }
                Truncation { before, .. } => self.before = self.before.max(Some(before)),
            },
            _ => self.report.unknown_records += 1,
        }
        Ok(())
    }

    /// Applies a record of out-of-order samples. Its values are absolute, so earlier damage does not matter.
    fn late_record(&mut self, payload: &[u8], starts: &StartColumn) -> Result<(), BadRecord> {
        for (at, s) in decode_absolute(payload)?.into_iter().enumerate() {
            self.apply_out_of_order(s.id, s.t, &s.v.with_start(starts.get(at)));
        }
        Ok(())
    }

    fn apply_out_of_order(&mut self, id: u64, t: i64, v: &HeadValue) {
        self.append_waiting_of(id);
        let shard = &mut self.shard;
        let known = shard.table.cell_of(id).map(|cell| (cell, shard.table.hot[cell].last_t));
        let Some((cell, _)) = known.filter(|(_, last)| t < *last) else {
            // Newer than all samples left in the series, because damage or a deletion removed the others.
            return self.sample(id, t, v);
        };
        let rule = shard.rule();
        let mut state = shard.table.series(cell);
        let before = state.chunk_count() as u64;
        if state.insert_out_of_order(t, v, BatchVisibility::new(0, u64::MAX), rule) {
            self.chunks = self.chunks.wrapping_add((state.chunk_count() as u64).wrapping_sub(before));
            self.bounds = (self.bounds.0.min(t), self.bounds.1.max(t));
            self.report.samples += 1;
        } else {
            self.report.known_samples += 1;
        }
    }

    fn sample(&mut self, id: u64, t: i64, v: &HeadValue) {
        self.append_waiting_of(id);
        let shard = &mut self.shard;
        shard.next_id = shard.next_id.max(id.saturating_add(1));
        let Some(cell) = shard.table.cell_of(id) else {
            self.report.unknown_samples += u64::from(self.part.contains(id));
            if self.report.lost_data() && self.part.contains(id) {
                self.lost.lose((t, t));
            }
            return;
        };
        if t <= shard.table.hot[cell].last_t {
            self.report.known_samples += 1;
            return;
        }
        shard.table.set_newest(cell, t, v.split_start().0);
        let opened = shard.table.series(cell).append_value(t, v, shard.rule()) as u64;
        self.chunks += opened;
        self.bounds = (self.bounds.0.min(t), self.bounds.1.max(t));
        self.report.samples += 1;
        if opened > 0 {
            self.closes(cell);
        }
    }

    /// Records that a chunk of this cell may have been closed.
    pub(super) fn closes(&mut self, cell: CellId) {
        self.closed.push(cell);
        if self.closed.len() >= PIECE {
            self.shard.spill_cells(&mut self.closed);
        }
    }

    fn finish(mut self) -> Result<(Shard, ReplayReport), TsdbError> {
        self.append_all_waiting();
        self.shard.spill_cells(&mut self.closed);
        let Self { mut shard, mut report, aliases, before, gc_before, quarantine, bounds, .. } = self;
        // An alias would outlive its series, and then lead to the next one in that cell.
        aliases.iter().for_each(|id| shard.table.clear_ref(*id));
        shard.samples_to_replay = report.samples + report.known_samples;
        report.lost = self.lost.finish(shard.clock.now_ms());
        shard.note_samples(bounds.0, bounds.1, 0, self.chunks);
        if shard.knows_newest || self.has_deletions {
            shard.update_counters();
        }
        // Also removes series without samples, because theirs were lost or never written.
        let before = before.unwrap_or(i64::MIN).max(gc_before);
        shard.gc_all(Truncation { before, accept_from: shard.min_valid.max(before) })?;
        // A clock that was ahead has left this bound. The checkpoint below replaces all records of it, because their next replay
        // would remove the samples of the present.
        let is_bound_ahead = shard.min_valid
            > shard.clock.now_ms().saturating_add(shard.opts.future_limit_ms)
            && shard.replayed_dir == shard.wal_dir();
        if is_bound_ahead {
            tracing::warn!(
                shard = shard.opts.shard,
                "the clock is behind the stored samples; accepting samples of the present"
            );
            shard.min_valid = shard.window_floor();
        }
        let oldest = shard.min_valid.max(self.synced.map_or(i64::MIN, |s| s.oldest).min(bounds.0));
        shard.view.wal_oldest.store(oldest, std::sync::atomic::Ordering::Relaxed);
        shard.syncer().set_oldest(oldest);
        report.series = shard.table.len() as u64;
        shard.view.counters.set_series(report.series);
        shard.publish_start_times();
        if (!aliases.is_empty() || report.lost_data() || is_bound_ahead)
            && shard.replayed_dir == shard.wal_dir()
        {
            shard.to_quarantine = quarantine;
            match shard.begin_checkpoint().and_then(|job| job.run()) {
                // The shard can be read, and the repair writes the checkpoint when there is room.
                Err(e) if e.is_disk_full() => shard.sealed = true,
                written => drop(written?),
            }
        }
        Ok((shard, report))
    }
}

/// Decodes samples with absolute values, after the type byte of `encode_absolute`.
pub(super) fn decode_absolute(payload: &[u8]) -> Result<Vec<RawValue>, BadRecord> {
    match payload.split_first() {
        Some((&record::SAMPLES, body)) => {
            let mut samples = Vec::new();
            samples::decode(body, &mut ZeroBaseValues::default(), &mut samples)?;
            let float = |s: samples::RawSample| RawValue { id: s.id, t: s.t, v: HeadValue::Float(s.v) };
            Ok(samples.into_iter().map(float).collect())
        }
        Some((&kind @ (record::HISTOGRAMS | record::FLOAT_HISTOGRAMS), body)) => {
            histograms::decode(kind, body)
        }
        _ => Err(BadRecord("samples of an unknown kind")),
    }
}

fn truncate_file(path: &Path, len: u64) -> Result<(), TsdbError> {
    koios_model::failpoint::crash_point("log repair");
    let file = fs::OpenOptions::new().write(true).open(path).map_err(TsdbError::io("open", path))?;
    file.set_len(len).and_then(|()| file.sync_all()).map_err(TsdbError::io("cut", path))
}
