//! Moving history into and out of a cluster, and comparing two servers: `koios import`, `export`, `backup`, `restore` and
//! `compare`.
//!
//! Samples come from files (`lines`, `text`) or from a running server (`source`). `selection` chooses and
//! renames their series, and `sorter` brings them into order with bounded memory. `copy` reads a server one time window
//! after another. The series go to a node (`import`) or into text (`export`, `openmetrics`), and `checkpoint` remembers
//! how far they have come. `skipped` lists what they cannot take. `compare` shares only `lines` and `server` with these.
//! `backup` moves whole blocks.
//!
//! Has no flags and prints nothing. Invariants: memory does not grow with the size of the input. A checkpoint never names
//! a time before which a sample is missing.

pub mod backup;
mod checkpoint;
pub mod compare;
mod copy;
mod error;
pub mod export;
pub mod import;
mod lines;
pub mod openmetrics;
mod selection;
mod server;
mod skipped;
mod sorter;
pub mod source;
pub mod text;

pub use error::{Fault, Result, TransferError};
pub use selection::{GivenTime, Selection};
pub use server::ServerAddress;
pub use skipped::Skipped;

/// Shows the user how the work goes.
pub trait Reporter {
    /// Begins a step. `total` is its size if that is known, and an earlier run has already finished `done` of it.
    fn begin(&self, what: &str, total: Option<u64>, done: u64);
    /// Sets how much of the step is done, and a text about it.
    fn advance(&self, done: u64, message: String);
    /// Tells the user a sentence.
    fn note(&self, text: &str);
}

/// Text from outside as one line of at most `chars_max` characters that cannot control a terminal.
fn one_line(text: &str, chars_max: usize) -> String {
    let words = text.split(|c: char| c.is_control() || c.is_whitespace()).filter(|word| !word.is_empty());
    let mut chars = words.flat_map(|word| std::iter::once(' ').chain(word.chars())).skip(1);
    let line: String = chars.by_ref().take(chars_max).collect();
    if chars.next().is_some() { line + "..." } else { line }
}
