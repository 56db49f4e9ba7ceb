//! Uploads the finished files of an output block while the rest of it is written.
//!
//! The merge runs on its own thread and hands over finished files. One task uploads them in order, so that a
//! checkpoint never arrives before the files that it refers to. This module owns that order and the
//! checkpoints (`resume_merge`). Bound: one file waits while another is uploaded; the merge waits for a free
//! place.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Error;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use koios_block::SegmentSink;
use koios_compact::resumable_merge::{MergeCheckpointSink, MergePosition};
use koios_model::{BlockId, cooperative, failpoint};
use koios_objstore::{Bucket, block_transfer};
use tokio::sync::mpsc::{Receiver, Sender, channel};

use super::resume_merge::{MergeCheckpoint, checkpoint_key, index_part_key};
use crate::store::StorageError;

/// An object to upload.
#[derive(Debug)]
enum UploadItem {
    /// A range of a file.
    File(String, File, Range<u64>),
    /// A checkpoint of the merge.
    Checkpoint(String, Vec<u8>),
}

/// The sending end, used by the merge.
#[derive(Debug)]
pub struct UploadSink {
    queue: Sender<UploadItem>,
    /// Number of checkpoints so far.
    pauses: Arc<AtomicU32>,
    /// Series deletions recorded before the source blocks were opened.
    deletions: BTreeSet<String>,
}

/// The receiving end, which uploads to the bucket.
pub struct UploadTask {
    bucket: Bucket,
    queue: Receiver<UploadItem>,
}

/// Creates both ends. `pauses` is the number of checkpoints that a resumed merge already has.
pub fn upload_channel(
    bucket: Bucket,
    pauses: Arc<AtomicU32>,
    deletions: BTreeSet<String>,
) -> (UploadSink, UploadTask) {
    let (sender, queue) = channel(1);
    (UploadSink { queue: sender, pauses, deletions }, UploadTask { bucket, queue })
}

impl UploadSink {
    fn send(&self, item: UploadItem) -> std::io::Result<()> {
        // The receiving end reports the reason.
        cooperative::blocking(|| self.queue.blocking_send(item)).map_err(|_| Error::other("the upload ended"))
    }
}

impl SegmentSink for UploadSink {
    fn accept(&self, id: BlockId, name: &str, file: File) -> std::io::Result<()> {
        let bytes = file.metadata()?.len();
        self.send(UploadItem::File(format!("{id}/{name}"), file, 0..bytes))
    }
}

impl MergeCheckpointSink for UploadSink {
    fn save(&self, id: BlockId, at: MergePosition, index: File, range: Range<u64>) -> std::io::Result<()> {
        let pauses = self.pauses.fetch_add(1, Ordering::Relaxed);
        self.send(UploadItem::File(index_part_key(id, pauses), index, range))?;
        let kept = MergeCheckpoint { at, entries: pauses + 1, deletions: self.deletions.clone() };
        self.send(UploadItem::Checkpoint(checkpoint_key(id), serde_json::to_vec(&kept)?))
    }
}

impl UploadTask {
    /// Uploads until the merge has ended. Returns the number of bytes.
    ///
    /// # Errors
    /// The error of the object store. The merge then fails too, because it cannot hand over its files.
    pub async fn run(mut self) -> Result<u64, StorageError> {
        let mut bytes = 0;
        while let Some(item) = self.queue.recv().await {
            match item {
                UploadItem::File(path, file, range) => {
                    let sent = block_transfer::upload_range(&self.bucket, file, range, &path).await;
                    bytes += sent?;
                }
                UploadItem::Checkpoint(path, json) => {
                    self.bucket.put(&path, json).await?;
                    failpoint::crash_point("compaction paused");
                }
            }
        }
        Ok(bytes)
    }
}
