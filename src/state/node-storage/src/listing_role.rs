//! Whether this node lists the bucket, or leaves that to a peer (`shared_listing`).

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Whether this node does the regular reads of the bucket, for all loops that have some.
#[derive(Debug, Default)]
pub struct ListingRole {
    pub(crate) follows: AtomicBool,
    pub(crate) has_changed_blocks: AtomicBool,
    pub(crate) open_wals: AtomicU64,
    pub(crate) open_wals_of_lister: AtomicU64,
}

impl ListingRole {
    /// False while a peer does them.
    pub fn is_lister(&self) -> bool {
        !self.follows.load(Ordering::Relaxed)
    }

    /// Says that this node has added or deleted blocks. The bucket is listed soon, and peers learn of it.
    pub fn note_changed_blocks(&self) {
        self.has_changed_blocks.store(true, Ordering::Relaxed);
    }

    /// Whether that was said since the last call.
    pub fn take_changed_blocks(&self) -> bool {
        self.has_changed_blocks.swap(false, Ordering::Relaxed)
    }

    /// Sets the digest of the archived WALs that no living member writes.
    pub fn set_open_wals(&self, digest: u64) {
        self.open_wals.store(digest, Ordering::Relaxed);
    }

    /// That digest on the lister, if this is a peer; otherwise 0.
    pub fn open_wals_of_lister(&self) -> u64 {
        self.open_wals_of_lister.load(Ordering::Relaxed)
    }
}
