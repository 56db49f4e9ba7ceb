//! Functions that actix 0.13 lacks, one file each. Code outside this folder must not use the actix calls that
//! they replace.
//!
//! `mailbox` limits the messages that wait for an actor, `supervisor` restarts an actor after a panic,
//! `shutdown` stops a node in order, `node_runtime` starts and lists the actors of a node, `arbiters` assigns actors
//! to threads, `timer` computes wake-ups from an absolute schedule, `ask_error` converts mailbox failures
//! into errors of this project, `compute_pool` runs CPU work in the order that `run_queue` decides.

pub mod arbiters;
pub mod ask_error;
pub mod compute_pool;
pub mod mailbox;
pub mod node_runtime;
pub mod run_queue;
pub mod shutdown;
pub mod supervisor;
pub mod timer;

pub use arbiters::Arbiters;
pub use ask_error::AskError;
pub use compute_pool::ComputePool;
pub use mailbox::{BoundedMessage, Mailbox};
pub use node_runtime::NodeRuntime;
pub use run_queue::Work;
pub use shutdown::ShutdownSequence;
pub use supervisor::{ExitGuard, Supervisor};
