//! A connection together with what its handshake has shown.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use crate::peer_connector::ByteStream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

/// First byte of a TLS connection (RFC 8446, 5.1).
pub const TLS_HANDSHAKE: u8 = 22;

/// What is known of a connection.
pub trait StreamTag: Unpin {
    /// Whether the connection must not be used any more.
    fn is_closed(&self) -> bool {
        false
    }

    /// Called after each read and write, with its number of bytes.
    fn count(&self, _received: usize, _sent: usize) {}
}

impl<P: std::ops::Deref<Target: StreamTag> + Unpin> StreamTag for P {
    fn is_closed(&self) -> bool {
        (**self).is_closed()
    }

    fn count(&self, received: usize, sent: usize) {
        (**self).count(received, sent);
    }
}

/// A stream that fails once its tag says that the connection is closed.
pub struct TaggedStream<T, S = Box<dyn ByteStream>> {
    /// The connection.
    pub stream: S,
    /// What requests know of the connection.
    pub tag: T,
}

impl<T: StreamTag, S: Unpin> TaggedStream<T, S> {
    fn open(&mut self) -> io::Result<Pin<&mut S>> {
        if self.tag.is_closed() {
            Err(io::Error::other("the certificates or the zone policy no longer allow this connection"))
        } else {
            Ok(Pin::new(&mut self.stream))
        }
    }
}

impl<T: StreamTag + Clone + Send + Sync + 'static> Connected for TaggedStream<T> {
    type ConnectInfo = T;

    fn connect_info(&self) -> T {
        self.tag.clone()
    }
}

impl<T: StreamTag, S: AsyncRead + Unpin> AsyncRead for TaggedStream<T, S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        self.open()?.poll_read(cx, buf).map_ok(|()| self.tag.count(buf.filled().len() - before, 0))
    }
}

impl<T: StreamTag, S: AsyncWrite + Unpin> AsyncWrite for TaggedStream<T, S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.open()?.poll_write(cx, buf).map(|sent| sent.inspect(|n| self.tag.count(0, *n)))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.open()?.poll_write_vectored(cx, bufs).map(|sent| sent.inspect(|n| self.tag.count(0, *n)))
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
