//! The state of a WAL archive: what was uploaded, in which objects, and what comes next. Pure except for
//! `load` and `save`.
//!
//! Saved next to the WAL in `shipped.json`, so it is lost together with the WAL. If the file is older than
//! the bucket (after a crash between upload and save), it is updated from the objects that already exist
//! under the next numbers. Invariants: the parts of a file are uploaded in order and without gaps. Segments
//! of a shard are uploaded after the checkpoint that they need. An object becomes obsolete only when
//! completely archived checkpoints replace everything in it.

use std::collections::BTreeMap;
use std::path::Path;

use koios_model::atomic_file;
use koios_node_storage::StorageError;
use koios_tsdb::WalFile;
use serde::{Deserialize, Serialize};

use crate::archive_object::{ArchivePart, PARTS_MAX};
use crate::file_key::WalFileKey;

/// Name of the state file.
pub const FILE: &str = "shipped.json";
/// Approximate size of an object, bytes.
pub const BUNDLE_BYTES: u64 = 8 << 20;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ArchivedFile {
    file: WalFileKey,
    upto: u64,
    #[serde(rename = "whole")]
    complete: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ArchivedObject {
    number: u64,
    files: Vec<WalFileKey>,
}

/// State of the archive of one WAL.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ArchiveState {
    /// Number of the WAL.
    pub log: u64,
    /// Number of the next object.
    pub next: u64,
    /// `ArchiveObjectIndex::idle` of the last object.
    #[serde(default)]
    pub idle: bool,
    /// Numbers of the WALs whose archives have samples that this disk lacks, because it is an earlier copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub left_behind: Vec<u64>,
    files: Vec<ArchivedFile>,
    objects: Vec<ArchivedObject>,
}

/// A part to upload: file, offset, length, and whether the file ends with it.
pub type PendingPart = (WalFileKey, u64, u32, bool);

impl ArchiveState {
    /// State of a WAL of which nothing is archived.
    pub fn new(log: u64) -> Self {
        Self { log, ..Self::default() }
    }

    /// Reads the state from `dir`; `None` when there is none or it cannot be read.
    pub fn load(dir: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(dir.join(FILE)).ok()?).ok()
    }

    /// Saves the state atomically.
    ///
    /// # Errors
    /// The error of the file system.
    pub fn save(&self, dir: &Path) -> Result<(), StorageError> {
        let json = serde_json::to_vec(self).expect("BUG: the state cannot be serialized as JSON");
        Ok(koios_runtime::disk::blocking(|| atomic_file::write_unsynced(&dir.join(FILE), &json))?)
    }

    /// Removes the state from `dir`. The archive is then recovered into blocks, instead of being replaced by that of the WAL.
    pub fn discard(dir: &Path) {
        let _ = std::fs::remove_file(dir.join(FILE));
    }

    /// Whether the bucket has no objects of this WAL.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    fn archived_bytes(&self, file: WalFileKey) -> u64 {
        self.files.iter().find(|s| s.file == file).map_or(0, |s| s.upto)
    }

    /// Number of durable bytes that are not archived yet.
    pub fn pending(&self, files: &[(u16, WalFile)]) -> u64 {
        files
            .iter()
            .map(|(shard, f)| f.bytes.saturating_sub(self.archived_bytes(WalFileKey::of(*shard, f))))
            .sum()
    }

    /// The parts of the next object; empty when everything is archived. `files` is the list of the shards.
    pub fn next_object(&self, files: &[(u16, WalFile)]) -> Vec<PendingPart> {
        let (mut todo, mut room) = (Vec::new(), BUNDLE_BYTES);
        for (shard, file) in files {
            let key = WalFileKey::of(*shard, file);
            let from = self.archived_bytes(key);
            let len = file.bytes.saturating_sub(from).min(room);
            if len == 0 {
                continue;
            }
            todo.push((key, from, len as u32, file.closed && from + len == file.bytes));
            room -= len;
            if room == 0 || todo.len() == PARTS_MAX {
                break;
            }
        }
        todo
    }

    /// Records that an object with these parts is in the bucket under the next number.
    pub fn record_archived(&mut self, parts: &[ArchivePart]) {
        let mut files: Vec<WalFileKey> = Vec::new();
        for part in parts {
            files.push(part.file);
            match self.files.iter_mut().find(|s| s.file == part.file) {
                Some(s) if part.offset <= s.upto => {
                    s.upto = s.upto.max(part.end());
                    s.complete |= part.last;
                }
                None if part.offset == 0 => {
                    self.files.push(ArchivedFile { file: part.file, upto: part.end(), complete: part.last });
                }
                // After a gap: useless, and uploaded again.
                _ => {}
            }
        }
        files.sort_unstable();
        files.dedup();
        self.objects.push(ArchivedObject { number: self.next, files });
        self.next += 1;
    }

    /// Numbers of the objects that are no longer needed. The last one may have no parts, but its index counts.
    pub fn obsolete_objects(&self) -> Vec<u64> {
        let newest = self.checkpoints();
        let gone = |f: &WalFileKey| newest.get(&f.shard).is_some_and(|n| f.replaced_by(*n));
        let earlier = self.objects.iter().filter(|o| o.number + 1 < self.next);
        earlier.filter(|o| o.files.iter().all(gone)).map(|o| o.number).collect()
    }

    /// Numbers of all objects.
    pub fn object_numbers(&self) -> Vec<u64> {
        self.objects.iter().map(|o| o.number).collect()
    }

    /// Newest completely archived checkpoint of each shard.
    fn checkpoints(&self) -> BTreeMap<u16, u64> {
        let mut newest = BTreeMap::new();
        for s in self.files.iter().filter(|s| s.file.checkpoint && s.complete) {
            let known = newest.entry(s.file.shard).or_insert(s.file.number);
            *known = s.file.number.max(*known);
        }
        newest
    }

    /// Takes the numbers of the objects that are in the bucket, ascending. If another program has deleted one that is
    /// needed, all files count as not archived, because later parts are useless without it. Returns whether so.
    pub fn compare_with_bucket(&mut self, present: &[u64]) -> bool {
        let obsolete = self.obsolete_objects();
        let is_lost =
            |o: &ArchivedObject| present.binary_search(&o.number).is_err() && !obsolete.contains(&o.number);
        let has_lost = self.objects.iter().any(is_lost);
        if has_lost {
            self.objects.retain(|o| present.binary_search(&o.number).is_ok());
            self.files.clear();
        }
        has_lost
    }

    /// Records that an object was deleted from the bucket. If it was needed, all files count as not archived.
    pub fn record_removed(&mut self, number: u64) {
        let was_needed = !self.obsolete_objects().contains(&number);
        self.objects.retain(|o| o.number != number);
        if self.objects.is_empty() || was_needed {
            self.files.clear();
            return;
        }
        let newest = self.checkpoints();
        let objects = &self.objects;
        self.files.retain(|s| {
            let replaced = newest.get(&s.file.shard).is_some_and(|n| s.file.replaced_by(*n));
            !replaced || objects.iter().any(|o| o.files.contains(&s.file))
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_tsdb::WalFileKind::{Checkpoint, Segment};

    fn segment(number: u64, bytes: u64, closed: bool) -> (u16, WalFile) {
        (0, WalFile { kind: Segment, number, bytes, closed })
    }

    fn checkpoint(number: u64, bytes: u64) -> (u16, WalFile) {
        (0, WalFile { kind: Checkpoint, number, bytes, closed: true })
    }

    fn ship(ledger: &mut ArchiveState, files: &[(u16, WalFile)]) -> Vec<PendingPart> {
        let todo = ledger.next_object(files);
        let part = |t: &PendingPart| ArchivePart { file: t.0, offset: t.1, bytes: t.2, last: t.3, crc: 0 };
        if !todo.is_empty() {
            ledger.record_archived(&todo.iter().map(part).collect::<Vec<_>>());
        }
        todo
    }

    #[test]
    fn tails_follow_each_other_and_a_whole_checkpoint_frees_what_it_replaces() {
        let mut ledger = ArchiveState::new(9);
        let todo = ship(&mut ledger, &[segment(1, 100, true), segment(2, 50, false)]);
        assert_eq!(
            todo.iter().map(|t| (t.1, t.2, t.3)).collect::<Vec<_>>(),
            [(0, 100, true), (0, 50, false)]
        );
        let todo = ship(&mut ledger, &[segment(1, 100, true), segment(2, 80, false)]);
        assert_eq!(todo.iter().map(|t| (t.0.number, t.1, t.2)).collect::<Vec<_>>(), [(2, 50, 30)]);
        assert_eq!(ledger.next_object(&[segment(1, 100, true), segment(2, 80, false)]), []);
        assert_eq!(ledger.obsolete_objects(), [0u64; 0]);
        // A checkpoint larger than an object is uploaded in parts. Only the last part makes objects obsolete.
        let files = [checkpoint(3, BUNDLE_BYTES + 5), segment(3, 24, false)];
        assert_eq!(ledger.pending(&files), BUNDLE_BYTES + 29);
        assert_eq!(ship(&mut ledger, &files).len(), 1);
        assert_eq!(ledger.obsolete_objects(), [0u64; 0]);
        assert_eq!(ship(&mut ledger, &files).len(), 2);
        assert_eq!(ledger.obsolete_objects(), [0, 1]);
        ledger.record_removed(0);
        ledger.record_removed(1);
        assert_eq!(ledger.object_numbers(), [2, 3]);
        assert_eq!(ledger.pending(&files), 0);
        let dir = tempfile::tempdir().unwrap();
        ledger.save(dir.path()).unwrap();
        assert_eq!(ArchiveState::load(dir.path()), Some(ledger));
    }
}
