//! Functions that actix 0.13 lacks, one file each. Code outside this folder must not use the actix calls that
//! they replace.
//!
//! `mailbox` limits the messages that wait for an actor, `supervisor` restarts an actor after a panic,
//! `shutdown` stops a node in order, `node_runtime` starts and lists the actors of a node, `arbiters` assigns actors
//! to threads, `ask_error` converts mailbox failures into errors of this project.
//!
//! `run_interval` is not used either: after a stall it fires once for each missed tick. Actors set their next timer when
//! the last one is handled.

pub mod arbiters;
mod ask_error;
pub mod mailbox;
pub mod node_runtime;
pub mod shutdown;
pub mod supervisor;

pub use arbiters::Arbiters;
pub use mailbox::{BoundedMessage, Mailbox, respond_later};
pub use node_runtime::NodeRuntime;
pub use supervisor::{ExitGuard, Supervisor};
