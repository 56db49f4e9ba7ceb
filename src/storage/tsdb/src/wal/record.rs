//! The record types of the WAL and of checkpoints. `docs/internals/formats/wal.md` shows the layout of each.
//!
//! | type | record | where |
//! |---|---|---|
//! | 1 | series: references with slot and labels | WAL |
//! | 2 | float samples in columns (`samples`) | WAL |
//! | 3 | truncation: samples before this time no longer count | WAL |
//! | 4, 5 | native histograms with integer and with float counts (`histograms`) | WAL |
//! | 8 | out-of-order samples: a whole record of type 2, 4 or 5 | WAL |
//! | 6 | exemplars (`exemplars`) | WAL |
//! | 7 | metadata of families (`metadata`) | WAL, checkpoint |
//! | 9 | deletion (`tombstones`) | WAL |
//! | 10 | start timestamps of the samples in the next record (`start_timestamps`) | WAL |
//! | 11 | wall-clock time at which the next records were written, or earlier | WAL, snapshot |
//! | 12 | scrapes of a target in a reserve slot (`reserve_times`) | WAL, checkpoint |
//! | 16 | head: next reference, oldest valid time, newest sample | checkpoint, first |
//! | 17 | chunks of one series | checkpoint |
//! | 18 | end: number of series before it | checkpoint, last |
//! | 19 | chunks of out-of-order samples of one series | checkpoint |
//! | 21, 22 | label pairs, series as lists of pair numbers (`checkpoint_series`) | checkpoint |
//! | 20 | exemplars with the labels of their series (`exemplars`) | checkpoint |
//! | 23 | newest samples that only a block has: a whole record of type 2, 4 or 5 | checkpoint |
//!
//! Invariant: decoding never allocates more than a small multiple of the record's length.

use std::ops::Range;

use bytes::Bytes;
use koios_chunk::varint::{put_uvarint, put_varint};
use koios_chunk::{Chunk, Encoding};
use koios_model::{Labels, ReplicaSlot};

use super::fields::{BadRecord, Fields, put_text};

pub(crate) const SERIES: u8 = 1;
pub(crate) const SAMPLES: u8 = 2;
pub(crate) const TRUNCATE: u8 = 3;
pub(crate) const HISTOGRAMS: u8 = 4;
pub(crate) const FLOAT_HISTOGRAMS: u8 = 5;
pub(crate) const EXEMPLARS: u8 = 6;
pub(crate) const METADATA: u8 = 7;
pub(crate) const LATE: u8 = 8;
pub(crate) const TOMBSTONES: u8 = 9;
pub(crate) const START_TIMESTAMPS: u8 = 10;
pub(crate) const ARRIVAL: u8 = 11;
pub(crate) const RESERVE_TIMES: u8 = 12;
pub(crate) const HEAD: u8 = 16;
pub(crate) const CHUNKS: u8 = 17;
pub(crate) const END: u8 = 18;
pub(crate) const LATE_CHUNKS: u8 = 19;
pub(crate) const OWNED_EXEMPLARS: u8 = 20;
pub(crate) const PAIRS: u8 = 21;
pub(crate) const OWNER: u8 = 22;
pub(crate) const NEWEST: u8 = 23;

/// A new series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SeriesRecord {
    pub(crate) id: u64,
    pub(crate) slot: ReplicaSlot,
    pub(crate) labels: Labels,
}

/// Writes series with ascending references: `uvarint count`, then per series `uvarint reference` (the first one
/// absolute, then differences), slot byte, `uvarint labels`, and the texts of the labels. A text that is new in
/// this record is `0, uvarint length, bytes`; later it is its number in the record, from 1.
pub(crate) fn encode_series<'a>(
    out: &mut Vec<u8>,
    series: impl ExactSizeIterator<Item = (u64, ReplicaSlot, &'a Labels)>,
) {
    out.push(SERIES);
    put_uvarint(out, series.len() as u64);
    let mut texts = hashbrown::HashMap::<&str, u64>::new();
    // The texts of the last series and of this one, with their numbers.
    let (mut previous, mut current): (Vec<(&str, u64)>, Vec<_>) = Default::default();
    let mut last = 0;
    for (id, slot, labels) in series {
        put_uvarint(out, id - last);
        last = id;
        out.push(slot.0);
        current.clear();
        labels.iter().for_each(|(name, value)| current.extend([(name, 0), (value, 0)]));
        put_uvarint(out, current.len() as u64 / 2);
        for (at, (text, number)) in current.iter_mut().enumerate() {
            let next = texts.len() as u64 + 1;
            // Series of one source have most texts in the same place, and comparing is faster than hashing.
            *number = match previous.get(at) {
                Some((same, number)) if same == text => *number,
                _ => *texts.entry(*text).or_insert(next),
            };
            if *number == next {
                out.push(0);
                put_text(out, text);
            } else {
                put_uvarint(out, *number);
            }
        }
        std::mem::swap(&mut previous, &mut current);
    }
}

/// A record of `encode_series`, with its labels as numbers of texts.
#[derive(Default)]
pub(crate) struct SeriesList<'a> {
    pub(crate) texts: Vec<&'a str>,
    /// Positions of name and value in `texts`.
    pub(crate) pairs: Vec<(u32, u32)>,
    /// Reference, slot, and the labels as a range of `pairs`.
    pub(crate) series: Vec<(u64, ReplicaSlot, Range<usize>)>,
}

impl<'a> SeriesList<'a> {
    pub(crate) fn decode(body: &'a [u8]) -> Result<Self, BadRecord> {
        let (mut fields, mut list) = (Fields::new(body, "series record is cut short"), Self::default());
        let (mut id, mut previous, mut has_empty_text) = (0u64, 0..0, false);
        // A pair takes at least two bytes.
        list.pairs.reserve(body.len() / 2);
        for _ in 0..fields.uvarint()? {
            let step = fields.uvarint()?;
            id = id
                .checked_add(step)
                .filter(|_| step > 0)
                .ok_or(BadRecord("series references do not ascend"))?;
            let (slot, from, known) = (ReplicaSlot(fields.byte()?), list.pairs.len(), list.texts.len());
            for _ in 0..fields.uvarint()? {
                let pair = (get_text(&mut fields, &mut list.texts)?, get_text(&mut fields, &mut list.texts)?);
                list.pairs.push(pair);
            }
            let own = from..list.pairs.len();
            let names = |range: &Range<usize>| list.pairs[range.clone()].iter().map(|pair| pair.0);
            let is_sorted =
                names(&own).eq(names(&previous)) || list.labels(own.clone()).is_sorted_by(|a, b| a.0 < b.0);
            has_empty_text |= list.texts[known..].contains(&"");
            if !is_sorted || has_empty_text && list.labels(own.clone()).any(|(_, value)| value.is_empty()) {
                return Err(BadRecord("labels of a series are not sorted or have an empty value"));
            }
            previous = own.clone();
            list.series.push((id, slot, own));
        }
        Ok(list)
    }

    /// Names and values of a range of `pairs`.
    pub(crate) fn labels(&self, pairs: Range<usize>) -> impl Iterator<Item = (&'a str, &'a str)> + Clone {
        self.pairs[pairs].iter().map(|&(name, value)| (self.texts[name as usize], self.texts[value as usize]))
    }
}

/// Decodes a record of `encode_series`.
pub(crate) fn decode_series(body: &[u8]) -> Result<Vec<SeriesRecord>, BadRecord> {
    let list = SeriesList::decode(body)?;
    let record =
        |(id, slot, pairs)| SeriesRecord { id, slot, labels: Labels::from_sorted(list.labels(pairs)) };
    Ok(list.series.iter().cloned().map(record).collect())
}

/// Reads a text or its number. Returns its position in `texts`.
#[inline(always)]
fn get_text<'a>(fields: &mut Fields<'a>, texts: &mut Vec<&'a str>) -> Result<u32, BadRecord> {
    match fields.uvarint()? {
        0 => {
            texts.push(fields.label_text()?);
            Ok(texts.len() as u32 - 1)
        }
        number if number <= texts.len() as u64 => Ok(number as u32 - 1),
        _ => Err(BadRecord("label text has no such number")),
    }
}

/// Writes samples with absolute values: the type byte `kind` (`LATE` or `NEWEST`), then a whole record of
/// type 2 (values relative to 0), 4 or 5.
pub(crate) fn encode_absolute(out: &mut Vec<u8>, kind: u8, fill: impl FnOnce(&mut Vec<u8>)) {
    out.push(kind);
    fill(out);
}

/// A truncation: samples before `before` no longer count, because blocks have them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Truncation {
    pub(crate) before: i64,
    /// From this time on, samples are accepted afterwards. `before`, or earlier if the truncation reached
    /// into the window for late samples.
    pub(crate) accept_from: i64,
}

/// Writes a truncation. Earlier versions read the first field only.
pub(crate) fn encode_truncate(out: &mut Vec<u8>, truncation: Truncation) {
    out.push(TRUNCATE);
    put_varint(out, truncation.before);
    if truncation.accept_from != truncation.before {
        put_varint(out, truncation.accept_from);
    }
}

/// Reads a truncation.
pub(crate) fn decode_truncate(body: &[u8]) -> Result<Truncation, BadRecord> {
    let mut fields = Fields::new(body, "truncation record is cut short");
    let before = fields.varint()?;
    Ok(Truncation { before, accept_from: fields.varint().unwrap_or(before) })
}

/// First record of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeadRecord {
    pub(crate) next_id: u64,
    pub(crate) min_valid: i64,
    /// Approximate number of series that follow, 0 when unknown.
    pub(crate) series: u64,
    /// Time of the newest sample that the head ever had. `None` in checkpoints of earlier versions.
    pub(crate) newest: Option<i64>,
}

pub(crate) fn encode_head(out: &mut Vec<u8>, head: HeadRecord) {
    out.push(HEAD);
    put_uvarint(out, head.next_id);
    put_varint(out, head.min_valid);
    put_uvarint(out, head.series);
    if let Some(newest) = head.newest {
        put_varint(out, newest);
    }
}

pub(crate) fn decode_head(body: &[u8]) -> Result<HeadRecord, BadRecord> {
    let mut fields = Fields::new(body, "head record is cut short");
    let (next_id, min_valid) = (fields.uvarint()?, fields.varint()?);
    // The record may end here or after the next field in checkpoints of earlier versions.
    Ok(HeadRecord { next_id, min_valid, series: fields.uvarint().unwrap_or(0), newest: fields.varint().ok() })
}

/// Chunks of one series in a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChunksRecord {
    pub(crate) id: u64,
    /// Time at which the last chunk, which is open, must end.
    pub(crate) next_at: i64,
    pub(crate) chunks: Vec<Chunk>,
}

/// Writes `uvarint reference, varint next_at, uvarint chunks`, and per chunk `varint first time, uvarint span,
/// encoding, uvarint length, bytes`. Chunks of out-of-order samples have the same layout, with 0 for `next_at`, and
/// are in any order.
pub(crate) fn encode_chunks(out: &mut Vec<u8>, kind: u8, record: &ChunksRecord) {
    out.push(kind);
    put_uvarint(out, record.id);
    put_varint(out, record.next_at);
    put_uvarint(out, record.chunks.len() as u64);
    for c in &record.chunks {
        put_varint(out, c.min_time);
        put_uvarint(out, c.max_time.wrapping_sub(c.min_time) as u64);
        out.push(c.encoding as u8);
        put_uvarint(out, c.data.len() as u64);
        out.extend_from_slice(&c.data);
    }
}

/// Decodes the record, and returns the bytes after its chunks too: in a snapshot, the state of the open chunk. `file`
/// contains its bytes, so the chunks share them without a copy.
pub(crate) fn decode_chunks<'a>(body: &'a [u8], file: &Bytes) -> Result<(ChunksRecord, &'a [u8]), BadRecord> {
    let mut fields = Fields::new(body, "chunks record is cut short");
    let (id, next_at) = (fields.uvarint()?, fields.varint()?);
    let chunks = fields.list(|f| {
        let min_time = f.varint()?;
        let max_time =
            min_time.checked_add_unsigned(f.uvarint()?).ok_or(BadRecord("chunk spans too much time"))?;
        let encoding = Encoding::from_u8(f.byte()?).ok_or(BadRecord("chunk encoding is unknown"))?;
        Ok(Chunk { min_time, max_time, encoding, data: file.slice_ref(f.bytes()?) })
    })?;
    Ok((ChunksRecord { id, next_at, chunks }, fields.rest))
}

/// Writes the last record of a checkpoint.
pub(crate) fn encode_end(out: &mut Vec<u8>, series: u64) {
    out.push(END);
    put_uvarint(out, series);
}

pub(crate) fn decode_end(body: &[u8]) -> Result<u64, BadRecord> {
    Fields::new(body, "end record is cut short").uvarint()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::fields::tests::assert_cuts_fail;
    use crate::wal::samples::{self, WalSampleColumns, ZeroBaseValues};

    #[test]
    fn golden_series() {
        let a = Labels::from_pairs([("a", "x"), ("b", "a")]);
        let b = Labels::from_pairs([("a", "é")]);
        let mut out = Vec::new();
        encode_series(&mut out, [(300, ReplicaSlot(1), &a), (301, ReplicaSlot(0), &b)].into_iter());
        let mut want = vec![1, 2];
        want.extend([0xac, 0x02, 1, 2, 0, 1, b'a', 0, 1, b'x', 0, 1, b'b', 1]);
        want.extend([1, 0, 1, 1, 0, 2, 0xc3, 0xa9]);
        assert_eq!(out, want);
        let back = decode_series(&out[1..]).unwrap();
        assert_eq!(back[0], SeriesRecord { id: 300, slot: ReplicaSlot(1), labels: a });
        assert_eq!(back[1], SeriesRecord { id: 301, slot: ReplicaSlot(0), labels: b });
        assert_cuts_fail(&out, decode_series);
    }

    #[test]
    fn golden_late() {
        let mut columns = WalSampleColumns::default();
        columns.push(5, 1000, 7.0, 0.0);
        columns.push(5, 990, 1.5, 0.0);
        let mut out = Vec::new();
        encode_absolute(&mut out, LATE, |out| columns.encode(out));
        let want = [8, 2, 2, 0, 10, 0, 0xd0, 0x0f, 0x13, 9, 14, 0x62, 0xf8, 0x3f];
        assert_eq!(out, want);
        let mut back = Vec::new();
        samples::decode(&out[2..], &mut ZeroBaseValues::default(), &mut back).unwrap();
        let back: Vec<_> = back.iter().map(|s| (s.id, s.t, s.v)).collect();
        assert_eq!(back, [(5, 1000, 7.0), (5, 990, 1.5)]);
        let chunk = Chunk { min_time: -1, max_time: 1, encoding: Encoding::Xor, data: vec![9, 8].into() };
        out.clear();
        encode_chunks(&mut out, LATE_CHUNKS, &ChunksRecord { id: 300, next_at: 0, chunks: vec![chunk] });
        assert_eq!(out, [19, 0xac, 2, 0, 1, 1, 2, 1, 2, 9, 8]);
    }

    #[test]
    fn small_records_round_trip() {
        let mut out = Vec::new();
        let mut truncation = Truncation { before: -5, accept_from: -5 };
        encode_truncate(&mut out, truncation);
        assert_eq!((out.as_slice(), decode_truncate(&out[1..])), (&[3u8, 9][..], Ok(truncation)));
        truncation.accept_from = -7;
        out.clear();
        encode_truncate(&mut out, truncation);
        assert_eq!((out.as_slice(), decode_truncate(&out[1..])), (&[3u8, 9, 13][..], Ok(truncation)));
        for newest in [None, Some(-1)] {
            let head = HeadRecord { next_id: 1 << 40, min_valid: i64::MIN, series: 5, newest };
            out.clear();
            encode_head(&mut out, head);
            assert_eq!(decode_head(&out[1..]), Ok(head));
        }
        out.clear();
        encode_end(&mut out, 7);
        assert_eq!(decode_end(&out[1..]), Ok(7));
        let chunk = Chunk { min_time: -9, max_time: 90, encoding: Encoding::Xor, data: vec![1, 2, 3].into() };
        let record = ChunksRecord { id: 9, next_at: 100, chunks: vec![chunk.clone(), chunk] };
        out.clear();
        encode_chunks(&mut out, CHUNKS, &record);
        let out = Bytes::from(out);
        assert_eq!(decode_chunks(&out[1..], &out), Ok((record, &[][..])));
    }
}
