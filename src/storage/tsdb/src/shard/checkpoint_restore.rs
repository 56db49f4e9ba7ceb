//! Restores the series of a checkpoint into an empty shard.
//!
//! This is fast because each label pair is looked up once, labels are not assembled, and the label hashes are in
//! the file. Now and then a hash is compared with a computed one, so that a file of a version with another hash
//! function is only slower.

use bytes::Bytes;

use super::series_table::series_hash;
use super::{Shard, WalPart};
use crate::head::closed_chunk::MappedFile;
use crate::head::index::PairId;
use crate::wal::checkpoint_series::{CheckpointSeriesRecord, decode_pairs, decode_series};
use crate::wal::fields::BadRecord;

/// How far the number of a pair may exceed those read so far: records between them may be damaged.
const GAP_MAX: u64 = 1 << 20;
/// One in this many hashes is checked.
const CHECK_INTERVAL: u64 = 4096;

/// A label pair enters the index with its first series, so a part of the series needs only its own.
#[derive(Clone, Copy)]
enum StoredPair<'a> {
    Lost,
    Text(&'a str, &'a str),
    Interned(PairId),
}

/// State while the records of a checkpoint are read.
pub(super) struct CheckpointRestore<'a> {
    /// The mapped file, which chunks refer to instead of copying their data.
    pub(super) file: MappedFile,
    /// By their numbers in the file.
    pairs: Vec<StoredPair<'a>>,
    /// The pairs of the current series.
    own_pairs: Vec<PairId>,
    seen: u64,
    hashes_differ: bool,
}

impl<'a> CheckpointRestore<'a> {
    /// Starts the restore of a mapped checkpoint.
    pub(super) fn new(file: Bytes) -> Self {
        Self {
            file: MappedFile::new(file),
            pairs: Vec::new(),
            own_pairs: Vec::new(),
            seen: 0,
            hashes_differ: false,
        }
    }

    pub(super) fn pairs(&mut self, body: &'a [u8]) -> Result<(), BadRecord> {
        let (first, pairs) = decode_pairs(body)?;
        let known = self.pairs.len() as u64;
        if first > known + GAP_MAX {
            return Err(BadRecord("label pairs are numbered too far ahead"));
        }
        let first = first as usize;
        if !matches!(self.pairs.get(first), None | Some(StoredPair::Lost)) {
            return Ok(());
        }
        self.pairs.resize(self.pairs.len().max(first + pairs.len()), StoredPair::Lost);
        for (dest, (name, value)) in self.pairs[first..].iter_mut().zip(pairs) {
            *dest = StoredPair::Text(name, value);
        }
        Ok(())
    }

    pub(super) fn series(&mut self, shard: &mut Shard, body: &[u8], part: WalPart) -> Result<(), BadRecord> {
        let CheckpointSeriesRecord { id, slot, mut hash, pairs: numbers } = decode_series(body)?;
        if !part.contains(id) {
            return Ok(());
        }
        let mut index = shard.view.index.write();
        if id == 0 || index.series.last().is_some_and(|last| last.id >= id) {
            return Err(BadRecord("series of a checkpoint do not ascend"));
        }
        // Nothing is interned for a series that is not restored.
        let mut previous = None;
        for number in &numbers {
            let (name, value) = match self.pairs.get(*number as usize) {
                Some(StoredPair::Text(name, value)) => (*name, *value),
                Some(StoredPair::Interned(pair)) => index.pairs.text(*pair),
                _ => return Err(BadRecord("series with a label pair that is lost")),
            };
            if value.is_empty() || previous.replace(name) >= Some(name) {
                return Err(BadRecord("labels of a series are not sorted"));
            }
        }
        let pairs = &mut self.own_pairs;
        pairs.clear();
        for number in numbers {
            let stored = &mut self.pairs[number as usize];
            if let StoredPair::Text(name, value) = *stored {
                *stored = StoredPair::Interned(index.intern(name, value));
            }
            if let StoredPair::Interned(pair) = *stored {
                pairs.push(pair);
            }
        }
        if self.hashes_differ || self.seen.is_multiple_of(CHECK_INTERVAL) {
            let stored = std::mem::replace(&mut hash, series_hash(slot, &index.labels_of(pairs)));
            self.hashes_differ |= hash != stored;
        }
        self.seen += 1;
        shard.next_id = shard.next_id.max(id.saturating_add(1));
        let cell = shard.table.restore(id, hash);
        shard.table.register(&mut index, cell, slot, pairs);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use koios_chunk::encode_xor;
    use koios_model::{Labels, ManualClock, ReplicaSlot, SampleColumns};

    use super::*;
    use crate::options::ShardOptions;
    use crate::types::{AppendBatch, SampleEntry, SeriesKey, SeriesRef};
    use crate::wal::checkpoint_series::{encode_checkpoint_series, encode_pairs};
    use crate::wal::record::{
        CHUNKS, ChunksRecord, HeadRecord, encode_chunks, encode_end, encode_head, encode_series,
    };
    use crate::wal::segment::{SegmentKind, checkpoint_path, header, put_frame};

    fn labels() -> Labels {
        Labels::from_pairs([("a", "x"), ("b", "y")])
    }

    /// Writes a checkpoint of one series with one sample. `owner` writes the series record.
    fn write(dir: &Path, owner: impl FnOnce(&mut Vec<u8>)) {
        let mut out = header(SegmentKind::Checkpoint, 3).to_vec();
        let head = HeadRecord { next_id: 9, min_valid: i64::MIN, series: u64::MAX, newest: None };
        put_frame(&mut out, |out| encode_head(out, head));
        owner(&mut out);
        let mut sample = SampleColumns::default();
        sample.push(1000, 1.5);
        let record = ChunksRecord { id: 7, next_at: 7_200_000, chunks: encode_xor(&sample, 120) };
        put_frame(&mut out, |out| encode_chunks(out, CHUNKS, &record));
        put_frame(&mut out, |out| encode_end(out, 1));
        std::fs::create_dir_all(dir.join("wal")).unwrap();
        std::fs::write(checkpoint_path(&dir.join("wal"), 3), out).unwrap();
    }

    fn opens(dir: &Path) {
        let (mut shard, report) = Shard::open(ShardOptions::new(dir, 0), ManualClock::at(2_000_000)).unwrap();
        assert!(!report.lost_data() && report.checkpoint_series == 1, "{report:?}");
        // The series is found by its labels, so the hash is right.
        let entry = SampleEntry { series: SeriesKey::New(ReplicaSlot(1), labels()), t: 2000, v: 2.0.into() };
        let done = shard.append(&AppendBatch { entries: vec![entry], ..AppendBatch::default() }).unwrap();
        assert_eq!(done.refs, [SeriesRef(7)]);
        let all = shard.view().select(&[], i64::MIN, i64::MAX).unwrap();
        assert_eq!((all[0].labels.clone(), all[0].read(0, 9999).unwrap().values), (labels(), vec![1.5, 2.0]));
    }

    fn pairs(out: &mut Vec<u8>, hash: u64) {
        put_frame(out, |out| encode_pairs(out, 0, [("b", "y"), ("a", "x")].into_iter()));
        put_frame(out, |out| encode_checkpoint_series(out, 7, ReplicaSlot(1), hash, [1, 0].into_iter()));
    }

    #[test]
    fn new_and_old_series_and_other_hashes() {
        let dir = tempfile::tempdir().unwrap();
        let (new, old, other) = (dir.path().join("new"), dir.path().join("old"), dir.path().join("other"));
        write(&new, |out| pairs(out, series_hash(ReplicaSlot(1), &labels())));
        opens(&new);
        write(&old, |out| {
            put_frame(out, |out| encode_series(out, [(7, ReplicaSlot(1), &labels())].into_iter()));
        });
        opens(&old);
        write(&other, |out| pairs(out, 12345));
        opens(&other);
    }

    #[test]
    fn series_that_make_no_sense_are_damage() {
        let dir = tempfile::tempdir().unwrap();
        type Put<'a> = &'a dyn Fn(&mut Vec<u8>);
        let owners: [Put<'_>; 4] = [
            &|out| encode_checkpoint_series(out, 7, ReplicaSlot(1), 0, [0, 1].into_iter()),
            &|out| encode_checkpoint_series(out, 7, ReplicaSlot(1), 0, [1, 5].into_iter()),
            &|out| encode_checkpoint_series(out, 0, ReplicaSlot(1), 0, [1, 0].into_iter()),
            &|out| encode_pairs(out, GAP_MAX * 2, [("c", "z")].into_iter()),
        ];
        for (i, owner) in owners.iter().enumerate() {
            let dir = dir.path().join(i.to_string());
            write(&dir, |out| {
                put_frame(out, |out| encode_pairs(out, 0, [("b", "y"), ("a", "x")].into_iter()));
                put_frame(out, |out| owner(out));
            });
            let (shard, report) = Shard::open(ShardOptions::new(&dir, 0), ManualClock::at(0)).unwrap();
            assert!(report.lost_data() && report.series == 0, "{i}: {report:?}");
            assert!(shard.view().label_names(&[]).is_empty(), "{i}: labels of nothing");
        }
    }
}
