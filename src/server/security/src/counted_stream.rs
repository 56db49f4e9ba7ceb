//! Counts the bytes on connections that peers open to this node.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::net::TcpStream;

use crate::open_connections::ConnectionGuard;
use crate::tagged_stream::{StreamTag, TaggedStream};

/// Reads and writes up to this size may be HTTP/2 pings, which do not count as use. Bytes.
const PING_MAX: usize = 64;

/// Bytes between this node and the peers that sent requests to it. Each connection is counted only on the
/// side that accepted it, so the sum over all nodes is the total traffic between them.
#[derive(Debug, Default)]
pub struct PeerBytes {
    /// Requests and pushed samples.
    pub received: AtomicU64,
    /// Responses.
    pub sent: AtomicU64,
}

/// A connection that counts its bytes.
pub type CountedStream = TaggedStream<ByteCounter, TcpStream>;

/// Counts the bytes of one connection, and records when it was last used.
pub struct ByteCounter {
    bytes: Arc<PeerBytes>,
    guard: ConnectionGuard,
}

/// Adds the bytes of `stream` to those of all connections.
pub fn counted(stream: TcpStream, guard: ConnectionGuard, bytes: Arc<PeerBytes>) -> CountedStream {
    TaggedStream { stream, tag: ByteCounter { bytes, guard } }
}

impl StreamTag for ByteCounter {
    fn count(&self, received: usize, sent: usize) {
        self.bytes.received.fetch_add(received as u64, Ordering::Relaxed);
        self.bytes.sent.fetch_add(sent as u64, Ordering::Relaxed);
        if received + sent > PING_MAX {
            self.guard.touch();
        }
    }
}
