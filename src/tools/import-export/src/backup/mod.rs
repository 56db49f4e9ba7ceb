//! `koios backup` and `koios restore`. `docs/internals/formats/backup.md` has the layout and the requests.
//!
//! `destination` is the place of the backups, `download` takes one, and `contents` chooses the blocks that `restore`
//! sends to a cluster or `prometheus` writes to a directory. Bound: one block at a time is on the local disk, or for
//! Prometheus the blocks that overlap.

mod contents;
mod destination;
mod download;
mod prometheus;
mod restore;

pub use destination::Manifest;
pub use download::{Backup, BackupSummary};
pub use restore::{Restore, RestoreSummary, RestoreTo};

use crate::{Fault, Result, TransferError};

/// The backups at a place, oldest first.
///
/// # Errors
/// When it cannot be read.
pub async fn list(place: &koios_objstore::BucketConfig) -> Result<Vec<Manifest>> {
    let destination = destination::Destination::open_existing(place).await?;
    let mut all = Vec::new();
    for time_ms in destination.times().await? {
        all.push(destination.manifest(time_ms).await?);
    }
    Ok(all)
}

fn needs_this_version(error: TransferError) -> TransferError {
    match error.fault() {
        Fault::NoRoute => error.advise("Give --url the HTTP address of a node of this version of Koios"),
        _ => error,
    }
}
