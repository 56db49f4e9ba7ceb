//! When samples arrived, so that a deletion spares those that were written after it, however late it is applied.
//!
//! An arrival record (type 11: `varint` milliseconds of the wall clock) stands before a batch if the last one is
//! `ARRIVAL_INTERVAL_MS` old. The samples after it arrived at that time or later. Arrival times end with their
//! segments: what a checkpoint has counts as older than every deletion.

use std::collections::HashMap;
use std::fs;
use std::io::ErrorKind;

use koios_chunk::varint::put_varint;

use super::Shard;
use super::replay::decode_absolute;
use crate::error::TsdbError;
use crate::head::cell::CellId;
use crate::wal::fields::{BadRecord, Fields};
use crate::wal::record;
use crate::wal::segment::{SegmentItem, SegmentKind, WalFrameReader, put_frame, segment_path};

/// Least time between two arrival records, milliseconds.
const ARRIVAL_INTERVAL_MS: u64 = 100;

/// The samples of one series that arrived after some moment.
#[derive(Debug, Default)]
pub(super) struct LaterSamples {
    /// The oldest one that came in order. All newer samples of the series arrived after it.
    first_in_order: Option<i64>,
    out_of_order: Vec<i64>,
}

impl LaterSamples {
    /// The parts of `mint..=maxt` between these samples, as first and last time.
    pub(super) fn ranges_between(mut self, mint: i64, maxt: i64) -> Vec<(i64, i64)> {
        let maxt = self.first_in_order.map_or(maxt, |t| maxt.min(t.saturating_sub(1)));
        self.out_of_order.retain(|t| (mint..=maxt).contains(t));
        self.out_of_order.sort_unstable();
        let firsts = std::iter::once(mint).chain(self.out_of_order.iter().map(|t| t.saturating_add(1)));
        let lasts = self.out_of_order.iter().map(|t| t.saturating_sub(1)).chain([maxt]);
        firsts.zip(lasts).filter(|(first, last)| first <= last).collect()
    }
}

/// Appends the frame of an arrival record.
pub(super) fn put_arrival(out: &mut Vec<u8>, ms: i64) {
    put_frame(out, |out| {
        out.push(record::ARRIVAL);
        put_varint(out, ms);
    });
}

/// Decodes an arrival record after its type byte.
pub(super) fn decode_arrival(body: &[u8]) -> Result<i64, BadRecord> {
    Fields::new(body, "arrival record is cut short").varint()
}

impl Shard {
    /// Adds an arrival record to the frames of a batch, if one is due. Returns the time in the newest record.
    pub(super) fn encode_arrival(&mut self) -> i64 {
        let now_ms = self.clock.now_ms();
        if !self.opts.records_arrivals || now_ms.abs_diff(self.last_arrival) < ARRIVAL_INTERVAL_MS {
            return self.last_arrival;
        }
        put_arrival(&mut self.frames, now_ms);
        now_ms
    }

    /// The samples that arrived after `moment_ms`, by the cells of the series with these ascending references. Reads the
    /// WAL backwards as far as that moment, one segment at a time.
    pub(super) fn samples_after(
        &self,
        moment_ms: i64,
        ids: &[u64],
    ) -> Result<HashMap<CellId, LaterSamples>, TsdbError> {
        let mut found: HashMap<CellId, LaterSamples> = HashMap::new();
        if self.last_arrival <= moment_ms {
            return Ok(found);
        }
        let mut segments = Vec::new();
        for number in (1..=self.wal.segment()).rev() {
            let Some(bytes) = self.read_segment(number)? else {
                // The newest segment does not exist yet on a full disk.
                if number == self.wal.segment() {
                    continue;
                }
                break;
            };
            segments.push(number);
            if records(&bytes, number).filter_map(arrival).any(|t| t <= moment_ms) {
                break;
            }
        }
        let mut is_later = false;
        for number in segments.into_iter().rev() {
            for payload in records(&self.read_segment(number)?.unwrap_or_default(), number) {
                is_later = arrival(payload).map_or(is_later, |t| t > moment_ms);
                if is_later {
                    self.add_later_samples(payload, ids, &mut found);
                }
            }
        }
        Ok(found)
    }

    fn read_segment(&self, number: u64) -> Result<Option<Vec<u8>>, TsdbError> {
        let own = segment_path(&self.wal_dir(), number);
        let path = if own.exists() { own } else { segment_path(&self.replayed_dir, number) };
        match fs::read(&path) {
            Err(e) if e.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(Some).map_err(TsdbError::io("read", &path)),
        }
    }

    fn add_later_samples(&self, payload: &[u8], ids: &[u64], found: &mut HashMap<CellId, LaterSamples>) {
        let late = payload.strip_prefix(&[record::LATE]);
        // Records without samples do not decode. Values of floats are wrong here, and only their times are used.
        for sample in decode_absolute(late.unwrap_or(payload)).unwrap_or_default() {
            let is_selected = |cell: &CellId| ids.binary_search(&self.table.hot[*cell].id).is_ok();
            let Some(cell) = self.table.cell_of(sample.id).filter(is_selected) else { continue };
            let later = found.entry(cell).or_default();
            if late.is_some() {
                later.out_of_order.push(sample.t);
            } else {
                later.first_in_order = Some(later.first_in_order.map_or(sample.t, |t| t.min(sample.t)));
            }
        }
    }
}

/// The valid records of a segment.
fn records(bytes: &[u8], number: u64) -> impl Iterator<Item = &[u8]> {
    WalFrameReader::open(bytes, SegmentKind::Log, number).into_iter().flatten().filter_map(
        |item| match item {
            SegmentItem::Record(payload) | SegmentItem::Mended { payload, .. } => Some(payload),
            SegmentItem::Bad { .. } => None,
        },
    )
}

fn arrival(payload: &[u8]) -> Option<i64> {
    decode_arrival(payload.strip_prefix(&[record::ARRIVAL])?).ok()
}
