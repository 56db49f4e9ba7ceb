//! Ends the requests of clients that have stopped sending or reading. They hold memory, a connection and maybe a turn.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use actix_web::dev::Payload;
use actix_web::error::PayloadError;
use futures::StreamExt;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Limits each wait for a client. A slow client may take any time as long as it makes progress.
pub(super) struct IdleTimer {
    timeout: Duration,
    wait: Option<Pin<Box<Sleep>>>,
    on_timeout: Box<dyn Fn() + Send + Sync>,
}

impl IdleTimer {
    pub fn new(timeout: Duration, on_timeout: impl Fn() + Send + Sync + 'static) -> Self {
        Self { timeout, wait: None, on_timeout: Box::new(on_timeout) }
    }

    fn limit<T>(&mut self, polled: Poll<io::Result<T>>, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.wait = None;
            return polled;
        }
        ready!(self.wait.get_or_insert_with(|| Box::pin(sleep(self.timeout))).as_mut().poll(cx));
        (self.on_timeout)();
        let why = format!("the client was idle for {:?}", self.timeout);
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)))
    }

    /// A request body that fails when its next piece does not come.
    pub fn body(mut self, mut body: Payload) -> Payload {
        let pieces = futures::stream::poll_fn(move |cx| {
            let piece = ready!(self.limit(body.poll_next_unpin(cx).map(Ok), cx));
            Poll::Ready(piece.unwrap_or_else(|idle| Some(Err(PayloadError::Io(idle)))))
        });
        Payload::Stream { payload: Box::pin(pieces) }
    }
}

/// A stream whose writes fail when the client does not read. Reads have no limit, because they also wait during a query.
pub(super) struct TimedWrites<S> {
    pub stream: S,
    pub timer: IdleTimer,
}

impl<S: AsyncRead + Unpin> AsyncRead for TimedWrites<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for TimedWrites<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let Self { stream, timer } = self.get_mut();
        timer.limit(Pin::new(stream).poll_write(cx, buf), cx)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, timer } = self.get_mut();
        timer.limit(Pin::new(stream).poll_flush(cx), cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { stream, timer } = self.get_mut();
        timer.limit(Pin::new(stream).poll_shutdown(cx), cx)
    }
}

#[cfg(test)]
mod tests {
    use actix_web::web::Bytes;
    use futures::stream;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(10);

    #[tokio::test]
    async fn a_body_fails_when_its_next_piece_does_not_come() {
        let pieces = stream::iter([Ok(Bytes::from("a"))]).chain(stream::pending());
        let mut body = IdleTimer::new(TIMEOUT, || ()).body(Payload::Stream { payload: Box::pin(pieces) });
        assert_eq!(body.next().await.unwrap().unwrap(), "a");
        assert_eq!(body.next().await.unwrap().unwrap_err().to_string(), "the client was idle for 10ms");
    }

    #[tokio::test]
    async fn each_wait_for_a_reader_has_its_own_timeout() {
        let (stream, mut client) = tokio::io::duplex(1);
        let mut server = TimedWrites { stream, timer: IdleTimer::new(TIMEOUT, || ()) };
        assert_eq!(server.write_all(b"ab").await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        client.read_u8().await.unwrap();
        server.write_all(b"b").await.unwrap();
        assert!(server.timer.wait.is_none());
    }
}
