//! Keeps what users stored through the API, such as rules, as one object in a shared bucket.
//!
//! Every node has the whole content, and contents can be merged in any order. So each node reads the object, takes what
//! it lacks, and writes the object if that lacks something. A write that another node overwrites, or that a clean-up of
//! the bucket removes, is made again by the next synchronization. Nodes get changes from their peers, so only the lister
//! of the bucket synchronizes often. An object that cannot be read is copied to another name before it is replaced.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use koios_model::Clock;
use koios_objstore::Bucket;
use koios_runtime::Tasks;
use serde::de::DeserializeOwned;
use xxhash_rust::xxh3::xxh3_64;

use crate::error::{DataError, StorageError};
use crate::listing_role::ListingRole;

/// Folder of the objects.
const FOLDER: &str = "_koios/stored";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time between two synchronizations while nothing changes on this node, nanoseconds.
const SYNC_INTERVAL_NS: u64 = 30_000_000_000;
/// The same while a peer lists the bucket. That peer may not take part in what is mirrored.
const FOLLOWER_SYNC_INTERVAL_NS: u64 = 600_000_000_000;
/// The object is written this often, so that it stays younger than any clean-up by age. Nanoseconds.
const REWRITE_INTERVAL_NS: u64 = 6 * 3_600_000_000_000;
const SYNC_TIMEOUT: Duration = Duration::from_secs(30);

/// The content of the object on this node.
#[async_trait]
pub trait MirroredContent: Send + Sync {
    /// Changes whenever the content does.
    fn revision(&self) -> u64;

    /// Takes what is new in the object, if there is one. Returns whether it has everything that this node has.
    async fn merge(&self, object: Option<&[u8]>) -> Result<bool, StorageError>;

    /// The content as an object; `None` if there is nothing to keep.
    fn encode(&self) -> Option<String>;
}

/// Reads an object with JSON for `MirroredContent::merge`.
///
/// # Errors
/// When it is invalid.
pub fn parse_or_default<T: DeserializeOwned + Default>(object: Option<&[u8]>) -> Result<T, DataError> {
    Ok(object.map(serde_json::from_slice).transpose()?.unwrap_or_default())
}

#[derive(Default)]
struct MirrorState {
    /// Revision of the content at the last synchronization, and its time in monotonic nanoseconds.
    synced: Option<(u64, u64)>,
    written_ns: Option<u64>,
}

/// Keeps one object of the bucket and its content on this node the same.
pub struct BucketMirror {
    bucket: Bucket,
    role: Arc<ListingRole>,
    key: String,
    content: Arc<dyn MirroredContent>,
    clock: Arc<dyn Clock>,
    /// Locked for a whole synchronization.
    state: tokio::sync::Mutex<MirrorState>,
}

impl BucketMirror {
    /// The mirror for the object with this file name.
    pub fn new(
        bucket: Bucket,
        role: Arc<ListingRole>,
        name: &str,
        content: Arc<dyn MirroredContent>,
        clock: Arc<dyn Clock>,
    ) -> Arc<Self> {
        Arc::new(Self { bucket, role, key: Self::key(name), content, clock, state: Default::default() })
    }

    /// Path of the object with this file name.
    pub fn key(name: &str) -> String {
        format!("{FOLDER}/{name}")
    }

    /// Starts to synchronize after each change and at intervals, as the loop `name`.
    pub fn start(self: &Arc<Self>, tasks: &Tasks, name: &'static str) {
        tasks.supervise(name, self.clone(), Self::run);
    }

    async fn run(self: Arc<Self>) {
        loop {
            let result = self.sync(SYNC_TIMEOUT).await;
            // A bucket that is not open has its own line.
            if self.bucket.check_writable().is_ok() {
                koios_telemetry::log_state!(
                    advice: "allow access to this object. Until then, the bucket may lack stored rules or deletions",
                    result.err(),
                    "cannot synchronize with the bucket, will retry",
                    object = self.key
                );
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Synchronizes now, unless that was done lately and the content is the same.
    ///
    /// # Errors
    /// The error of the object store or of the content.
    pub async fn sync(&self, timeout: Duration) -> Result<(), StorageError> {
        let synced = tokio::time::timeout(timeout, self.sync_if_due()).await;
        synced.unwrap_or_else(|_| Err(format!("the object store did not respond within {timeout:?}").into()))
    }

    /// Returns whether the object has everything that this node has.
    async fn merge_object(&self) -> Result<bool, StorageError> {
        let object = self.bucket.find(&self.key).await?;
        let why = match self.content.merge(object.as_deref()).await {
            Err(why) if why.is_bad_data() => why,
            merged => return merged,
        };
        if self.bucket.find(&self.key).await? != object {
            return Err(format!("two reads of {} differ", self.key).into());
        }
        let object = object.unwrap_or_default();
        let kept = format!("{}.{:016x}.unreadable", self.key, xxh3_64(&object));
        if self.bucket.find(&kept).await?.is_none() {
            self.bucket.put(&kept, object).await?;
            tracing::error!(object = self.key, err = %why, kept, "cannot read an object; going on without it");
        }
        Ok(false)
    }

    async fn sync_if_due(&self) -> Result<(), StorageError> {
        let mut state = self.state.lock().await;
        let (revision, now_ns) = (self.content.revision(), self.clock.mono_ns());
        let interval_ns = if self.role.is_lister() { SYNC_INTERVAL_NS } else { FOLLOWER_SYNC_INTERVAL_NS };
        if state.synced.is_some_and(|(known, at_ns)| known == revision && now_ns - at_ns < interval_ns) {
            return Ok(());
        }
        let is_complete = self.merge_object().await?;
        let is_young = state.written_ns.is_some_and(|at_ns| now_ns - at_ns < REWRITE_INTERVAL_NS);
        if !(is_complete && is_young)
            && let Some(text) = self.content.encode()
        {
            self.bucket.check_writable()?;
            self.bucket.put(&self.key, text).await?;
            state.written_ns = Some(now_ns);
        }
        state.synced = Some((revision, now_ns));
        Ok(())
    }
}
