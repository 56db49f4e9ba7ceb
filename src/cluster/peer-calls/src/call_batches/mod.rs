//! Small typed calls that share one gRPC stream to each peer, in batches.
//!
//! A call on an open stream needs no headers, no check of the caller and no task of its own. The stream carries only
//! successes. A call that is refused or too large, or whose peer lacks the method, gets no response here, and its caller
//! sends it in the usual way. So no large response holds up the others, and errors have one way to travel.

mod client;
mod server;

pub use client::CallStreams;
pub(crate) use server::serve;

/// Calls that may be in progress on one stream.
const CALLS_MAX: usize = 512;
/// Largest request, bytes. `CALLS_MAX` of them fit into one message.
const REQUEST_BYTES_MAX: usize = 16 << 10;
