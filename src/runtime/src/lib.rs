//! What all asynchronous parts of a node share: supervised tasks, and pauses between attempts.

mod backoff;
mod tasks;

pub use backoff::Backoff;
pub use tasks::{Instance, TaskHandle, TaskStatus, Tasks};
