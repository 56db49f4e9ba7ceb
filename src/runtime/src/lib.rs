//! What all asynchronous parts of a node share: supervised tasks, pauses between attempts, and the memory of the
//! process.

pub mod allocator;
mod backoff;
pub mod free_memory;
mod tasks;

pub use backoff::Backoff;
pub use tasks::{Instance, TaskHandle, TaskStatus, Tasks};
