//! Counts the bytes on connections that peers open to this node.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

use crate::open_connections::ConnectionGuard;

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
pub struct CountedStream {
    /// The socket.
    pub stream: TcpStream,
    /// The counters of all connections.
    pub bytes: Arc<PeerBytes>,
    /// Says when the connection was last used.
    pub guard: ConnectionGuard,
}

/// Reads and writes up to this size may be HTTP/2 pings, which do not count as use. Bytes.
const PING_MAX: usize = 64;

impl AsyncRead for CountedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        let more = buf.filled().len() - before;
        self.bytes.received.fetch_add(more as u64, Ordering::Relaxed);
        if more > PING_MAX {
            self.guard.touch();
        }
        read
    }
}

impl CountedStream {
    fn wrote(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(n)) = &written {
            self.bytes.sent.fetch_add(*n as u64, Ordering::Relaxed);
            if *n > PING_MAX {
                self.guard.touch();
            }
        }
        written
    }
}

impl AsyncWrite for CountedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.wrote(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.wrote(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
