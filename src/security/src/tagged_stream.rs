//! A connection together with what its handshake has shown.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use koios_peer::peer_connector::ByteStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

/// First byte of a TLS connection (RFC 8446, 5.1).
pub const TLS_HANDSHAKE: u8 = 22;

/// What is known of a connection.
pub trait StreamTag: Clone + Unpin {
    /// Whether the connection must not be used any more.
    fn is_closed(&self) -> bool {
        false
    }
}

/// A stream that fails once its tag says that the connection is closed.
pub struct TaggedStream<T> {
    /// The connection after its handshake.
    pub stream: Box<dyn ByteStream>,
    /// What requests know of the connection.
    pub tag: T,
}

impl<T: StreamTag> TaggedStream<T> {
    fn open(&mut self) -> io::Result<Pin<&mut Box<dyn ByteStream>>> {
        if self.tag.is_closed() {
            Err(io::Error::other("the certificates or the zone policy no longer allow this connection"))
        } else {
            Ok(Pin::new(&mut self.stream))
        }
    }
}

impl<T: StreamTag + Send + Sync + 'static> Connected for TaggedStream<T> {
    type ConnectInfo = T;

    fn connect_info(&self) -> T {
        self.tag.clone()
    }
}

impl<T: StreamTag> AsyncRead for TaggedStream<T> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.get_mut().open()?.poll_read(cx, buf)
    }
}

impl<T: StreamTag> AsyncWrite for TaggedStream<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().open()?.poll_write(cx, buf)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().open()?.poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().open()?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().open()?.poll_shutdown(cx)
    }
}
