//! Recognizes a bucket, also after its identity object was deleted.
//!
//! Lifecycle rules and clean-ups delete what is old, and copies of a bucket often leave out `_koios`. So the identity
//! is renewed regularly and written again when it is gone. Without it, a bucket is still told from an empty mount
//! point by the blocks that this process knows, and a local one by its directory. Bound: `KNOWN_BLOCKS_MAX` blocks.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::SystemTime;

use koios_model::BlockId;

use crate::block_transfer::META;
use crate::bucket::{Bucket, CLUSTER, IDENTITY, KOIOS_FOLDER};
use crate::error::ObjstoreError;
use crate::installation::FIRST_INSTALLATION;

/// Number of blocks by which a bucket is recognized.
pub const KNOWN_BLOCKS_MAX: usize = 16;

/// Tells a directory from another one at the same path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DirectoryId {
    device: u64,
    inode: u64,
    /// File systems reuse the inodes of deleted directories.
    created: Option<SystemTime>,
}

impl DirectoryId {
    pub fn of(dir: &Path) -> Option<Self> {
        let file = std::fs::metadata(dir).ok()?;
        Some(Self { device: file.dev(), inode: file.ino(), created: file.created().ok() })
    }
}

impl Bucket {
    /// Names blocks that were in the bucket. Pass the newest first: clean-ups delete them last.
    pub fn set_known_blocks(&self, ids: impl Iterator<Item = BlockId>) {
        *self.state.known_blocks.lock() = ids.take(KNOWN_BLOCKS_MAX).collect();
    }

    /// Whether `candidate` has one of the blocks that were in this bucket.
    pub(crate) async fn shares_blocks_with(&self, candidate: &Self) -> Result<bool, ObjstoreError> {
        let known = self.state.known_blocks.lock().clone();
        for id in known {
            if candidate.find(&format!("{id}/{META}")).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Checks that the directory of a local bucket is still the same. If it is missing, or replaced by another one (a
    /// volume that is not mounted), it would look like an empty bucket and take writes that would be lost later.
    pub(crate) fn check_mounted(&self) -> Result<(), ObjstoreError> {
        let open = self.state.opened()?;
        let Some(root) = self.local_root.as_ref().filter(|_| open.has_identity()) else { return Ok(()) };
        koios_runtime::disk::blocking(|| self.check_directory(root, &open.id))
    }

    fn check_directory(&self, root: &Path, own_id: &str) -> Result<(), ObjstoreError> {
        let file = root.join(KOIOS_FOLDER).join(IDENTITY);
        let known_blocks = || self.state.known_blocks.lock().clone();
        let is_there = |id: &BlockId| root.join(id.to_string()).join(META).exists();
        let is_same_directory =
            || DirectoryId::of(root).is_some_and(|d| self.state.directory.get() == Some(&d));
        match std::fs::read_to_string(&file) {
            Ok(id) if id.trim() == own_id => {
                if self.state.directory.get().is_none() {
                    let _ = DirectoryId::of(root).map(|directory| self.state.directory.set(directory));
                }
                Ok(())
            }
            _ if known_blocks().iter().any(is_there) => Ok(()),
            Ok(id) => {
                Err(ObjstoreError::Replaced { path: root.display().to_string(), found: id.trim().to_owned() })
            }
            Err(e) if e.kind() == std::io::ErrorKind::NotFound && is_same_directory() => Ok(()),
            Err(e) => Err(ObjstoreError::local("cannot read the identity of the bucket", &file, e)),
        }
    }

    /// Writes the identity and, in the first installation, the name of the `cluster` where they are missing. With
    /// `renew`, also where they are unchanged, so that they never get old.
    ///
    /// # Errors
    /// When the bucket is away or cannot be written.
    pub async fn keep_identity(&self, cluster: Option<&str>, renew: bool) -> Result<(), ObjstoreError> {
        self.check_writable()?;
        let cluster = cluster.filter(|_| self.installation().as_deref() == Some(FIRST_INSTALLATION));
        for (name, content) in [(IDENTITY, Some(self.id())), (CLUSTER, cluster)] {
            let (path, Some(content)) = (format!("{KOIOS_FOLDER}/{name}"), content) else { continue };
            match self.find(&path).await? {
                Some(there) if renew && there.trim_ascii() == content.as_bytes() => {
                    self.put(&path, there).await?
                }
                Some(_) => {}
                None => match self.put_if_absent(&path, content.into()).await {
                    Ok(()) => tracing::info!(object = path, "wrote a deleted object of the bucket again"),
                    Err(ObjstoreError::Exists(_)) => {}
                    Err(e) => return Err(e),
                },
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bucket::tests::{id, open};
    use crate::config::BucketConfig;
    use crate::connect::ConnectOptions;

    /// Opens the bucket in `dir` as a node that knows it under `known_id` with the block `block`.
    async fn reopen(dir: &Path, known_id: &str, block: BlockId) -> Result<Bucket, ObjstoreError> {
        let bucket = Bucket::closed(BucketConfig::directory(dir), known_id);
        bucket.set_known_blocks([block].into_iter());
        bucket.connect(&ConnectOptions { fresh_id: id(50), may_create: false }).await?;
        Ok(bucket)
    }

    #[tokio::test]
    async fn an_open_bucket_goes_on_without_its_identity_and_writes_it_again() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = open(dir.path(), 1).await;
        bucket.claim_for_cluster("eu").await.unwrap();
        std::fs::remove_dir_all(dir.path().join(KOIOS_FOLDER)).unwrap();
        bucket.put("x", b"".to_vec()).await.unwrap();
        bucket.keep_identity(Some("eu"), false).await.unwrap();
        assert_eq!(bucket.get("_koios/bucket-id").await.unwrap(), bucket.id());
        assert_eq!(bucket.get("_koios/cluster").await.unwrap(), "eu");
        let file = dir.path().join("_koios/bucket-id");
        std::fs::File::open(&file).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        bucket.keep_identity(Some("us"), true).await.unwrap();
        assert!(std::fs::metadata(&file).unwrap().modified().unwrap() > SystemTime::UNIX_EPOCH);
        assert_eq!(bucket.get("_koios/cluster").await.unwrap(), "eu", "another owner stays");
    }

    #[tokio::test]
    async fn a_bucket_is_known_by_its_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let first = open(dir.path(), 1).await;
        first.put(&format!("{}/{META}", id(9)), b"{}".to_vec()).await.unwrap();
        let forget = || std::fs::remove_dir_all(dir.path().join(KOIOS_FOLDER)).unwrap();
        forget();
        let other_blocks = reopen(dir.path(), first.id(), id(8)).await;
        assert!(matches!(other_blocks, Err(ObjstoreError::Missing { .. })));
        let again = reopen(dir.path(), first.id(), id(9)).await.unwrap();
        assert_eq!(again.get("_koios/bucket-id").await.unwrap(), first.id());
        // A new node comes first and gives the bucket another identity.
        forget();
        let new = open(dir.path(), 2).await;
        assert_eq!(again.list_blocks().await.unwrap(), [id(9)]);
        assert_eq!(reopen(dir.path(), first.id(), id(9)).await.unwrap().id(), new.id());
        assert!(matches!(reopen(dir.path(), first.id(), id(8)).await, Err(ObjstoreError::Replaced { .. })));
    }
}
