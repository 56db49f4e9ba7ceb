//! Segment files: the header, the frames, and reading damaged files.
//!
//! Header, 24 bytes: `KOIOSWAL`, version, kind, two zero bytes, segment number, CRC32C of the 20 bytes
//! before. Frame: length, CRC32C of the payload, payload. All integers are little-endian. Nothing identifies
//! the node, so a segment can be replayed anywhere. After a damaged frame, reading continues at the next
//! valid one, wherever it begins. If only the length was damaged, the record is read nevertheless.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};

use koios_block::crc32c;

/// Size of the header.
pub(crate) const HEADER_BYTES: usize = 24;
/// Size of a frame's length and checksum.
pub(crate) const FRAME_BYTES: usize = 8;
const MAGIC: &[u8; 8] = b"KOIOSWAL";
const VERSION: u8 = 1;
/// File extension of a segment.
const SUFFIX: &str = ".wal";
const CHECKPOINT_PREFIX: &str = "checkpoint.";
const SNAPSHOT_PREFIX: &str = "snapshot.";
/// Up to this length the checksum of every possible frame is computed when the next valid one is searched,
/// bytes.
const SEARCHED_BYTES: usize = 1 << 20;
/// Record types that the search accepts. Higher than all types that exist, for later versions.
const TYPES_MAX: u8 = 64;

/// Kind of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum SegmentKind {
    Log = 0,
    Checkpoint = 1,
}

pub(crate) fn header(kind: SegmentKind, number: u64) -> [u8; HEADER_BYTES] {
    let mut out = [0; HEADER_BYTES];
    out[..8].copy_from_slice(MAGIC);
    out[8] = VERSION;
    out[9] = kind as u8;
    out[12..20].copy_from_slice(&number.to_le_bytes());
    let crc = crc32c(&out[..20]);
    out[20..].copy_from_slice(&crc.to_le_bytes());
    out
}

/// Appends a frame whose payload `fill` writes.
pub(crate) fn put_frame(out: &mut Vec<u8>, fill: impl FnOnce(&mut Vec<u8>)) {
    let at = out.len();
    out.extend([0; FRAME_BYTES]);
    fill(out);
    let payload = &out[at + FRAME_BYTES..];
    let len = u32::try_from(payload.len()).expect("BUG: a log record of 4 GiB");
    let crc = crc32c(payload);
    out[at..at + 4].copy_from_slice(&len.to_le_bytes());
    out[at + 4..at + 8].copy_from_slice(&crc.to_le_bytes());
}

/// An item in a segment.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum SegmentItem<'a> {
    /// A record, checksum verified.
    Record(&'a [u8]),
    /// A record, checksum verified, in a frame whose damage could be corrected.
    Mended {
        /// Offset of the frame.
        offset: usize,
        /// The record.
        payload: &'a [u8],
    },
    /// A part that is not a valid record. Reading continues after it.
    Bad {
        /// Offset of the part.
        offset: usize,
        /// Length of the part.
        bytes: usize,
        /// Reason.
        what: &'static str,
    },
}

/// Iterates over the frames of a whole segment file.
pub(crate) struct WalFrameReader<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> WalFrameReader<'a> {
    /// Checks the header. A file that is too short for a header is an empty segment: a crash interrupted its
    /// creation.
    pub(crate) fn open(bytes: &'a [u8], kind: SegmentKind, number: u64) -> Result<Self, &'static str> {
        if bytes.len() < HEADER_BYTES {
            return Err("header is cut short");
        }
        let (head, crc) = bytes[..HEADER_BYTES].split_at(20);
        if head[..8] != *MAGIC {
            return Err("magic is not that of a Koios log");
        }
        if crc != crc32c(head).to_le_bytes() {
            return Err("checksum of the header does not match");
        }
        if head[8] != VERSION {
            return Err("version of the log is not supported");
        }
        if head[9] != kind as u8 || head[12..20] != number.to_le_bytes() {
            return Err("header belongs to another file");
        }
        Ok(Self { bytes, at: HEADER_BYTES })
    }

    fn payload(&self, at: usize) -> Result<&'a [u8], &'static str> {
        let rest = &self.bytes[at..];
        let Some((head, body)) = rest.split_first_chunk::<FRAME_BYTES>() else {
            return Err("frame is cut short");
        };
        let len = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
        let Some(payload) = body.get(..len).filter(|_| len > 0) else {
            return Err("record is cut short");
        };
        if crc32c(payload).to_le_bytes() != head[4..8] {
            return Err("checksum does not match");
        }
        Ok(payload)
    }

    /// Offset of the next valid frame after the damaged one at `at`. `None` when there is none.
    fn next_valid(&self, at: usize) -> Option<usize> {
        (at + 1..self.bytes.len()).find(|&from| self.may_begin(from) && self.payload(from).is_ok())
    }

    /// Length of the record at `at`, if it fits into the file.
    fn length(&self, at: usize) -> Option<usize> {
        let len = u32::from_le_bytes(*self.bytes.get(at..)?.first_chunk()?) as usize;
        (len > 0 && at + FRAME_BYTES + len <= self.bytes.len()).then_some(len)
    }

    /// Whether a frame may begin at `at`, judged without its checksum: that of a long one takes time, so it
    /// must lead to another frame.
    fn may_begin(&self, at: usize) -> bool {
        let is_typed =
            |at: usize| self.bytes.get(at + FRAME_BYTES).is_some_and(|t| (1..=TYPES_MAX).contains(t));
        let Some(len) = self.length(at).filter(|_| is_typed(at)) else { return false };
        let end = at + FRAME_BYTES + len;
        len <= SEARCHED_BYTES || end == self.bytes.len() || (self.length(end).is_some() && is_typed(end))
    }
}

impl<'a> Iterator for WalFrameReader<'a> {
    type Item = SegmentItem<'a>;

    fn next(&mut self) -> Option<SegmentItem<'a>> {
        let at = self.at;
        if at >= self.bytes.len() {
            return None;
        }
        match self.payload(at) {
            Ok(payload) => {
                self.at = at + FRAME_BYTES + payload.len();
                Some(SegmentItem::Record(payload))
            }
            Err(what) => {
                self.at = self.next_valid(at).unwrap_or(self.bytes.len());
                let payload = self.bytes.get(at + FRAME_BYTES..self.at).filter(|p| !p.is_empty());
                let sum = self.bytes.get(at + 4..at + FRAME_BYTES);
                match payload.filter(|p| sum == Some(&crc32c(p).to_le_bytes()[..])) {
                    Some(payload) => Some(SegmentItem::Mended { offset: at, payload }),
                    None => Some(SegmentItem::Bad { offset: at, bytes: self.at - at, what }),
                }
            }
        }
    }
}

pub(crate) fn segment_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:08}{SUFFIX}"))
}

pub(crate) fn checkpoint_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{CHECKPOINT_PREFIX}{number:08}"))
}

pub(crate) fn snapshot_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{SNAPSHOT_PREFIX}{number:08}"))
}

/// First and last segment number in a shard's directory; `None` without segments.
pub fn segment_numbers(dir: &Path) -> Option<(u64, u64)> {
    let (segments, _) = list(dir).ok()?;
    Some((*segments.first()?, *segments.last()?))
}

/// Numbers of the segments and of the checkpoints in a directory, ascending.
pub(crate) fn list(dir: &Path) -> std::io::Result<(Vec<u64>, Vec<u64>)> {
    let names = file_names(dir)?;
    Ok((numbers(&names, "", SUFFIX), numbers(&names, CHECKPOINT_PREFIX, "")))
}

/// Numbers of the snapshots in a directory, ascending.
pub(crate) fn list_snapshots(dir: &Path) -> std::io::Result<Vec<u64>> {
    Ok(numbers(&file_names(dir)?, SNAPSHOT_PREFIX, ""))
}

fn file_names(dir: &Path) -> std::io::Result<Vec<OsString>> {
    fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name())).collect()
}

fn numbers(names: &[OsString], prefix: &str, suffix: &str) -> Vec<u64> {
    let number = |name: &OsString| name.to_str()?.strip_prefix(prefix)?.strip_suffix(suffix)?.parse().ok();
    let mut numbers = Vec::from_iter(names.iter().filter_map(number));
    numbers.sort_unstable();
    numbers
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(payloads: &[&[u8]]) -> Vec<u8> {
        let mut out = header(SegmentKind::Log, 7).to_vec();
        payloads.iter().for_each(|p| put_frame(&mut out, |o| o.extend_from_slice(p)));
        out
    }

    fn found(bytes: &[u8]) -> Vec<SegmentItem<'_>> {
        WalFrameReader::open(bytes, SegmentKind::Log, 7).unwrap().collect()
    }

    #[test]
    fn golden_bytes() {
        let bytes = file(&[b"123456789"]);
        let mut want = b"KOIOSWAL\x01\x00\x00\x00\x07\0\0\0\0\0\0\0".to_vec();
        want.extend(crc32c(&want).to_le_bytes());
        want.extend([9, 0, 0, 0, 0x83, 0x92, 0x06, 0xe3]);
        want.extend(b"123456789");
        assert_eq!(bytes, want);
    }

    #[test]
    fn a_cut_or_a_flip_loses_one_record_at_most_before_it() {
        let payloads: [&[u8]; 3] = [b"first", b"second record", b"third"];
        let good = file(&payloads);
        let ends = [HEADER_BYTES + 8 + 5, HEADER_BYTES + 16 + 18, good.len()];
        for cut in HEADER_BYTES..good.len() {
            let whole = ends.iter().filter(|e| **e <= cut).count();
            let got = found(&good[..cut]);
            let records = got.iter().filter(|f| matches!(f, SegmentItem::Record(_))).count();
            assert_eq!(records, whole, "cut at {cut}");
            let clean = cut == HEADER_BYTES || ends.contains(&cut);
            assert_eq!(got.len() - records, usize::from(!clean), "cut at {cut}");
        }
        for flip in HEADER_BYTES..good.len() {
            let mut bad = good.clone();
            bad[flip] ^= 0x20;
            let hit = ends.iter().filter(|e| **e <= flip).count();
            let got = found(&bad);
            for (i, p) in payloads.iter().enumerate() {
                let there = got.contains(&SegmentItem::Record(p));
                assert!(there || i >= hit, "flip at {flip} lost record {i} before it");
                assert!(!there || i != hit, "flip at {flip} was not noticed");
            }
            assert!(got.iter().any(|f| !matches!(f, SegmentItem::Record(_))));
        }
        for flip in 0..HEADER_BYTES {
            let mut bad = good.clone();
            bad[flip] ^= 1;
            assert!(WalFrameReader::open(&bad, SegmentKind::Log, 7).is_err(), "flip at {flip}");
        }
        assert!(WalFrameReader::open(&good, SegmentKind::Log, 8).is_err());
    }

    #[test]
    fn a_damaged_payload_in_the_middle_is_skipped() {
        let mut bytes = file(&[b"first", b"second", b"\x03third"]);
        bytes[HEADER_BYTES + 13 + 8] ^= 1;
        let got = found(&bytes);
        assert_eq!(got[0], SegmentItem::Record(b"first"));
        assert!(matches!(got[1], SegmentItem::Bad { offset: 37, bytes: 14, .. }), "{got:?}");
        assert_eq!(got[2], SegmentItem::Record(b"\x03third"));
    }

    /// Whatever one byte of a length says, the other records are found, and mostly its own too.
    #[test]
    fn a_damaged_length_costs_nothing_behind_it() {
        let payloads: [&[u8]; 4] = [b"\x01first", b"\x02second record", b"\x03third", b"\x04last"];
        let good = file(&payloads);
        let mut at = HEADER_BYTES;
        for (hit, payload) in payloads.iter().enumerate() {
            for (byte, flip) in (0..4).flat_map(|b| (0..8).map(move |f| (b, 1u8 << f))) {
                let mut bad = good.clone();
                bad[at + byte] ^= flip;
                let got = found(&bad);
                let mended = SegmentItem::Mended { offset: at, payload };
                assert!(got.contains(&mended), "record {hit}, byte {byte}, flip {flip}: {got:?}");
                for other in payloads.iter().filter(|p| *p != payload) {
                    assert!(got.contains(&SegmentItem::Record(other)), "record {hit}, byte {byte}: {got:?}");
                }
            }
            at += FRAME_BYTES + payload.len();
        }
        // Rubbish over the end of one frame and the header of the next.
        let mut bad = good.clone();
        bad[HEADER_BYTES + 10..HEADER_BYTES + 20].fill(0xa5);
        let got = found(&bad);
        assert!(matches!(got[0], SegmentItem::Bad { offset: HEADER_BYTES, .. }), "{got:?}");
        assert_eq!(got[1..], [SegmentItem::Record(b"\x03third"), SegmentItem::Record(b"\x04last")]);
    }
}
