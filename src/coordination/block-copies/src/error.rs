//! Why a block or a time range got no copy.

use std::error::Error;
use std::path::Path;

use koios_model::BlockId;
use koios_node_storage::StorageError;
use koios_runtime::AskError;
use koios_scheduler::compute_pool::ComputeError;

/// An error on either side of a copy.
#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    /// A node does not do what is requested, or what it received is wrong.
    #[error("{0}")]
    Refused(String),
    /// The call to the other node failed.
    #[error(transparent)]
    Peer(#[from] koios_peer_calls::CallError),
    /// A step of the copy failed.
    #[error("{step}: {source}")]
    Step {
        /// What was done, and to which file or block.
        step: String,
        /// The cause.
        source: Box<dyn Error + Send + Sync>,
    },
    /// A block cannot be read or written.
    #[error(transparent)]
    Block(#[from] koios_block::BlockError),
    /// The object store failed.
    #[error(transparent)]
    Bucket(#[from] koios_objstore::ObjstoreError),
    /// A time range cannot be saved.
    #[error(transparent)]
    State(#[from] koios_cluster::ClusterError),
    /// The compute pool did not finish the work.
    #[error(transparent)]
    Compute(#[from] ComputeError),
    /// An actor did not respond.
    #[error(transparent)]
    Actor(#[from] AskError),
    /// The head, the catalogue or the compactor failed.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// No node accepted some blocks of a node that leaves.
    #[error(
        "no other node has {}: {first}. Restart this node with its data directory if query results are incomplete",
        koios_model::format::counted(.blocks, "block")
    )]
    NotPlaced {
        /// Number of such blocks.
        blocks: usize,
        /// The reason for the first one.
        first: String,
    },
    /// A node that leaves has copied for this many seconds.
    #[error(
        "not all blocks were copied within {0} s. No data is lost if this node is started again with its data \
         directory. Before a permanent stop, run `koios cluster safe-to-stop`"
    )]
    TimedOut(u64),
}

impl CopyError {
    /// A refusal with this reason.
    pub fn refused(why: impl Into<String>) -> Self {
        Self::Refused(why.into())
    }

    /// Keeps an error of the head or the bucket.
    pub fn storage(cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Storage(StorageError::other(cause))
    }

    pub(crate) fn step(step: String, cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::Step { step, source: cause.into() }
    }

    pub(crate) fn directory(dir: &Path, cause: std::io::Error) -> Self {
        Self::step(dir.display().to_string(), cause)
    }

    pub(crate) fn not_opened(id: BlockId, cause: impl Into<Box<dyn Error + Send + Sync>>) -> Self {
        Self::step(format!("block {id} cannot be opened"), cause)
    }
}
