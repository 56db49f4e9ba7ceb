//! The files below the storage path that describe the current bucket and the former ones.

use std::path::{Path, PathBuf};

use koios_store::bucket_of_cache_file;

use crate::known_buckets::{BucketChoice, KnownBuckets};

/// File with the list of known blocks, below the storage path.
pub const KNOWN_BLOCKS: &str = "known-blocks";

const NOTES: &str = "former-buckets";

/// Directory for the notes about a former bucket.
pub(crate) fn notes(storage: &Path, id: &str) -> PathBuf {
    storage.join(NOTES).join(id)
}

pub(crate) fn own_directory(storage: &Path) -> PathBuf {
    storage.join("bucket")
}

/// Identity of the bucket in the node's own directory.
pub(crate) fn own_directory_id(storage: &Path) -> Option<String> {
    let text = std::fs::read_to_string(own_directory(storage).join("_koios/bucket-id")).ok()?;
    Some(text.trim().to_owned())
}

/// Puts the lists of known blocks where the current and the former buckets look for theirs.
pub(crate) fn sort_lists(storage: &Path, choice: &BucketChoice) {
    let current = storage.join(KNOWN_BLOCKS);
    let listed = bucket_of_cache_file(&current);
    if listed.as_ref() == Some(&choice.known_id) {
        return;
    }
    if let Some(former) = choice.former.iter().find(|k| Some(&k.id) == listed.as_ref()) {
        let dir = notes(storage, &former.id);
        let moved =
            std::fs::create_dir_all(&dir).and_then(|()| std::fs::rename(&current, dir.join(KNOWN_BLOCKS)));
        if let Err(e) = moved {
            tracing::warn!(err = %e, "could not keep the list of blocks in the former bucket");
        }
    }
    if !choice.known_id.is_empty() {
        let dir = notes(storage, &choice.known_id);
        let _ = std::fs::rename(dir.join(KNOWN_BLOCKS), &current);
        let _ = std::fs::remove_dir_all(dir);
    }
}

/// Notes that nothing of this node is left in a former bucket.
pub(crate) fn note_empty(storage: &Path, id: &str) {
    let mut buckets = KnownBuckets::load(storage);
    buckets.former.iter_mut().filter(|k| k.id == id).for_each(|k| k.empty = true);
    if let Err(why) = buckets.save(storage) {
        tracing::warn!(err = %why, "could not note that the former bucket is empty");
    }
}
