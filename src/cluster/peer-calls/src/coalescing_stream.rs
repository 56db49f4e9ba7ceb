//! Joins the small writes of an HTTP/2 connection.
//!
//! The headers, the message and the end of a gRPC call come from other tasks than that of the connection, which would send
//! each by itself. Every segment costs a system call and wakes the peer, and that is most of the cost of a small call. So a
//! flush first lets the other ready tasks of its thread run. It waits for no timer. A message on an open stream is sent at once.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Most bytes that are held back. A full frame of HTTP/2 is longer, so large messages are not copied.
const HELD_BYTES_MAX: usize = 16 << 10;
/// How often other tasks may run before the same bytes are sent.
const YIELDS_MAX: u8 = 3;
/// The position of the type in a frame, and the type of DATA (RFC 9113, 4.1 and 6.1).
const FRAME_TYPE_AT: usize = 3;
const DATA_FRAME: u8 = 0;

/// A stream that sends what was written only when it is flushed.
pub struct CoalescingStream<S> {
    stream: S,
    held: Vec<u8>,
    /// Length of `held` at the last yield.
    held_before: usize,
    yields: u8,
}

impl<S: AsyncWrite + Unpin> CoalescingStream<S> {
    /// Holds nothing back yet.
    pub fn new(stream: S) -> Self {
        Self { stream, held: Vec::new(), held_before: 0, yields: 0 }
    }

    fn poll_send_held(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.yields = YIELDS_MAX;
        while !self.held.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(cx, &self.held))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => drop(self.held.drain(..sent)),
            }
        }
        // Most connections are idle, and should have no buffer then.
        (self.held, self.held_before, self.yields) = (Vec::new(), 0, 0);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for CoalescingStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CoalescingStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let len: usize = bufs.iter().map(|buf| buf.len()).sum();
        if self.held.len() + len > HELD_BYTES_MAX {
            ready!(self.poll_send_held(cx))?;
        }
        if len > HELD_BYTES_MAX {
            return Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        }
        self.held.reserve(len);
        bufs.iter().for_each(|buf| self.held.extend_from_slice(buf));
        Poll::Ready(Ok(len))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let is_message = self.held.get(FRAME_TYPE_AT) == Some(&DATA_FRAME);
        if !is_message && self.held.len() > self.held_before && self.yields < YIELDS_MAX {
            (self.held_before, self.yields) = (self.held.len(), self.yields + 1);
            // Its first poll has this task woken after the others.
            ready!(pin!(tokio::task::yield_now()).poll(cx));
        }
        ready!(self.poll_send_held(cx))?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send_held(cx))?;
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::*;

    #[tokio::test]
    async fn a_flush_waits_while_more_is_written_but_not_for_long() {
        let (near, mut far) = duplex(100);
        let (mut stream, mut received) = (CoalescingStream::new(near), [0; 100]);
        for pieces in [1, 2, YIELDS_MAX + 1] {
            for piece in 0..pieces {
                assert!(far.read(&mut received).now_or_never().is_none());
                stream.write_all(b"x").await.unwrap();
                assert_eq!(stream.flush().now_or_never().is_some(), piece == YIELDS_MAX);
            }
            stream.flush().now_or_never().unwrap().unwrap();
            assert_eq!(far.read(&mut received).await.unwrap(), usize::from(pieces));
        }
    }

    #[tokio::test]
    async fn a_message_without_headers_does_not_wait() {
        let (near, _far) = duplex(100);
        let mut stream = CoalescingStream::new(near);
        stream.write_all(&[0, 0, 0, DATA_FRAME, 0, 0, 0, 0, 1]).await.unwrap();
        assert!(stream.flush().now_or_never().is_some());
    }

    #[tokio::test]
    async fn writes_of_all_sizes_arrive_in_order_over_a_slow_connection() {
        let (near, mut far) = duplex(1000);
        let sizes = [1, 900, 900, HELD_BYTES_MAX, 3, HELD_BYTES_MAX + 1, 9000, 9000, 100_000, 7];
        let pieces = Vec::from_iter((0u8..).zip(sizes.repeat(3)).map(|(byte, len)| vec![byte; len]));
        let write = async {
            let mut stream = CoalescingStream::new(near);
            for (at, piece) in pieces.iter().enumerate() {
                stream.write_all(piece).await.unwrap();
                if at % 4 == 2 {
                    stream.flush().now_or_never();
                }
            }
            stream.shutdown().await.unwrap();
        };
        let mut received = Vec::new();
        tokio::join!(write, far.read_to_end(&mut received)).1.unwrap();
        assert!(received == pieces.concat());
    }
}
