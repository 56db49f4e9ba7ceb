//! Sends samples by remote write: the queues of `remote_write:`.
//!
//! Every node keeps a log of the samples that arrived in the last minute (`node`). One node sends a queue (`queue`): it
//! reads the logs of all nodes, removes copies, and makes requests (`request`). What has left a log before it was sent is
//! read from the storage. All nodes keep the `Progress` of a queue, so any of them can go on. `messages` is what the nodes
//! exchange.
//!
//! Knows neither gossip nor queries: the caller implements `Cluster`. Starts no tasks.
//!
//! Invariant: a sample that a head has stored is in a log after its cursor, or its time is in a range that will be read
//! from the storage, or a receiver has answered a request with it, or it is reported as dropped (`drops`).

mod drops;
mod identity;
pub mod messages;
pub mod node;
mod progress;
pub mod queue;
mod records;
pub mod request;
mod status;
mod time_ranges;

pub use identity::QueueIdentity;
pub use node::{ArrivalLog, Head};
pub use progress::{Process, Progress};
pub use queue::{Cluster, Queue, Session};
pub use records::TargetMetadata;
pub use status::{QueueStatus, Trouble};
pub use time_ranges::{TimeRange, TimeRanges};
