//! Why a storage directory cannot be opened or migrated.

use std::path::PathBuf;

use koios_cluster::ClusterError;
use koios_cluster::gossip::gossip_keys::FORMAT_VERSION;

/// See the module.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages explain the variants")]
pub enum MigrationError {
    #[error(
        "{} has format version {version}, and this Koios knows only those up to {FORMAT_VERSION}. Start the release that \
         has last used the directory, or a later one",
        storage.display()
    )]
    LaterVersion { storage: PathBuf, version: u32 },
    #[error("{} has no number. Check the disk. If no later release has used this directory, delete the file", .0.display())]
    DamagedVersion(PathBuf),
    #[error("cannot use {}: {source}. Check the disk, and that this user can read and write the file", path.display())]
    File { path: PathBuf, source: std::io::Error },
    #[error(transparent)]
    Write(#[from] ClusterError),
}
