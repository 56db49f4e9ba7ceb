//! `koios backup` and `koios restore`. `docs/internals/formats/backup.md` has the layout and the requests.
//!
//! `destination` is the place of the backups. `download` takes one from a `cluster`, `read_back` finds damage, and `prune`
//! removes old ones. `contents` chooses the blocks that `restore` sends to a cluster or `prometheus` writes to a directory.
//! Bound: one block at a time is on the local disk, or for Prometheus the blocks that overlap.

mod cluster;
mod contents;
mod destination;
mod download;
mod prometheus;
mod prune;
mod read_back;
mod restore;

pub use cluster::{Cluster, HttpCluster};
pub use contents::{Additions, Contents};
pub use destination::{BlockCheck, Manifest};
pub use download::{Backup, BackupSummary};
pub use restore::{Restore, RestoreSummary, RestoreTo};

use crate::{Fault, Result, TransferError};

/// The backups at a place, oldest first.
///
/// # Errors
/// When it cannot be read.
pub async fn list(place: &koios_objstore::BucketConfig) -> Result<Vec<Manifest>> {
    destination::Destination::open_existing(place).await?.manifests().await
}

fn needs_this_version(error: TransferError) -> TransferError {
    match error.fault() {
        Fault::NoRoute => error.advise("Give --url the HTTP address of a node of this version of Koios"),
        _ => error,
    }
}
