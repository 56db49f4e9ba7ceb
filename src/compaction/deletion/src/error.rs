//! Why an admin action or a deletion of series failed.

use koios_model::{BlockId, ErrorCode, HasErrorCode};
use koios_node_storage::StorageError;
use koios_placement::deletion_log::{BYTES_MAX, DELETIONS_MAX};
use koios_runtime::AskError;

type Cause = Box<dyn std::error::Error + Send + Sync>;

/// Why a node does not begin a deletion.
#[derive(Debug, thiserror::Error)]
pub enum DeletionRefusal {
    /// The node has not applied the deletions that it missed.
    #[error("it is still starting. Try again later")]
    Starting,
    /// The time range has blocks in a former bucket.
    #[error(
        "blocks are still being copied from its former bucket. Delete the series when /cluster no longer says so"
    )]
    FormerBucket,
    /// The bucket cannot be read or written.
    #[error("its bucket cannot be used ({0}). Try again when it is back")]
    Bucket(#[source] Cause),
    /// The time range has a damaged block.
    #[error("block {0} is corrupted. Restore or delete it, or choose a time range without it")]
    DamagedBlock(BlockId),
    /// The disk is full.
    #[error("its disk is full, so it cannot record a deletion. Free some space, or lower the retention")]
    DiskFull,
    /// Writes to the disk do not end.
    #[error("its disk hangs, so it cannot record a deletion. Repair the disk, or stop the node")]
    DiskHangs,
    /// The list of deletions cannot be written.
    #[error("{0}")]
    NotSaved(#[from] koios_cluster::ClusterError),
    /// The list of deletions is full.
    #[error(
        "it remembers at most {DELETIONS_MAX} deletions or {} MiB of selectors that a node has not applied yet. \
         Start the nodes that are away, or remove them with `koios cluster forget`",
        BYTES_MAX >> 20
    )]
    NoRoom,
    /// The tenant's share of the list is full.
    #[error(
        "the deletions of this tenant that a node has not applied yet would leave too little room for other tenants. Send \
         shorter selectors, or try again when all nodes are back"
    )]
    NoShare,
}

/// An error message for the operator.
#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    /// A node refused a deletion before any node recorded it.
    #[error("nothing was deleted, because node {node} refuses: {source}")]
    Refused {
        /// Name of that node.
        node: String,
        /// Its reason.
        source: Cause,
    },
    /// This node cannot apply a deletion that has begun.
    #[error(transparent)]
    NotApplied(#[from] DeletionRefusal),
    /// A deletion has begun, and failed on these nodes.
    #[error(
        "the deletion has begun, but is not finished on {}. The nodes go on trying, and /cluster shows it until they \
         are done. The request need not be repeated",
        .0.join(", ")
    )]
    Begun(Vec<String>),
    /// An earlier deletion keeps the action from running.
    #[error("a deletion of series is not finished: {0}")]
    UnfinishedDeletion(#[source] Box<AdminError>),
    /// A deletion has to be repeated for blocks that are on their way.
    #[error("blocks are still being copied from its former bucket")]
    BlocksAreMoving,
    /// An undo would bring back what the retention ends.
    #[error("the retention would remove it again. Put the earlier retention back")]
    StillExpired,
    /// A file of a snapshot cannot be written.
    #[error("{what}: {source}")]
    File {
        /// The file, or what was done to it.
        what: String,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// A recorded selector is invalid.
    #[error(transparent)]
    Selector(#[from] koios_promql::ParseError),
    /// The list of deletions cannot be written.
    #[error(transparent)]
    State(#[from] koios_cluster::ClusterError),
    /// The compactor did not respond.
    #[error(transparent)]
    Actor(#[from] AskError),
    /// The task of a deletion had a panic.
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
    /// The head, the bucket or the compactor failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

impl AdminError {
    /// Keeps an error of the head or the bucket.
    pub fn storage(cause: impl Into<Cause>) -> Self {
        Self::Storage(StorageError::other(cause))
    }
}

impl HasErrorCode for AdminError {
    fn code(&self) -> ErrorCode {
        match self {
            Self::Refused { .. } => ErrorCode::Unavailable,
            _ => ErrorCode::Internal,
        }
    }
}
