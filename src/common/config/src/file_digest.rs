//! A digest of files, by which a watcher notices that they have changed.
//!
//! It depends on names and contents, and follows symbolic links. So it also changes when Kubernetes replaces the
//! directory behind the files of a ConfigMap, and stays the same when a file is only touched.

use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Read;
use std::path::PathBuf;

/// Only so much of a file counts, bytes. No larger one is accepted as configuration.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The digest of these files within this process. A file that cannot be read counts as such. Blocks.
pub fn digest_files(files: &[PathBuf]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for path in files {
        let mut bytes = Vec::new();
        // Opening a named pipe would wait for a writer.
        let is_read = path.is_file()
            && File::open(path).and_then(|file| file.take(FILE_BYTES_MAX).read_to_end(&mut bytes)).is_ok();
        (path, is_read, bytes).hash(&mut hasher);
    }
    hasher.finish()
}
