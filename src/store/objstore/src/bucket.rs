//! A bucket, with the few operations that Koios builds on.
//!
//! Create-if-absent is the only conditional write: every object store has it, and one algorithm works with
//! all of them. Opening a bucket tests whether the store really supports it. A store that refuses the condition or
//! ignores it is used nevertheless, and `is_conditional` says so. Bounds: 64 MiB for an object that is read whole.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path as FsPath, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::BoxFuture;
use koios_model::{BlockId, failpoint};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt, PutMode, PutPayload};

use crate::config::BucketConfig;
use crate::connect::{BucketState, ConnectOptions};
use crate::error::ObjstoreError;
use crate::hedged_store;
use crate::installation::{FIRST_INSTALLATION, InstallationId, installation_id, listed_name};
use crate::s3::requests::is_condition_refused;

/// Largest object that is read whole, in bytes.
pub const WHOLE_BYTES_MAX: u64 = 64 << 20;
/// Path prefix of all objects that only Koios uses.
pub const KOIOS_FOLDER: &str = "_koios";
/// Object with the bucket's identity, below `KOIOS_FOLDER`.
pub(crate) const IDENTITY: &str = "bucket-id";
/// Object with the cluster name of the first installation, below `KOIOS_FOLDER`.
pub(crate) const CLUSTER: &str = "cluster";
/// Maximum number of characters shown of that name.
const CLUSTER_NAME_MAX: usize = 200;
/// Attempts for a create that a store refuses although there is no such object.
const CREATES: usize = 3;

/// A bucket. Clones share it. It may not be open yet (`crate::connect`); then every operation fails with the reason.
#[derive(Clone)]
pub struct Bucket {
    pub(crate) local_root: Option<PathBuf>,
    pub(crate) state: Arc<BucketState>,
    pub(crate) installation: InstallationId,
}

impl std::fmt::Debug for Bucket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Bucket({})", self.id())
    }
}

/// What `Bucket::objects` returns.
type ObjectList = Result<Vec<(String, u64, i64)>, ObjstoreError>;

impl Bucket {
    pub(crate) fn new(local_root: Option<PathBuf>, state: Arc<BucketState>) -> Self {
        Self { local_root, state, installation: installation_id(Some(FIRST_INSTALLATION)) }
    }

    /// Opens the bucket, creates the directory of a local one, and reads or creates its identity. Nodes whose buckets
    /// have the same identity share a bucket, whatever their paths are.
    ///
    /// # Errors
    /// When the store cannot be reached or written.
    pub async fn open(config: &BucketConfig, fresh_id: BlockId) -> Result<Self, ObjstoreError> {
        let bucket = Self::closed(config.clone(), "");
        bucket.connect(&ConnectOptions { fresh_id, may_create: true }).await?;
        Ok(bucket)
    }

    /// A bucket in an open store; `local_root` is the directory of a local one. Reads of any other store are repeated
    /// when it stays silent.
    ///
    /// # Errors
    /// As `open`.
    pub async fn from_store(
        mut store: Arc<dyn ObjectStore>,
        local_root: Option<PathBuf>,
        fresh_id: BlockId,
    ) -> Result<Self, ObjstoreError> {
        if local_root.is_none() {
            store = hedged_store::repeat_reads(store);
        }
        let bucket = Self::new(local_root, BucketState::new(None, ""));
        bucket.identify(store, &ConnectOptions { fresh_id, may_create: true }).await?;
        bucket.test_writes().await?;
        Ok(bucket)
    }

    /// Writes the cluster name of the first installation, unless the bucket has one.
    ///
    /// # Errors
    /// `OtherCluster`, or errors of the store.
    pub async fn claim_for_cluster(&self, cluster: &str) -> Result<(), ObjstoreError> {
        let path = format!("{KOIOS_FOLDER}/{CLUSTER}");
        let there = match self.find(&path).await? {
            Some(there) => there,
            None => {
                self.try_create(&path, cluster.as_bytes().to_vec()).await?;
                self.get(&path).await?
            }
        };
        let found = String::from_utf8_lossy(&there);
        match found.trim() {
            found if found == cluster => Ok(()),
            found => Err(ObjstoreError::OtherCluster {
                path,
                found: found.chars().take(CLUSTER_NAME_MAX).collect(),
                own: cluster.to_owned(),
            }),
        }
    }

    /// Whether exactly one of several concurrent creates of an object succeeds. `true` until it was tested.
    pub fn is_conditional(&self) -> bool {
        self.state.conditional().unwrap_or(true)
    }

    /// Identity of the bucket, the same for all nodes that open it. Before it is open, the one that it must have; empty
    /// if that is not known.
    pub fn id(&self) -> &str {
        self.state.id()
    }

    /// Name of the store for users, e.g. `bucket metrics at s3.amazonaws.com`.
    pub fn name(&self) -> &Arc<str> {
        &self.state.name
    }

    /// Directory of a block, if the bucket is local.
    pub fn local_block_dir(&self, id: BlockId) -> Option<PathBuf> {
        self.local_root.as_ref().map(|r| r.join(id.to_string()))
    }

    /// Root directory of a local bucket.
    pub fn local_root(&self) -> Option<&FsPath> {
        self.local_root.as_deref()
    }

    /// Ids of everything that looks like a block, complete or not, ascending.
    pub async fn list_blocks(&self) -> Result<Vec<BlockId>, ObjstoreError> {
        let names = match self.local_root.clone() {
            Some(root) => {
                self.store()?;
                let listed = tokio::task::spawn_blocking(move || directories_in(&root)).await;
                listed.unwrap_or_else(|panic| Err(panic.into())).map_err(|e| {
                    let e = object_store::Error::Generic { store: "LocalFileSystem", source: Box::new(e) };
                    ObjstoreError::store("list", &Path::default(), e)
                })?
            }
            None => self.list_folders().await?,
        };
        let mut ids: Vec<BlockId> = names.iter().filter_map(|name| name.parse().ok()).collect();
        ids.sort();
        Ok(ids)
    }

    /// Names of the folders at the top of the bucket.
    pub async fn list_folders(&self) -> Result<Vec<String>, ObjstoreError> {
        let root = Path::default();
        let list = self.store()?.list_with_delimiter(None).await;
        let list = list.map_err(|e| ObjstoreError::store("list", &root, e))?;
        Ok(list.common_prefixes.iter().filter_map(|path| path.filename().map(str::to_owned)).collect())
    }

    /// Finds the given top-level files of all blocks that have any object. Returns them by block, each with its size in bytes and the time
    /// of its last change in milliseconds. Lists the whole bucket once, not each block.
    pub async fn blocks_with_files(
        &self,
        files: &[&'static str],
    ) -> Result<BTreeMap<BlockId, Vec<(&'static str, u64, i64)>>, ObjstoreError> {
        let add = |found: &mut BTreeMap<_, Vec<_>>, object: ObjectMeta| {
            let mut parts = object.location.parts();
            let Some(id) = parts.next().and_then(|id| id.as_ref().parse::<BlockId>().ok()) else { return };
            let of_block = found.entry(id).or_default();
            if let (Some(name), None) = (parts.next(), parts.next())
                && let Some(file) = files.iter().find(|f| **f == name.as_ref())
            {
                of_block.push((*file, object.size, object.last_modified.timestamp_millis()));
            }
        };
        self.fold_objects(&Path::default(), add).await
    }

    /// Adds up the objects under `prefix`. The root of a directory is listed without the folders that this process may not read,
    /// such as `lost+found`. `list_blocks` still has the blocks among them.
    async fn fold_objects<T: Default>(
        &self,
        prefix: &Path,
        add: impl Fn(&mut T, ObjectMeta),
    ) -> Result<T, ObjstoreError> {
        let (store, failed) = (self.store()?, |e| ObjstoreError::store("list", prefix, e));
        let all = store.list(Some(prefix)).try_fold(T::default(), |mut sum, object| {
            add(&mut sum, object);
            std::future::ready(Ok(sum))
        });
        match all.await.map_err(failed) {
            Err(e) if e.is_denied() && self.local_root.is_some() && *prefix == Path::default() => {}
            all => return all,
        }
        let (top, mut sum) = (store.list_with_delimiter(None).await.map_err(failed)?, T::default());
        top.objects.into_iter().for_each(|object| add(&mut sum, object));
        for folder in top.common_prefixes {
            match store.list(Some(&folder)).try_collect::<Vec<_>>().await.map_err(failed) {
                Err(e) if e.is_denied() => {}
                objects => objects?.into_iter().for_each(|object| add(&mut sum, object)),
            }
        }
        Ok(sum)
    }

    /// Paths of all objects under `prefix` and their sizes in bytes.
    pub async fn list(&self, prefix: &str) -> Result<Vec<(String, u64)>, ObjstoreError> {
        Ok(self.objects(prefix).await?.into_iter().map(|(path, bytes, _)| (path, bytes)).collect())
    }

    /// Paths of all objects under `prefix`, with their sizes in bytes and the times of their last change, in
    /// milliseconds by the store's clock.
    pub fn objects<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, ObjectList> {
        Box::pin(async move {
            let path = self.locate(prefix).await?;
            let installation = self.installation();
            let object = |m: ObjectMeta| {
                let name = listed_name(installation.as_deref(), m.location.as_ref())?;
                Some((name.into_owned(), m.size, m.last_modified.timestamp_millis()))
            };
            self.fold_objects(&path, |all: &mut Vec<_>, m| all.extend(object(m))).await
        })
    }

    /// Reads a whole object.
    ///
    /// # Errors
    /// `NotFound`, `TooLarge`, or errors of the store.
    pub fn get<'a>(&'a self, path: &'a str) -> BoxFuture<'a, Result<Bytes, ObjstoreError>> {
        Box::pin(async move {
            let _span = koios_telemetry::child_span!("bucket get", otel.kind = "client", path);
            let path = self.locate(path).await?;
            let store = &self.state.opened()?.store;
            let found = store.get(&path).await.map_err(|e| ObjstoreError::store("get", &path, e))?;
            let size = found.meta.size;
            if size > WHOLE_BYTES_MAX {
                return Err(ObjstoreError::TooLarge {
                    path: path.into(),
                    bytes: size,
                    bytes_max: WHOLE_BYTES_MAX,
                });
            }
            let bytes = found.bytes().await.map_err(|e| ObjstoreError::store("get", &path, e))?;
            whole(&path, bytes, size)
        })
    }

    /// As `get`, but an object that does not exist is `None`.
    pub async fn find(&self, path: &str) -> Result<Option<Bytes>, ObjstoreError> {
        match self.get(path).await {
            Err(ObjstoreError::NotFound(_)) => Ok(None),
            found => found.map(Some),
        }
    }

    /// Writes an object and replaces an existing one.
    pub async fn put(&self, path: &str, bytes: impl Into<PutPayload>) -> Result<(), ObjstoreError> {
        let (path, store) = (self.locate(path).await?, self.store()?);
        failpoint::crash_point("bucket put");
        store.put(&path, bytes.into()).await.map(drop).map_err(|e| ObjstoreError::store("put", &path, e))
    }

    /// Reads the bytes `[range.start, range.end)` of an object.
    ///
    /// # Errors
    /// `NotFound`, or errors of the store; fewer bytes than requested are an error.
    pub async fn get_range(&self, path: &str, range: Range<u64>) -> Result<Bytes, ObjstoreError> {
        let bytes = (range.end - range.start) as i64;
        let _span = koios_telemetry::child_span!("bucket get range", otel.kind = "client", path, bytes);
        let path = self.locate(path).await?;
        let found = self.state.opened()?.store.get_range(&path, range.clone()).await;
        let bytes = found.map_err(|e| ObjstoreError::store("get", &path, e))?;
        whole(&path, bytes, range.end - range.start)
    }

    /// Writes an object only if it does not exist. An existing object with the same bytes counts as success, because
    /// the reply to an earlier attempt may have been lost. A caller that must know whether it was the one that wrote
    /// the object needs something unique in the bytes.
    ///
    /// # Errors
    /// `Exists` when another writer was first. After any other error it is unknown whether the object was written.
    pub fn create_if_absent<'a>(
        &'a self,
        path: &'a str,
        bytes: Vec<u8>,
    ) -> BoxFuture<'a, Result<(), ObjstoreError>> {
        Box::pin(async move {
            self.check_mounted()?;
            failpoint::crash_point("bucket create");
            for _ in 0..CREATES {
                let Err(e) = self.put_if_absent(path, bytes.clone()).await else { return Ok(()) };
                match self.get(path).await {
                    Ok(there) if there == bytes => return Ok(()),
                    Ok(_) => return Err(ObjstoreError::Exists(path.to_owned())),
                    // S3 answers concurrent writers with a conflict although neither has written.
                    Err(ObjstoreError::NotFound(_)) if matches!(e, ObjstoreError::Exists(_)) => {}
                    Err(_) => return Err(e),
                }
            }
            let detail = "the object store reports that the object exists, but does not return it".to_owned();
            Err(ObjstoreError::Store { op: "create", path: path.to_owned(), detail, is_denied: false })
        })
    }

    /// As `create_if_absent`, but returns `false` if another writer was first.
    pub async fn try_create(&self, path: &str, bytes: Vec<u8>) -> Result<bool, ObjstoreError> {
        match self.create_if_absent(path, bytes).await {
            Err(ObjstoreError::Exists(_)) => Ok(false),
            created => created.map(|()| true),
        }
    }

    pub(crate) async fn put_if_absent(&self, path: &str, bytes: Vec<u8>) -> Result<(), ObjstoreError> {
        let path = self.locate(path).await?;
        let (open, bytes) = (self.state.opened()?, PutPayload::from(bytes));
        let failed = |e| ObjstoreError::store("create", &path, e);
        if !open.lacks_conditions.load(Ordering::Acquire) {
            match open.store.put_opts(&path, bytes.clone(), PutMode::Create.into()).await {
                // Once the test has passed, callers rely on the condition.
                Err(e) if is_condition_refused(&e) && self.state.conditional() != Some(true) => {
                    open.lacks_conditions.store(true, Ordering::Release);
                }
                done => return done.map(drop).map_err(failed),
            }
        }
        match open.store.head(&path).await.map_err(failed) {
            Ok(_) => Err(ObjstoreError::Exists(path.to_string())),
            Err(ObjstoreError::NotFound(_)) => open.store.put(&path, bytes).await.map(drop).map_err(failed),
            Err(e) => Err(e),
        }
    }

    /// Deletes an object; a missing one is no error.
    pub async fn delete(&self, path: &str) -> Result<(), ObjstoreError> {
        let path = self.locate(path).await?;
        failpoint::crash_point("bucket removal");
        let store = &self.state.opened()?.store;
        let deleted = store.delete(&path).await;
        match deleted.map_err(|e| ObjstoreError::store("delete", &path, e)) {
            Err(e) if e.is_denied() => Err(self.state.denied_delete.lock().insert(e).clone()),
            Err(ObjstoreError::NotFound(_)) => Ok(()),
            other => other,
        }
    }

    /// The underlying store, if it is available.
    ///
    /// # Errors
    /// When the bucket is not open, or the directory of a local one is missing or replaced.
    pub(crate) fn store(&self) -> Result<&Arc<dyn ObjectStore>, ObjstoreError> {
        self.check_mounted()?;
        Ok(&self.state.opened()?.store)
    }
}

/// Names of the directories in `root`. It is read every few seconds, and `object_store` would make a system call and a URL for
/// each of them.
fn directories_in(root: &FsPath) -> std::io::Result<Vec<String>> {
    let entries = match std::fs::read_dir(root) {
        Err(e) if e.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut names = Vec::new();
    for entry in entries {
        let entry = entry?;
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) || entry.path().is_dir() {
            names.extend(entry.file_name().into_string());
        }
    }
    Ok(names)
}

/// Checks that a response is complete.
fn whole(path: &Path, bytes: Bytes, wanted: u64) -> Result<Bytes, ObjstoreError> {
    if bytes.len() as u64 == wanted {
        return Ok(bytes);
    }
    let detail = format!("{} bytes came of {wanted}", bytes.len());
    Err(ObjstoreError::Store { op: "get", path: path.to_string(), detail, is_denied: false })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn id(n: u64) -> BlockId {
        BlockId::from_parts(n, 1)
    }

    /// Opens the bucket in `dir`. A new one gets the identity `id(n)`.
    pub(crate) async fn open(dir: &FsPath, n: u64) -> Bucket {
        Bucket::open(&BucketConfig::directory(dir), id(n)).await.unwrap()
    }

    #[tokio::test]
    async fn identity_is_made_once_and_shared() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(&dir.path().join("b"), 1).await;
        assert_eq!(first.id(), open(&dir.path().join("b"), 2).await.id());
        assert_ne!(first.id(), open(&dir.path().join("c"), 3).await.id());
    }

    #[tokio::test]
    async fn a_bucket_is_one_clusters() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = open(dir.path(), 1).await;
        bucket.claim_for_cluster("eu").await.unwrap();
        bucket.claim_for_cluster("eu").await.unwrap();
        let why = bucket.claim_for_cluster("us").await.unwrap_err().to_string();
        assert!(["\"eu\"", "\"us\"", "--cluster.name=eu"].iter().all(|part| why.contains(part)), "{why}");
        bucket.put("_koios/cluster", b"us\n".to_vec()).await.unwrap();
        bucket.claim_for_cluster("us").await.unwrap();
    }

    #[tokio::test]
    async fn a_directory_that_is_away_is_no_empty_bucket() {
        let dir = tempfile::tempdir().unwrap();
        let (here, away) = (dir.path().join("here"), dir.path().join("away"));
        let bucket = open(&here, 1).await;
        bucket.put(&format!("{}/meta.json", id(9)), b"{}".to_vec()).await.unwrap();
        std::fs::rename(&here, &away).unwrap();
        assert!(bucket.list_blocks().await.unwrap_err().to_string().contains("identity of the bucket"));
        assert!(bucket.put("x", "").await.is_err());
        assert!(bucket.create_if_absent("x", Vec::new()).await.is_err());
        assert!(bucket.list("").await.is_err() && !here.exists(), "nothing was begun in its place");
        drop(open(&here, 2).await);
        assert!(matches!(bucket.list_blocks().await, Err(ObjstoreError::Replaced { .. })));
        std::fs::remove_dir_all(&here).unwrap();
        std::fs::rename(&away, &here).unwrap();
        assert_eq!(bucket.list_blocks().await.unwrap(), [id(9)]);
    }

    #[tokio::test]
    async fn create_has_one_winner() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = open(dir.path(), 1).await;
        let tries = (0..8u8).map(|i| {
            let bucket = bucket.clone();
            tokio::spawn(async move { bucket.create_if_absent("_koios/x", vec![i]).await.is_ok() })
        });
        let won: Vec<bool> = futures::future::try_join_all(tries).await.unwrap();
        assert_eq!(won.iter().filter(|w| **w).count(), 1);
        let winner = won.iter().position(|w| *w).unwrap() as u8;
        assert_eq!(bucket.get("_koios/x").await.unwrap(), vec![winner]);
        bucket.delete("_koios/x").await.unwrap();
        bucket.delete("_koios/x").await.unwrap();
        assert!(matches!(bucket.get("_koios/x").await, Err(ObjstoreError::NotFound(_))));
    }

    #[tokio::test]
    async fn only_ulids_are_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = open(dir.path(), 1).await;
        for folder in [id(9).to_string(), id(5).to_string(), "notes".into()] {
            bucket.put(&format!("{folder}/meta.json"), "{}").await.unwrap();
        }
        assert_eq!(bucket.list_blocks().await.unwrap(), [id(5), id(9)]);
        let path = |n| dir.path().join(id(n).to_string());
        std::fs::write(path(1), "a file").unwrap();
        std::os::unix::fs::symlink(path(5), path(2)).unwrap();
        std::os::unix::fs::symlink(path(4), path(3)).unwrap();
        assert_eq!(
            bucket.list_blocks().await.unwrap(),
            [id(2), id(5), id(9)],
            "a link to a directory counts"
        );
    }
}
