//! One connection of an HTTP client: plain or TLS, HTTP/1 or HTTP/2.

use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use actix_web::HttpMessage;
use actix_web::body::{BodySize, BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::middleware::Next;
use actix_web::web::{Bytes, Data};
use futures::future::LocalBoxFuture;
use koios_peer_calls::peer_connector::ByteStream;
use koios_tls::{Certificate, ServerTls};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::timeouts::{IdleTimer, TimedWrites};
use crate::NodeSecurity;
use crate::open_connections::{ConnectionGuard, OpenConnections, RequestGuard};
use crate::tagged_stream::{StreamTag, TLS_HANDSHAKE, TaggedStream};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Seconds until a new connection must have sent the headers of a request.
const FIRST_REQUEST_TIMEOUT_S: u32 = 5;
/// How long a client may be idle, between requests or within one. This is longer than in Grafana and other clients, so
/// that the client closes the connection. Otherwise it could send a request on a connection that the server is closing.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The answer to a request without TLS, in Go's words, which people search for.
pub(super) const USE_HTTPS: &str = "Client sent an HTTP request to an HTTPS server.\n";

/// What requests know of their connection.
pub struct ClientConnection {
    /// The address of the client.
    pub address: Option<SocketAddr>,
    pub(super) guard: Option<ConnectionGuard>,
    has_request: Cell<bool>,
    pub(super) is_tls: bool,
    /// That of the client, if it was verified.
    pub(super) certificate: Option<Certificate>,
}

impl StreamTag for ClientConnection {}

/// Unencrypted HTTP/1.
pub type ClientStream = TaggedStream<Rc<ClientConnection>>;

/// Serves the connections of one worker.
pub struct ConnectionServer {
    /// The settings in force.
    pub security: Arc<NodeSecurity>,
    /// The connections of all workers.
    pub connections: Arc<OpenConnections>,
    /// Lets actix serve a stream until it ends.
    pub http1: Box<dyn Fn(ClientStream) -> LocalBoxFuture<'static, ()>>,
    /// Ends when the server stops.
    pub stopping: Box<dyn Fn() -> LocalBoxFuture<'static, ()>>,
}

impl ConnectionServer {
    /// Serves a connection until it ends.
    pub async fn serve(self: Rc<Self>, socket: TcpStream) {
        // Without this, the last part of a long response waits 40 ms for the client's delayed acknowledgement.
        let _ = socket.set_nodelay(true);
        let (address, guard) = (socket.peer_addr().ok(), self.connections.add(&socket).ok());
        let connection = ClientConnection {
            address,
            guard,
            has_request: Cell::new(false),
            is_tls: false,
            certificate: None,
        };
        let Some(tls) = self.security.web.server_tls() else {
            return self.serve_http1(socket, Rc::new(connection)).await;
        };
        let stream = match tokio::time::timeout(HANDSHAKE_TIMEOUT, Box::pin(handshake(socket, &tls))).await {
            Ok(Ok(Some(stream))) => Box::new(stream),
            Ok(Err(why)) => return self.security.refusals.handshake("http", address, &why),
            _ => return,
        };
        let session = stream.get_ref().1;
        let certificate = crate::client_certificate(&tls, session);
        let tag = Rc::new(ClientConnection { is_tls: true, certificate, ..connection });
        match session.alpn_protocol() {
            Some(b"h2") => Box::pin(super::http2::serve(TaggedStream { stream, tag }, self)).await,
            _ => self.serve_http1(stream, tag).await,
        }
    }

    /// Without a first request in time, it closes the connection and sends no response, so that the client tries again.
    async fn serve_http1(&self, stream: impl ByteStream + 'static, tag: Rc<ClientConnection>) {
        let mut serving = self.start_http1(stream, tag.clone());
        // Second by second, so that a pause of this process counts as only one.
        for _ in 0..FIRST_REQUEST_TIMEOUT_S {
            if tokio::time::timeout(Duration::from_secs(1), &mut serving).await.is_ok() {
                return;
            }
            if tag.has_request.get() {
                return serving.await;
            }
        }
        self.security.refusals.count("http", "timeout");
    }

    pub(super) fn start_http1(
        &self,
        stream: impl ByteStream + 'static,
        tag: Rc<ClientConnection>,
    ) -> LocalBoxFuture<'static, ()> {
        let stream = Box::new(TimedWrites { stream, timer: idle_timer(self.security.clone()) });
        (self.http1)(TaggedStream { stream, tag })
    }
}

fn idle_timer(security: Arc<NodeSecurity>) -> IdleTimer {
    IdleTimer::new(IDLE_TIMEOUT, move || security.refusals.count("http", "timeout"))
}

/// `None` for a client that does not begin one.
async fn handshake(mut socket: TcpStream, tls: &ServerTls) -> io::Result<Option<TlsStream<TcpStream>>> {
    let mut first = [0];
    if socket.peek(&mut first).await.unwrap_or(0) == 0 {
        return Ok(None);
    }
    let (result, mut socket) = if first[0] == TLS_HANDSHAKE {
        match TlsAcceptor::from(tls.config.clone()).accept(socket).into_fallible().await {
            Ok(stream) => return Ok(Some(stream)),
            Err((why, socket)) => (Err(why), socket),
        }
    } else {
        socket.write_all(format!("HTTP/1.0 400 Bad Request\r\n\r\n{USE_HTTPS}").as_bytes()).await?;
        (Ok(None), socket)
    };
    // Closing with unread bytes resets the connection, and the client would not learn the reason.
    let _ = socket.shutdown().await;
    let _ = tokio::io::copy(&mut socket.take(1 << 20), &mut tokio::io::sink()).await;
    result
}

/// A response body whose connection counts as busy until the body is sent.
pub struct BusyBody {
    body: BoxBody,
    _request: Option<RequestGuard>,
}

impl MessageBody for BusyBody {
    type Error = Box<dyn std::error::Error>;

    fn size(&self) -> BodySize {
        self.body.size()
    }

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, Self::Error>>> {
        Pin::new(&mut self.body).poll_next(cx)
    }
}

/// Middleware that keeps a connection from being closed as idle while it has a request, and limits the waits for its body.
pub async fn track_request(
    security: Data<NodeSecurity>,
    mut request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BusyBody>, actix_web::Error> {
    let connection = request.conn_data::<Rc<ClientConnection>>().inspect(|c| c.has_request.set(true));
    let guard = connection.and_then(|c| Some(c.guard.as_ref()?.begin_request()));
    let body = idle_timer(security.into_inner()).body(request.take_payload());
    request.set_payload(body);
    let response = next.call(request).await?.map_into_boxed_body();
    Ok(response.map_body(|_, body| BusyBody { body, _request: guard }))
}
