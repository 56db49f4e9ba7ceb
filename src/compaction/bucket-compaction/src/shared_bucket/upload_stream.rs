//! Uploads the full segments of an output block while the rest of it is written.
//!
//! The merge runs on its own thread and hands over finished files. Bound: one file waits while another is uploaded;
//! the merge waits until the queue has room.

use std::fs::File;
use std::io::Error;

use koios_block::SegmentSink;
use koios_model::{BlockId, cooperative, failpoint};
use koios_node_storage::StorageError;
use koios_objstore::{Bucket, block_transfer};
use tokio::sync::mpsc::{Sender, channel};

/// Takes the segments of a merge: path in the bucket, file and size.
#[derive(Debug)]
pub struct UploadSink(Sender<(String, File, u64)>);

impl SegmentSink for UploadSink {
    fn accept(&self, id: BlockId, name: &str, file: File) -> std::io::Result<()> {
        let bytes = file.metadata()?.len();
        let sent = cooperative::blocking(|| self.0.blocking_send((format!("{id}/{name}"), file, bytes)));
        // The upload reports the reason.
        sent.map_err(|_| Error::other("the upload ended"))
    }
}

/// A sink, and the upload of what it gets. That returns the number of bytes when the sink is dropped. If it fails,
/// the merge fails too, because it cannot hand over its files.
pub fn upload_channel(bucket: &Bucket) -> (UploadSink, impl Future<Output = Result<u64, StorageError>>) {
    let (sender, mut queue) = channel::<(String, File, u64)>(1);
    let upload = async move {
        let mut uploaded = 0;
        while let Some((path, file, bytes)) = queue.recv().await {
            uploaded += block_transfer::upload_range(bucket, file, 0..bytes, &path).await?;
            failpoint::crash_point("compaction segment uploaded");
        }
        Ok(uploaded)
    };
    (UploadSink(sender), upload)
}
