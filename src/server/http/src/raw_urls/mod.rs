//! URLs that Prometheus takes and actix does not: with `"`, `<`, `>` or letters beyond ASCII, and of more than 64 KiB.
//! The same goes for a POST without a body as nginx passes it on.
//!
//! actix refuses them before any handler runs and has no option for that. So `RawUrlStream` changes the first line of
//! each request on its way from the socket (`rewriter`). A long query string is set aside and replaced by a number, by
//! which `restore_query` finds it again.

mod rewriter;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{Extensions, ServiceRequest, ServiceResponse};
use actix_web::http::StatusCode;
use actix_web::middleware::Next;
use actix_web::web::Bytes;
use actix_web::{Error, HttpMessage, HttpRequest, ResponseError};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::codec::response::ApiError;
use crate::tenants::RequestShares;
use crate::tenants::pace::ConnectionPace;
use rewriter::{LongQueries, PLACEHOLDER, Rewriter};

/// A connection of a client, at the pace of its tenant.
pub struct RawUrlStream<S> {
    /// The socket.
    pub socket: S,
    rewriter: Rewriter,
    /// Rewritten bytes that the server has not read yet.
    ready: Bytes,
    pace: ConnectionPace,
}

impl<S> RawUrlStream<S> {
    /// Wraps a new connection.
    pub fn new(socket: S) -> Self {
        Self { socket, rewriter: Rewriter::default(), ready: Bytes::new(), pace: ConnectionPace::default() }
    }

    /// Adds what the middlewares need to the data of the connection.
    pub fn add_to(&self, data: &mut Extensions, shares: &RequestShares) {
        self.pace.begin_request(Some(shares.work_without_tenant()));
        data.insert(self.rewriter.long_queries.clone());
        data.insert(self.pace.clone());
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for RawUrlStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let start = buf.filled().len();
        while self.ready.is_empty() {
            // The server's buffer bounds a read.
            ready!(self.pace.poll_permit(cx, buf.remaining()));
            ready!(Pin::new(&mut self.socket).poll_read(cx, buf))?;
            let read = &buf.filled()[start..];
            self.pace.count(read.len());
            if read.is_empty() || self.rewriter.skip_body(read.len()) {
                return Poll::Ready(Ok(()));
            }
            self.ready = self.rewriter.rewrite(read).into();
            buf.set_filled(start);
        }
        let count = self.ready.len().min(buf.remaining());
        buf.put_slice(&self.ready.split_to(count));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for RawUrlStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let permitted = ready!(self.pace.poll_permit(cx, buf.len()));
        let written = ready!(Pin::new(&mut self.socket).poll_write(cx, &buf[..permitted]))?;
        self.pace.count(written);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(cx)
    }
}

struct LongQuery(String);

/// The query string of a request, however long it is.
pub(crate) fn query_string(request: &HttpRequest) -> String {
    request.extensions().get::<LongQuery>().map_or(request.query_string(), |long| &long.0).to_owned()
}

/// Middleware around all routes: gives a request its long query string back, or says that it was too long.
///
/// # Errors
/// Those of the handler.
pub async fn restore_query(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    if let Some(number) = request.query_string().strip_prefix(PLACEHOLDER) {
        let Some(query) = request.conn_data::<LongQueries>().and_then(|all| all.take(number.parse().ok()?))
        else {
            let why = "the URL is too long: the limit is 1 MiB. Send the parameters as a form, with POST";
            let mut response = ApiError::bad_data(why.to_owned()).error_response();
            *response.status_mut() = StatusCode::URI_TOO_LONG;
            return Ok(request.into_response(response));
        };
        request.extensions_mut().insert(LongQuery(query));
    }
    Ok(next.call(request).await?.map_into_boxed_body())
}
