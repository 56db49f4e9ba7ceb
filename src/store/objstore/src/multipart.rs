//! Uploads in parts that leave nothing behind when they fail or are cancelled.
//!
//! A store keeps and bills the parts of an upload until it is completed or aborted, and no listing of objects shows
//! them. Bound: `BYTES_IN_FLIGHT` are in memory; parts above `PART_BYTES` are mapped.

use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use koios_block::FileRegion;
use object_store::path::Path;
use object_store::{MultipartUpload, ObjectStoreExt};
use tokio::task::JoinSet;

use crate::bucket::Bucket;
use crate::config::Provider;
use crate::error::ObjstoreError;

/// Default size of all parts but the last, in bytes.
const PART_BYTES: u64 = 8 << 20;
/// Stores refuse smaller parts.
const PART_BYTES_MIN: u64 = 5 << 20;
const BYTES_IN_FLIGHT: u64 = 32 << 20;

impl Bucket {
    /// Larger objects are uploaded in parts of this size.
    pub(crate) fn part_bytes(&self) -> u64 {
        let configured = match self.state.config.as_ref().map(|config| &config.provider) {
            Some(Provider::S3(c)) => c.part_bytes,
            Some(Provider::Gcs(c)) => c.part_bytes,
            _ => 0,
        };
        if configured == 0 { PART_BYTES } else { configured.max(PART_BYTES_MIN) }
    }
}

/// A range of the file for `object`. The file must not change any more.
pub(crate) async fn read_part(
    file: Arc<File>,
    range: Range<u64>,
    object: &str,
) -> Result<Bytes, ObjstoreError> {
    let read = tokio::task::spawn_blocking(move || {
        let (offset, bytes) = (range.start, range.end - range.start);
        if bytes <= PART_BYTES {
            let mut part = vec![0; bytes as usize];
            file.read_exact_at(&mut part, offset).map(|()| part.into())
        } else if file.metadata()?.len() < range.end {
            Err(std::io::ErrorKind::UnexpectedEof.into())
        } else {
            FileRegion { file: &file, offset, bytes }.map().map_err(std::io::Error::other)
        }
    });
    read.await.unwrap_or_else(|e| Err(e.into())).map_err(|e| ObjstoreError::local("read", object.as_ref(), e))
}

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
    let aborted = upload.abort().await;
    koios_telemetry::log_state!(
        aborted.err(),
        "could not abort a failed upload. Its parts may stay in the bucket"
    );
}

/// Uploads `parts` as the object `path`.
///
/// # Errors
/// Those of a part or the store. The upload is then aborted.
pub(crate) async fn upload(
    bucket: &Bucket,
    parts: Vec<impl Future<Output = Result<Bytes, ObjstoreError>>>,
    path: &Path,
) -> Result<(), ObjstoreError> {
    let upload =
        bucket.store()?.put_multipart(path).await.map_err(|e| ObjstoreError::store("upload", path, e))?;
    let mut guard = AbortOnDrop(None);
    let at_once = (BYTES_IN_FLIGHT / bucket.part_bytes()) as usize;
    let sent = send_parts(guard.0.insert(upload), parts, at_once, path).await;
    if let Some(upload) = guard.0.take().filter(|_| sent.is_err()) {
        abort(upload).await;
    }
    sent
}

async fn send_parts(
    upload: &mut impl MultipartUpload,
    parts: Vec<impl Future<Output = Result<Bytes, ObjstoreError>>>,
    at_once: usize,
    path: &Path,
) -> Result<(), ObjstoreError> {
    let failed = |e| ObjstoreError::store("upload", path, e);
    let mut sending = JoinSet::new();
    for (left, part) in (0..parts.len()).rev().zip(parts) {
        sending.spawn(upload.put_part(part.await?.into()));
        while (left == 0 || sending.len() >= at_once)
            && let Some(done) = sending.join_next().await
        {
            done.map_err(|e| failed(e.into()))?.map_err(failed)?;
        }
    }
    koios_model::failpoint::crash_point("bucket upload end");
    upload.complete().await.map(drop).map_err(failed)
}
