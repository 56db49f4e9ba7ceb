//! Uploads in parts that leave nothing behind when they fail or are cancelled.
//!
//! A store keeps and bills the parts of an upload until it is completed or aborted, and no listing of objects shows
//! them. Bound: `PARTS_IN_FLIGHT` parts and the one that is being read are in memory.

use object_store::MultipartUpload;
use object_store::path::Path;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::task::JoinSet;

use crate::error::ObjstoreError;

/// Size of all parts but the last, in bytes.
pub(crate) const PART_BYTES: u64 = 8 << 20;
const PARTS_IN_FLIGHT: usize = 4;

/// Aborts the upload in the background if the task that sends it is cancelled.
struct AbortOnDrop(Option<Box<dyn MultipartUpload>>);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        if let (Some(upload), Ok(runtime)) = (self.0.take(), tokio::runtime::Handle::try_current()) {
            runtime.spawn(abort(upload));
        }
    }
}

async fn abort(mut upload: Box<dyn MultipartUpload>) {
    if let Err(e) = upload.abort().await {
        tracing::warn!(err = %e, "could not abort a failed upload. Its parts may stay in the bucket");
    }
}

/// Sends `size` bytes of `source` and completes the upload of `path`.
///
/// # Errors
/// Those of the source or the store. The upload is then aborted.
pub(crate) async fn upload(
    upload: Box<dyn MultipartUpload>,
    source: impl AsyncRead + Unpin,
    size: u64,
    path: &Path,
) -> Result<(), ObjstoreError> {
    let mut guard = AbortOnDrop(None);
    let sent = send_parts(guard.0.insert(upload), source, size, path).await;
    if let Some(upload) = guard.0.take().filter(|_| sent.is_err()) {
        abort(upload).await;
    }
    sent
}

async fn send_parts(
    upload: &mut impl MultipartUpload,
    mut source: impl AsyncRead + Unpin,
    mut left: u64,
    path: &Path,
) -> Result<(), ObjstoreError> {
    let failed = |e| ObjstoreError::store("upload", path, e);
    let mut parts = JoinSet::new();
    while left > 0 {
        let mut part = vec![0; left.min(PART_BYTES) as usize];
        let read = source.read_exact(&mut part).await;
        left -= read.map_err(|e| ObjstoreError::local("read", path.as_ref().as_ref(), e))? as u64;
        parts.spawn(upload.put_part(part.into()));
        while (left == 0 || parts.len() >= PARTS_IN_FLIGHT)
            && let Some(done) = parts.join_next().await
        {
            done.map_err(|e| failed(e.into()))?.map_err(failed)?;
        }
    }
    koios_model::failpoint::crash_point("bucket upload end");
    upload.complete().await.map(drop).map_err(failed)
}
