//! Tests what may be done with a bucket, for `koios doctor`. It writes one small object below `FOLDER` and deletes it.

use koios_model::BlockId;

use crate::bucket::{Bucket, KOIOS_FOLDER};
use crate::error::ObjstoreError;

const FOLDER: &str = "doctor";

/// What the test has found out about a bucket that grants all rights.
#[derive(Clone, Copy, Debug)]
pub struct BucketTraits {
    /// Whether the store refuses to create an object twice.
    pub is_conditional: bool,
    /// When the object was written, milliseconds by the store's clock. `None` if the listing lacks it.
    pub written_ms: Option<i64>,
}

/// The first step that failed.
#[derive(Debug, thiserror::Error)]
#[error("cannot {right}: {error}")]
pub struct MissingRight {
    /// `list`, `write`, `read` or `delete`.
    pub right: &'static str,
    /// What the store said.
    pub error: ObjstoreError,
}

impl Bucket {
    /// Lists, writes, reads and deletes. `unique` names the object.
    ///
    /// # Errors
    /// The first step that failed. The object stays only if it cannot be deleted.
    pub async fn test_rights(&self, unique: BlockId) -> Result<BucketTraits, MissingRight> {
        let folder = format!("{KOIOS_FOLDER}/{FOLDER}");
        let (path, content) =
            (format!("{folder}/{unique}"), || b"A test of koios doctor. Delete it.\n".to_vec());
        let lacks = |right| move |error| MissingRight { right, error };
        self.objects(&folder).await.map_err(lacks("list"))?;
        self.put_if_absent(&path, content()).await.map_err(lacks("write"))?;
        let read = async {
            let is_refused =
                matches!(self.put_if_absent(&path, content()).await, Err(ObjstoreError::Exists(_)));
            self.get(&path).await.map_err(lacks("read"))?;
            let listed = self.objects(&folder).await.map_err(lacks("list"))?;
            Ok(BucketTraits {
                is_conditional: is_refused && !self.refuses_conditions(),
                written_ms: listed.into_iter().find(|object| object.0 == path).map(|object| object.2),
            })
        };
        let (traits, deleted) = (read.await, self.delete(&path).await.map_err(lacks("delete")));
        if let Some(root) = self.local_root() {
            // Only empty directories go.
            let _ = std::fs::remove_dir(root.join(&folder)).and(std::fs::remove_dir(root.join(KOIOS_FOLDER)));
        }
        traits.and_then(|traits| deleted.map(|()| traits))
    }

    fn refuses_conditions(&self) -> bool {
        self.state
            .opened()
            .is_ok_and(|open| open.refuses_conditions.load(std::sync::atomic::Ordering::Acquire))
    }
}
