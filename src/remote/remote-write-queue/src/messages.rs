//! What the sender of a queue asks a node, and the reply. The data after a reply has the formats of `records`.

use serde::{Deserialize, Serialize};

use crate::{Progress, QueueIdentity, TimeRange, TimeRanges};

/// A request to the log of one node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LogRequest {
    /// `QueueIdentity::position`. Not read; the previous release cannot do without the field.
    #[serde(skip_deserializing)]
    pub(crate) queue: u64,
    /// `Queue::identities`.
    pub(crate) identities: Vec<QueueIdentity>,
    /// Whether scraped metadata is wanted for each target instead of by name.
    #[serde(default)]
    pub(crate) by_target: bool,
    /// The node keeps it, unless it has a newer one.
    pub(crate) progress: Option<Progress>,
    pub(crate) wanted: LogContent,
}

/// The data that a reply is to have.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum LogContent {
    Nothing,
    /// The batches from the cursor on: no more once the data has this many bytes.
    Unsent {
        bytes: usize,
    },
    /// As `Unsent`, from the batch `from` up to the cursor.
    Sent {
        from: u64,
        bytes: usize,
    },
    /// Slot and labels of series that batches refer to.
    Labels {
        references: Vec<u64>,
    },
    /// The exemplars that the head has of these times, as one batch.
    Exemplars(TimeRange),
    /// The metadata of all metric families.
    Metadata,
}

/// The reply of a node.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LogReply {
    pub(crate) generation: u64,
    /// Whether the node would send the queue.
    pub(crate) has_queue: bool,
    /// The progress that the node has, if it is newer than that of the request.
    pub(crate) newer: Option<Progress>,
    /// Number of the first batch in the data.
    pub(crate) first: u64,
    /// Number after the last batch that is wanted. The data may end earlier.
    pub(crate) end: u64,
    /// Times of the samples in the batches from `first` to `end`.
    pub(crate) times: TimeRanges,
    /// Times of samples that may not be sent and are no longer in the log.
    pub(crate) lost: TimeRanges,
    /// The retention of the node has deleted blocks that reach up to this time.
    pub(crate) expired_until_ms: Option<i64>,
    /// Where the metadata of targets begins in the data.
    pub(crate) targets_at: Option<usize>,
}
