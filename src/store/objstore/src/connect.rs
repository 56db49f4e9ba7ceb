//! Opening a bucket, also later than the node that uses it.
//!
//! A node starts while its object store is away, refuses requests, or is not mounted. It then has a closed
//! bucket, whose operations fail with the reason, and calls `connect` again until it is open. Invariants: a
//! bucket whose identity is known is never created anew, and nothing is written to another one in its place.
//! A bucket that can be read but not written is open for reading. The test for writing also finds out whether
//! the store supports create-if-absent; one that ignores or refuses the condition is used nevertheless,
//! and `Bucket::is_conditional` says so.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use futures::future::BoxFuture;
use koios_model::{BlockId, Labels};
use koios_runtime::disk::blocking;
use object_store::ObjectStore;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::bucket::{Bucket, IDENTITY, KOIOS_FOLDER};
use crate::config::{BucketConfig, Provider};
use crate::error::ObjstoreError;
use crate::hedged_store;
use crate::identity::DirectoryId;
use crate::installation::unknown_installation;

/// What can be done with a bucket now.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BucketAccess {
    /// Nothing: it could not be opened yet.
    Closed,
    /// It can be read. Writing failed, or was not tested yet.
    Readable,
    /// It can be read and written.
    Writable,
}

/// How to open a bucket.
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// Identity for a new bucket.
    pub fresh_id: BlockId,
    /// Whether an empty place may become a new bucket: not if its identity is known, or if only its prefix is
    /// new.
    pub may_create: bool,
}

/// State that all clones of a bucket share.
pub(crate) struct BucketState {
    pub config: Option<BucketConfig>,
    /// Name of the store for users.
    pub name: Arc<str>,
    /// Identity that the bucket must have; may be empty.
    known_id: String,
    open: OnceLock<OpenBucket>,
    access: watch::Sender<BucketAccess>,
    /// Why it is closed or cannot be written.
    problem: Mutex<String>,
    /// Whether the reason is that the known bucket is not at its place.
    is_elsewhere: AtomicBool,
    /// Some blocks that were in the bucket.
    pub known_blocks: Mutex<Vec<BlockId>>,
    /// The directory in which the identity was found.
    pub directory: OnceLock<DirectoryId>,
    /// The last deletion for which the store has denied the right.
    pub denied_delete: Mutex<Option<ObjstoreError>>,
}

/// The store of an open bucket.
pub(crate) struct OpenBucket {
    pub store: Arc<dyn ObjectStore>,
    pub id: String,
    /// Whether the identity is in the bucket. A bucket that was never written has none.
    identified: AtomicBool,
    conditional: OnceLock<bool>,
    /// Whether the store refuses or ignores conditions.
    pub lacks_conditions: AtomicBool,
}

impl OpenBucket {
    fn new(store: Arc<dyn ObjectStore>, id: String, identified: bool) -> Self {
        Self {
            store,
            id,
            identified: identified.into(),
            conditional: OnceLock::new(),
            lacks_conditions: false.into(),
        }
    }

    pub fn has_identity(&self) -> bool {
        self.identified.load(Ordering::Acquire)
    }
}

impl BucketState {
    pub fn new(config: Option<BucketConfig>, known_id: &str) -> Arc<Self> {
        let name = config.as_ref().map_or_else(|| "the object store".to_owned(), |c| c.provider.name());
        Arc::new(Self {
            config,
            name: name.into(),
            known_id: known_id.to_owned(),
            open: OnceLock::new(),
            access: watch::Sender::new(BucketAccess::Closed),
            problem: Mutex::new("it was not opened yet".to_owned()),
            is_elsewhere: AtomicBool::new(false),
            known_blocks: Mutex::default(),
            directory: OnceLock::new(),
            denied_delete: Mutex::default(),
        })
    }

    pub fn opened(&self) -> Result<&OpenBucket, ObjstoreError> {
        self.open.get().ok_or_else(|| ObjstoreError::Closed(self.problem.lock().clone()))
    }

    pub fn id(&self) -> &str {
        self.open.get().map_or(&self.known_id, |open| &open.id)
    }

    pub fn conditional(&self) -> Option<bool> {
        self.open.get()?.conditional.get().copied()
    }
}

async fn prefixed_store(
    config: &BucketConfig,
    may_create: bool,
) -> Result<Arc<dyn ObjectStore>, ObjstoreError> {
    let store = crate::prefixes::below_prefix(hedged_store::open(config, may_create).await?, config).await?;
    Ok(Arc::new(crate::measured_store::MeasuredStore::new(store)))
}

fn identity_path() -> String {
    format!("{KOIOS_FOLDER}/{IDENTITY}")
}

impl Bucket {
    /// A bucket that is not open yet. `known_id` is the identity that it must have; empty if that is not
    /// known. Nothing is read or written.
    pub fn closed(config: BucketConfig, known_id: &str) -> Self {
        let local_root = match &config.provider {
            Provider::Filesystem(dir) => {
                let dir = blocking(|| dir.canonicalize()).or_else(|_| std::path::absolute(dir));
                dir.ok().map(|dir| dir.join(&config.prefix))
            }
            _ => None,
        };
        Self::new(local_root, BucketState::new(Some(config), known_id))
    }

    /// Opens the store for `test_operations` or for reading, without reading or creating an identity. Failed requests are repeated only twice.
    ///
    /// # Errors
    /// What is wrong with the settings or the directory.
    pub async fn open_without_identity(mut config: BucketConfig) -> Result<Self, ObjstoreError> {
        match &mut config.provider {
            Provider::Filesystem(_) => {}
            Provider::S3(c) => c.http.retries_max = 2,
            Provider::Gcs(c) => c.http.retries_max = 2,
            Provider::Azure(c) => c.http.retries_max = 2,
        }
        let store = prefixed_store(&config, false).await?;
        let bucket = Self::closed(config, "");
        let _ = bucket.state.open.set(OpenBucket::new(store, String::new(), false));
        Ok(bucket)
    }

    /// Opens the bucket, unless it is open, and tests whether it can be written. Call it again after an
    /// error.
    ///
    /// # Errors
    /// Why the bucket is still closed or cannot be written; `access` says which.
    pub async fn connect(&self, how: &ConnectOptions) -> Result<(), ObjstoreError> {
        let done = self.open_and_test(how).await;
        let is_elsewhere =
            matches!(done, Err(ObjstoreError::Missing { .. } | ObjstoreError::Replaced { .. }));
        self.state.is_elsewhere.store(is_elsewhere, Ordering::Release);
        if let Err(e) = &done {
            *self.state.problem.lock() = e.to_string();
        }
        done
    }

    async fn open_and_test(&self, how: &ConnectOptions) -> Result<(), ObjstoreError> {
        if self.access() == BucketAccess::Closed {
            self.open_store(how).await?;
        }
        self.test_writes().await
    }

    fn open_store<'a>(&'a self, how: &'a ConnectOptions) -> BoxFuture<'a, Result<(), ObjstoreError>> {
        Box::pin(async move {
            let Some(config) = &self.state.config else { return Ok(()) };
            let is_new = how.may_create && self.state.known_id.is_empty();
            if let Provider::Filesystem(dir) = &config.provider
                && !is_new
                && !blocking(|| dir.exists())
            {
                return Err(self.missing());
            }
            self.identify(prefixed_store(config, is_new).await?, how).await
        })
    }

    /// Reads or creates the identity in an open store, and uses the store if it is the right one.
    pub(crate) async fn identify(
        &self,
        store: Arc<dyn ObjectStore>,
        how: &ConnectOptions,
    ) -> Result<(), ObjstoreError> {
        // Other tasks must not use the bucket before it is known to be the right one.
        let draft = Self::new(None, BucketState::new(None, ""));
        let _ = draft.state.open.set(OpenBucket::new(store.clone(), String::new(), false));
        let known = &self.state.known_id;
        let (id, identified) = match draft.find(&identity_path()).await? {
            Some(found) => (String::from_utf8_lossy(&found).trim().to_owned(), true),
            None if !known.is_empty() => {
                if !self.shares_blocks_with(&draft).await? && draft.list(KOIOS_FOLDER).await?.is_empty() {
                    return Err(self.missing());
                }
                // Only the identity was deleted. The test for writing creates it again.
                (known.clone(), false)
            }
            None if !how.may_create => return Err(self.missing()),
            None => self.create_identity(&draft, how.fresh_id).await?,
        };
        if !known.is_empty() && id != *known && !self.shares_blocks_with(&draft).await? {
            return Err(ObjstoreError::Replaced { path: self.location(), found: id });
        }
        let _ = self.state.open.set(OpenBucket::new(store, id, identified));
        self.state.access.send_replace(BucketAccess::Readable);
        Ok(())
    }

    /// Creates the identity. Reads back what is stored and uses that: another node may have been first, and a
    /// retry after a lost reply also gets "exists". A bucket that can only be read gets one that depends on
    /// its place.
    async fn create_identity(&self, draft: &Self, fresh: BlockId) -> Result<(String, bool), ObjstoreError> {
        match draft.put_if_absent(&identity_path(), fresh.to_string().into_bytes()).await {
            Ok(()) | Err(ObjstoreError::Exists(_)) => {
                let there = draft.get(&identity_path()).await?;
                Ok((String::from_utf8_lossy(&there).trim().to_owned(), true))
            }
            Err(e) if draft.list_blocks().await?.is_empty() => Err(e),
            Err(_) => {
                let hash = Labels::from_pairs([("place", &*self.location())]).hash64();
                Ok((BlockId::from_parts(0, u128::from(hash)).to_string(), false))
            }
        }
    }

    /// Tests whether the bucket can be written, and whether the store supports create-if-absent.
    pub(crate) async fn test_writes(&self) -> Result<(), ObjstoreError> {
        let open = self.state.opened()?;
        if open.conditional.get().is_none() {
            let create = async || self.put_if_absent(&identity_path(), open.id.clone().into_bytes()).await;
            if !open.has_identity() {
                match create().await {
                    Ok(()) => open.identified.store(true, Ordering::Release),
                    Err(ObjstoreError::Exists(_)) => {
                        let is_same = self.get(&identity_path()).await?.trim_ascii() == open.id.as_bytes();
                        open.identified.store(is_same, Ordering::Release);
                    }
                    Err(e) => return Err(e),
                }
            }
            // If the store ignores the condition, this only writes the same content again.
            let conditional = match create().await {
                Err(ObjstoreError::Exists(_)) if open.lacks_conditions.load(Ordering::Acquire) => {
                    // Nothing was written, so the permission is not tested yet.
                    self.put(&identity_path(), self.get(&identity_path()).await?).await?;
                    false
                }
                Err(ObjstoreError::Exists(_)) => true,
                Ok(()) => false,
                Err(e) => return Err(e),
            };
            if !conditional {
                open.lacks_conditions.store(true, Ordering::Release);
            }
            let _ = open.conditional.set(conditional);
        }
        self.state.access.send_replace(BucketAccess::Writable);
        Ok(())
    }

    /// What can be done with the bucket, as the last `connect` found out.
    pub fn access(&self) -> BucketAccess {
        *self.state.access.borrow()
    }

    /// Waits until the bucket has this access.
    pub async fn wait_for_access(&self, access: BucketAccess) {
        // The sender is in `self`, so it cannot be closed.
        let _ = self.state.access.subscribe().wait_for(|now| *now >= access).await;
    }

    /// Whether the identity is stored in the bucket, so that a node can recognize it later.
    pub fn has_identity(&self) -> bool {
        self.state.opened().is_ok_and(OpenBucket::has_identity)
    }

    /// Whether the bucket can be written, as far as that is known without a request to the store.
    ///
    /// # Errors
    /// Why not.
    pub fn check_writable(&self) -> Result<(), ObjstoreError> {
        self.store()?;
        match self.access() {
            BucketAccess::Writable => self.installation().map(drop).ok_or_else(unknown_installation),
            _ => Err(ObjstoreError::Closed(self.state.problem.lock().clone())),
        }
    }

    /// Whether the last `connect` found no bucket or another one where this node knows one. An operator may
    /// accept that.
    pub fn is_elsewhere(&self) -> bool {
        self.state.is_elsewhere.load(Ordering::Acquire)
    }

    /// Path or URL of the bucket, without secrets.
    pub fn location(&self) -> String {
        match (&self.state.config, &self.local_root) {
            (Some(config), _) => config.full_place(),
            (None, Some(root)) => root.display().to_string(),
            (None, None) => "the object store".to_owned(),
        }
    }

    fn missing(&self) -> ObjstoreError {
        let hint = match &*self.state.known_id {
            "" => "This node has its bucket under another prefix".to_owned(),
            known => format!("This node knows one there ({known}). Is the volume mounted?"),
        };
        ObjstoreError::Missing { place: self.location(), hint }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_faulty_store::{FaultyStore, StoreFault};

    fn how(n: u64, may_create: bool) -> ConnectOptions {
        ConnectOptions { fresh_id: BlockId::from_parts(n, 0), may_create }
    }

    #[tokio::test]
    async fn a_known_bucket_is_waited_for_and_never_made_anew() {
        let dir = tempfile::tempdir().unwrap();
        let (here, away) = (dir.path().join("here"), dir.path().join("away"));
        let config = BucketConfig::directory(&here);
        let id = Bucket::open(&config, BlockId::from_parts(1, 0)).await.unwrap().id().to_owned();
        std::fs::rename(&here, &away).unwrap();
        let bucket = Bucket::closed(config, &id);
        for is_mount_point in [false, true] {
            if is_mount_point {
                std::fs::create_dir(&here).unwrap();
            }
            let why = bucket.connect(&how(2, true)).await.unwrap_err().to_string();
            assert!(why.contains(&id) && why.contains("mounted"), "{why}");
            assert!(bucket.put("x", b"".to_vec()).await.unwrap_err().to_string().contains("mounted"));
            assert!(bucket.get("x").await.is_err() && bucket.check_writable().is_err());
        }
        assert_eq!((bucket.id(), bucket.access()), (&*id, BucketAccess::Closed));
        assert_eq!(std::fs::read_dir(&here).unwrap().count(), 0, "nothing was written");
        std::fs::remove_dir(&here).unwrap();
        std::fs::rename(&away, &here).unwrap();
        bucket.connect(&how(3, true)).await.unwrap();
        bucket.check_writable().unwrap();
        let other = Bucket::closed(BucketConfig::directory(&here), "another");
        assert!(matches!(other.connect(&how(4, true)).await, Err(ObjstoreError::Replaced { .. })));
    }

    #[tokio::test]
    async fn an_empty_place_becomes_a_bucket_only_if_it_may() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = Bucket::closed(BucketConfig::directory(dir.path()), "");
        assert!(matches!(bucket.connect(&how(1, false)).await, Err(ObjstoreError::Missing { .. })));
        bucket.connect(&how(1, true)).await.unwrap();
        assert_eq!(bucket.id(), BlockId::from_parts(1, 0).to_string());
    }

    #[tokio::test]
    async fn what_can_only_be_read_is_read() {
        let faulty = Arc::new(FaultyStore::in_memory(7));
        let block = BlockId::from_parts(5, 0);
        let first = Bucket::from_store(faulty.clone(), None, block).await.unwrap();
        first.put(&format!("{block}/meta.json"), b"{}".to_vec()).await.unwrap();
        for has_identity in [true, false] {
            faulty.set(vec![StoreFault::ReadOnly]);
            let bucket = Bucket::new(None, BucketState::new(None, ""));
            bucket.identify(faulty.clone(), &how(2, true)).await.unwrap();
            assert!(bucket.test_writes().await.is_err());
            assert_eq!((bucket.access(), bucket.has_identity()), (BucketAccess::Readable, has_identity));
            assert_eq!(bucket.list_blocks().await.unwrap(), [block]);
            faulty.set(Vec::new());
            bucket.test_writes().await.unwrap();
            assert!(bucket.access() == BucketAccess::Writable && bucket.has_identity());
            first.delete("_koios/bucket-id").await.unwrap();
        }
    }
}
