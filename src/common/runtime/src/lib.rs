//! What all asynchronous parts of a node share: supervised tasks, pauses between attempts, common times for loops,
//! calls to the disk, and the memory and the open files of the process.

pub mod allocator;
mod ask_error;
mod backoff;
pub mod disk;
pub mod free_memory;
pub mod open_files;
mod tasks;
mod ticks;

pub use ask_error::AskError;
pub use backoff::Backoff;
pub use tasks::{Instance, TaskHandle, TaskStatus, Tasks};
pub use ticks::{Ticker, next_tick, until_tick};
