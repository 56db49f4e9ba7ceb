//! Keeps a document as one object in a shared bucket.
//!
//! Each node reads the object, takes what it lacks, and writes the object if that lacks something. A write that another
//! node overwrites, or that a clean-up of the bucket removes, is made again by the next synchronization. Nodes get changes
//! from their peers, so only the lister of the bucket synchronizes often. An object that cannot be read is copied to
//! another name before it is replaced.

use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use koios_cluster::document::Document;
use koios_runtime::disk::blocking;
use xxhash_rust::xxh3::xxh3_64;

use crate::driver::{Driver, Environment};

/// Time between two synchronizations while nothing changes on this node, nanoseconds.
const SYNC_INTERVAL_NS: u64 = 30_000_000_000;
/// The same while a peer lists the bucket. That peer may not take part in what is mirrored.
const FOLLOWER_SYNC_INTERVAL_NS: u64 = 600_000_000_000;
/// The object is written this often, so that it stays younger than any clean-up by age. Nanoseconds.
const REWRITE_INTERVAL_NS: u64 = 6 * 3_600_000_000_000;

/// The error of an object store.
pub type ObjectError = Box<dyn std::error::Error + Send + Sync>;

/// The place of a document in a shared bucket.
#[async_trait]
pub trait Mirror: Send + Sync {
    /// Path of the object.
    fn key(&self) -> &str;

    /// Whether this node does the regular reads of the bucket.
    fn is_lister(&self) -> bool;

    /// Fails while the bucket is not open for writing.
    fn check_writable(&self) -> Result<(), ObjectError>;

    /// The object at `key`, if there is one.
    async fn find(&self, key: &str) -> Result<Option<Bytes>, ObjectError>;

    /// Writes the object at `key`.
    async fn put(&self, key: &str, object: Bytes) -> Result<(), ObjectError>;
}

/// Why the bucket may lack a change.
#[derive(Debug, thiserror::Error)]
pub enum MirrorError {
    /// A request has failed.
    #[error(transparent)]
    Store(#[from] ObjectError),
    /// The time is over.
    #[error("the object store did not respond within {0:?}")]
    Late(Duration),
    /// The object at this path cannot be read, but that may be the fault of the transfer.
    #[error("two reads of {0} differ")]
    Unsteady(String),
    /// The document has no JSON form.
    #[error(transparent)]
    Encode(#[from] serde_json::Error),
}

#[derive(Default)]
pub(crate) struct MirrorState {
    /// Revision of the document at the last synchronization, and its time in monotonic nanoseconds.
    synced: Option<(u64, u64)>,
    written_ns: Option<u64>,
}

impl<D: Document, E: Environment> Driver<D, E> {
    /// Synchronizes, unless that was done lately and the document is the same.
    pub(crate) async fn sync_if_due(&self, mirror: &dyn Mirror) -> Result<(), MirrorError> {
        let mut state = self.mirrored.lock().await;
        let clock = self.environment.clock();
        let (revision, now_ns) = (self.revision(), clock.mono_ns());
        let interval_ns = if mirror.is_lister() { SYNC_INTERVAL_NS } else { FOLLOWER_SYNC_INTERVAL_NS };
        if state.synced.is_some_and(|(known, at_ns)| known == revision && now_ns - at_ns < interval_ns) {
            return Ok(());
        }
        let listed = read_object::<D>(mirror).await?;
        let is_young = state.written_ns.is_some_and(|at_ns| now_ns - at_ns < REWRITE_INTERVAL_NS);
        let object = blocking(|| {
            let (mut in_bucket, now_ms) = (D::default(), clock.now_ms());
            in_bucket.merge(listed.clone(), now_ms);
            self.take(listed);
            let own = self.read().shared();
            let is_due = in_bucket.merge(own.clone(), now_ms) || !is_young;
            (is_due && own != D::Shared::default()).then(|| serde_json::to_vec(&own)).transpose()
        });
        if let Some(object) = object? {
            mirror.check_writable()?;
            mirror.put(mirror.key(), object.into()).await?;
            state.written_ns = Some(now_ns);
        }
        state.synced = Some((revision, now_ns));
        Ok(())
    }
}

/// Empty if there is no object, or one that cannot be read.
async fn read_object<D: Document>(mirror: &dyn Mirror) -> Result<D::Shared, MirrorError> {
    let key = mirror.key();
    let Some(object) = mirror.find(key).await? else { return Ok(D::Shared::default()) };
    let why = match blocking(|| serde_json::from_slice(&object)) {
        Ok(shared) => return Ok(shared),
        Err(why) => why,
    };
    if mirror.find(key).await?.as_ref() != Some(&object) {
        return Err(MirrorError::Unsteady(key.to_owned()));
    }
    let kept = format!("{key}.{:016x}.unreadable", xxh3_64(&object));
    if mirror.find(&kept).await?.is_none() {
        mirror.put(&kept, object).await?;
        tracing::error!(object = key, err = %why, kept, "cannot read an object; going on without it");
    }
    Ok(D::Shared::default())
}
