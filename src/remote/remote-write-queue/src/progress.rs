//! How far a queue has come. Its sender writes the progress, and every node keeps the newest one that it has seen.
//!
//! Invariant: each progress is true by itself, so an outdated one only makes the next sender repeat more.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{TimeRange, TimeRanges};

/// One run of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Process {
    /// Name of the node.
    pub node: String,
    /// Grows with each start of the node.
    pub generation: u64,
}

/// A place in the log of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The process whose log it is.
    pub generation: u64,
    /// Number of the next batch.
    pub batch: u64,
}

/// The part of the backlog that is being sent, one shard of the series after the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Window {
    pub range: TimeRange,
    pub shards: u32,
    /// The shards before this one are sent.
    pub next: u32,
}

/// All samples before the cursors were sent, but for those in the time ranges.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Progress {
    /// Grows whenever a node begins to send.
    pub(crate) term: u64,
    /// Who sends in this term.
    pub sender: Process,
    /// Grows with each change within a term.
    pub(crate) step: u64,
    /// When the queue was first sent, milliseconds.
    pub(crate) since_ms: i64,
    /// When the logs were last read, milliseconds.
    pub(crate) read_ms: i64,
    /// Time of the newest sample that was sent, milliseconds.
    pub(crate) newest_sent_ms: i64,
    /// By the name of the node.
    pub(crate) cursors: BTreeMap<String, Cursor>,
    pub(crate) window: Option<Window>,
    /// Times that are still to be read from the storage, after `window`.
    pub(crate) backlog: TimeRanges,
    /// Times of unsent samples before the cursors that are not in the backlog yet.
    pub(crate) held: TimeRanges,
    /// Times that were sent while some of their data could not be read.
    pub(crate) incomplete: TimeRanges,
}

impl Progress {
    /// Of two nodes that begin the same term, the one with the greater name sends.
    pub(crate) fn is_newer_than(&self, other: &Self) -> bool {
        (self.term, &self.sender, self.step) > (other.term, &other.sender, other.step)
    }

    /// Number of the next batch in the log of a process. `None` if nothing of that log was read.
    pub(crate) fn next_batch(&self, of: &Process) -> Option<u64> {
        self.cursors.get(&of.node).filter(|cursor| cursor.generation == of.generation).map(|c| c.batch)
    }

    /// The times that are still to be read from the storage.
    pub(crate) fn stored_ranges(&self) -> impl Iterator<Item = TimeRange> + '_ {
        self.window.iter().map(|window| window.range).chain(self.backlog.iter())
    }

    /// The time before which the usual samples were sent, milliseconds.
    pub(crate) fn reached_ms(&self) -> i64 {
        self.stored_ranges().next().map_or(self.read_ms, |range| range.0)
    }
}
