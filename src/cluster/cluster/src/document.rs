//! What a shared document is: state that every node has whole and that nodes merge in any order. Pure.
//!
//! `koios_documents` keeps the copies of the nodes equal.

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{RwLock, RwLockReadGuard};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A value that travels or is saved as JSON.
pub trait Data: Clone + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static {}

impl<T: Clone + Default + PartialEq + Serialize + DeserializeOwned + Send + Sync + 'static> Data for T {}

/// The copy of a document on one node, which may also have what concerns only that node.
pub trait Document: Data {
    /// Path of the file below the storage directory.
    const FILE: &'static str;
    /// Name of the report with the `Summary`. Nodes of different versions must agree on it.
    const REPORT: &'static str;
    /// Name of the call that fetches the document. They must agree on it too.
    const CALL: &'static str;
    /// What all nodes have in common.
    type Shared: Data;
    /// Equal on two nodes only if neither can learn from the other.
    type Summary: Data;
    /// The request of the call. The default asks for everything.
    type Request: Data;

    /// What peers and the bucket get.
    fn shared(&self) -> Self::Shared;

    /// What peers compare with their own.
    fn summary(&self) -> Self::Summary;

    /// Takes what is new in `other`, and returns whether there was anything. At one `now_ms` it is commutative,
    /// associative and idempotent.
    fn merge(&mut self, other: Self::Shared, now_ms: i64) -> bool;

    /// Forgets what is beyond the bound of the document, and returns whether there was anything.
    fn limit(&mut self, now_ms: i64) -> bool;

    /// The response to a peer.
    fn respond(&self, _request: Self::Request) -> Self::Shared {
        self.shared()
    }

    /// The document, if it is small enough to be its own summary.
    fn in_summary(_summary: &Self::Summary) -> Option<Self::Shared> {
        None
    }

    /// `merge`, and then `limit`.
    fn take(&mut self, other: Self::Shared, now_ms: i64) -> bool {
        self.merge(other, now_ms) | self.limit(now_ms)
    }
}

/// A summary that is equal for values with the same JSON.
pub fn digest(value: &impl Serialize) -> u64 {
    xxhash_rust::xxh64::xxh64(&serde_json::to_vec(value).unwrap_or_default(), 0)
}

/// A document in memory. No disk or peer is waited for under its lock.
#[derive(Debug, Default)]
pub struct DocumentCell<D> {
    content: RwLock<D>,
    revision: AtomicU64,
}

impl<D> DocumentCell<D> {
    /// A cell at revision 0.
    pub fn new(content: D) -> Self {
        Self { content: RwLock::new(content), revision: AtomicU64::new(0) }
    }

    /// The content.
    pub fn read(&self) -> RwLockReadGuard<'_, D> {
        self.content.read()
    }

    /// Applies a change, which returns whether it has changed anything.
    pub fn change(&self, change: impl FnOnce(&mut D) -> bool) {
        let mut content = self.content.write();
        self.revision.fetch_add(change(&mut content).into(), Ordering::Release);
    }

    /// Grows with each change.
    pub fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }
}
