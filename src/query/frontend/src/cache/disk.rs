//! Results on disk, one file for each key. Files are not synced: `codec` finds a torn one by its checksum.

use std::fs;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;

use super::CacheKey;
use super::lru::Lru;

/// A file takes whole blocks of this size, bytes.
const BLOCK: u64 = 4096;
/// Most files, so that a start lists them quickly.
const FILES_MAX: usize = 100_000;

pub(super) struct DiskCache {
    dir: PathBuf,
    files: Mutex<Lru<()>>,
}

impl DiskCache {
    /// Finds the files of an earlier process, and removes those over the budget.
    pub fn open(dir: &Path, bytes_max: u64) -> Self {
        let cache = Self { dir: dir.to_owned(), files: Mutex::new(Lru::new(bytes_max, FILES_MAX)) };
        let describe = |entry: fs::DirEntry| {
            let (key, meta) =
                (u128::from_str_radix(entry.file_name().to_str()?, 16).ok()?, entry.metadata().ok()?);
            Some((meta.modified().ok()?, key, meta.len()))
        };
        let mut found: Vec<_> =
            fs::read_dir(dir).into_iter().flatten().flatten().filter_map(describe).collect();
        found.sort_unstable();
        found.into_iter().for_each(|(_, key, bytes)| cache.add(CacheKey(key), bytes));
        cache
    }

    fn add(&self, key: CacheKey, bytes: u64) {
        let removed = self.files.lock().insert(key, (), bytes.max(1).next_multiple_of(BLOCK), 0);
        for key in removed {
            let _ = fs::remove_file(self.dir.join(key.name()));
        }
    }

    pub fn bytes(&self) -> u64 {
        self.files.lock().bytes()
    }

    pub fn get(&self, key: CacheKey) -> Option<Vec<u8>> {
        self.files.lock().get(key, 0)?;
        fs::read(self.dir.join(key.name())).ok()
    }

    /// If the disk is full, all files are removed: the WAL needs the room more.
    pub fn put(&self, key: CacheKey, bytes: &[u8]) -> std::io::Result<()> {
        let written =
            fs::create_dir_all(&self.dir).and_then(|()| fs::write(self.dir.join(key.name()), bytes));
        self.add(key, bytes.len() as u64);
        if written.as_ref().is_err_and(|e| e.kind() == std::io::ErrorKind::StorageFull) {
            self.files.lock().expire(u64::MAX);
            let _ = fs::remove_dir_all(&self.dir);
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_recently_used_leave_and_the_budget_holds_after_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let cache = DiskCache::open(dir.path(), 3 * BLOCK);
        for n in 0..9 {
            cache.put(CacheKey(n), b"result").unwrap();
            assert!(cache.get(CacheKey(0)).is_some());
        }
        let again = DiskCache::open(dir.path(), 3 * BLOCK);
        assert_eq!((0..9).filter(|n| again.get(CacheKey(*n)).is_some()).collect::<Vec<_>>(), [0, 7, 8]);
        DiskCache::open(dir.path(), 0);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 0);
    }
}
