//! Tries each operation that Koios needs of a bucket, for `koios doctor` and `/cluster`.
//!
//! Bound: a test writes two small objects below `FOLDER` and deletes them. If it cannot, the next test of that name
//! uses them again.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use koios_runtime::disk::blocking;

use crate::bucket::{Bucket, KOIOS_FOLDER};
use crate::error::ObjstoreError;
use crate::multipart;

const FOLDER: &str = "doctor";
const CONTENT: &[u8] = b"Koios tests the bucket with this object. Delete it.\n";

/// Something that Koios needs of a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// Follows "cannot".
    pub name: &'static str,
    /// What to do if an object store lacks it.
    pub fix: &'static str,
}

const LIST: Operation = Operation {
    name: "list",
    fix: "check the endpoint, the bucket and the credentials in the object store configuration, and allow listing \
          (s3:ListBucket in S3, storage.objects.list in GCS)",
};
const WRITE: Operation = Operation {
    name: "write",
    fix: "allow the credentials to write objects (s3:PutObject in S3, storage.objects.create in GCS)",
};
const READ: Operation = Operation {
    name: "read",
    fix: "allow the credentials to read objects (s3:GetObject in S3, storage.objects.get in GCS)",
};
const READ_RANGE: Operation = Operation {
    name: "read a range",
    fix: "let the store and each proxy before it honour the header Range. Until then queries cannot read blocks",
};
const MULTIPART: Operation = Operation {
    name: "make a multipart upload",
    fix: "allow multipart uploads (storage.multipartUploads.* in GCS), or set disable_multipart: true for S3. Until \
          then large blocks cannot be uploaded",
};
/// Deleting an object.
pub const DELETE: Operation = Operation {
    name: "delete",
    fix: "allow the credentials to delete objects (s3:DeleteObject in S3, storage.objects.delete in GCS). Until then \
          the WAL archive and old blocks stay, and the bucket only grows",
};

/// An operation that has failed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("cannot {}: {error}", operation.name)]
pub struct MissingOperation {
    /// Which one.
    pub operation: Operation,
    /// What the store said.
    pub error: ObjstoreError,
}

/// What a test has found out.
#[derive(Debug, Default)]
pub struct BucketTraits {
    /// What fails. Operations that depend on these are not tried.
    pub missing: Vec<MissingOperation>,
    /// Whether the store creates an object twice, or refuses the condition.
    pub lacks_conditions: bool,
    /// Whether multipart uploads are used, and so were tried.
    pub uses_multipart: bool,
    /// When the object was written, milliseconds by the store's clock. `None` if the listing lacks it.
    pub written_ms: Option<i64>,
}

impl BucketTraits {
    fn record<T>(&mut self, operation: Operation, result: Result<T, ObjstoreError>) -> Option<T> {
        result.map_err(|error| self.missing.push(MissingOperation { operation, error })).ok()
    }
}

fn compare(path: &str, read: &[u8], written: &[u8]) -> Result<(), ObjstoreError> {
    let detail = "the store returns other bytes than were written".to_owned();
    if read == written {
        Ok(())
    } else {
        Err(ObjstoreError::Store { op: "get", path: path.to_owned(), detail, is_denied: false })
    }
}

/// Changes an object that was just written. GCS takes one change of an object a second.
async fn change<F: Future<Output = Result<(), ObjstoreError>>>(
    attempt: impl Fn() -> F,
) -> Result<(), ObjstoreError> {
    match attempt().await {
        Err(ObjstoreError::Store { .. }) => tokio::time::sleep(Duration::from_secs(1)).await,
        done => return done,
    }
    attempt().await
}

impl Bucket {
    /// Tries all operations. No other test may use `name` at the same time.
    ///
    /// # Errors
    /// The bucket cannot be listed before or after the test, so failures say nothing about single operations.
    pub async fn test_operations(&self, name: &str) -> Result<BucketTraits, MissingOperation> {
        let folder = format!("{KOIOS_FOLDER}/{FOLDER}");
        let (path, in_parts) = (format!("{folder}/{name}"), format!("{folder}/{name}.parts"));
        let unlisted = |error| MissingOperation { operation: LIST, error };
        let left = self.objects(&folder).await.map_err(unlisted)?;
        let mut traits =
            BucketTraits { uses_multipart: self.part_bytes() < u64::MAX, ..BucketTraits::default() };
        if traits.record(WRITE, self.create_if_absent(&path, CONTENT.into()).await).is_some() {
            let again = change(|| self.put_if_absent(&path, CONTENT.into())).await;
            traits.lacks_conditions = again.is_ok()
                || self.state.opened().is_ok_and(|open| open.lacks_conditions.load(Ordering::Acquire));
            let read = self.get(&path).await.and_then(|read| compare(&path, &read, CONTENT));
            if traits.record(READ, read).is_some() {
                let read = self.get_range(&path, 6..11).await;
                traits.record(READ_RANGE, read.and_then(|read| compare(&path, &read, &CONTENT[6..11])));
            }
            // In GCS, replacing an object needs the right to delete.
            if traits.uses_multipart && !left.iter().any(|object| object.0 == in_parts) {
                let part = std::future::ready(Ok(Bytes::from_static(CONTENT)));
                let upload =
                    async { multipart::upload(self, vec![part], &self.locate(&in_parts).await?).await };
                traits.record(MULTIPART, upload.await);
            }
            let listed = self.objects(&folder).await.unwrap_or_default();
            traits.written_ms = listed.into_iter().find(|object| object.0 == path).map(|object| object.2);
            traits.record(
                DELETE,
                change(|| async { self.delete(&path).await.and(self.delete(&in_parts).await) }).await,
            );
        }
        if let Some(root) = self.local_root() {
            // Only empty directories go.
            let _ = blocking(|| {
                std::fs::remove_dir(root.join(&folder)).and(std::fs::remove_dir(root.join(KOIOS_FOLDER)))
            });
        }
        if !traits.missing.is_empty() {
            self.objects(&folder).await.map_err(unlisted)?;
        }
        Ok(traits)
    }

    /// A deletion that the store has denied since the last call. Rights may differ between prefixes and objects.
    pub fn take_denied_delete(&self) -> Option<MissingOperation> {
        self.state.denied_delete.lock().take().map(|error| MissingOperation { operation: DELETE, error })
    }
}
