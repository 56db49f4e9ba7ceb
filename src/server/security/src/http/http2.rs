//! HTTP/2 for clients that choose it in the TLS handshake.
//!
//! actix-web's own HTTP/2 depends on a version of h2 with an open advisory. So hyper speaks HTTP/2, and passes each
//! request to actix as HTTP/1.1 through a pipe of its own in memory. Bodies are streamed, and a stream that the client
//! resets closes its pipe, which cancels the query. Limit: h2 refuses the URLs that `koios_http::raw_urls` repairs.

use std::rc::Rc;
use std::time::Duration;

use hyper::body::Incoming;
use hyper::header::{CONNECTION, HOST, HeaderValue, TRANSFER_ENCODING};
use hyper::{Request, Response, Uri, Version};
use hyper_util::rt::{TokioIo, TokioTimer};

use super::connection::{ClientConnection, ClientStream, ConnectionServer};

/// Requests of one connection at a time.
const STREAMS_MAX: u32 = 100;
/// Bytes of the URL and the headers of a request.
const HEADERS_MAX: u32 = 128 << 10;
const PIPE_BYTES: usize = 64 << 10;
/// Time between pings, which find clients that are gone.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(60);

/// Runs hyper's tasks on the worker's thread, which actix' services cannot leave.
#[derive(Clone)]
struct WorkerExecutor;

impl<F: Future + 'static> hyper::rt::Executor<F> for WorkerExecutor {
    fn execute(&self, task: F) {
        actix_rt::spawn(task);
    }
}

/// Serves a connection until it ends.
pub async fn serve(stream: ClientStream, server: Rc<ConnectionServer>) {
    let (stopping, tag) = ((server.stopping)(), stream.tag.clone());
    let service = hyper::service::service_fn(move |request| forward(request, tag.clone(), server.clone()));
    let connection = hyper::server::conn::http2::Builder::new(WorkerExecutor)
        .max_concurrent_streams(STREAMS_MAX)
        .max_header_list_size(HEADERS_MAX)
        .timer(TokioTimer::new())
        .keep_alive_interval(KEEPALIVE_INTERVAL)
        .serve_connection(TokioIo::new(stream), service);
    tokio::pin!(connection);
    tokio::select! {
        _ = &mut connection => return,
        () = stopping => connection.as_mut().graceful_shutdown(),
    }
    let _ = connection.await;
}

async fn forward(
    mut request: Request<Incoming>,
    tag: Rc<ClientConnection>,
    server: Rc<ConnectionServer>,
) -> hyper::Result<Response<Incoming>> {
    let (ours, theirs) = tokio::io::duplex(PIPE_BYTES);
    actix_rt::spawn(server.start_http1(theirs, tag));
    let (mut sender, pipe) = hyper::client::conn::http1::handshake(TokioIo::new(ours)).await?;
    actix_rt::spawn(pipe);
    let target = std::mem::take(request.uri_mut()).into_parts();
    if let Some(host) = target.authority.and_then(|a| HeaderValue::from_str(a.as_str()).ok()) {
        request.headers_mut().insert(HOST, host);
    }
    *request.uri_mut() = target.path_and_query.map(Uri::from).unwrap_or_default();
    *request.version_mut() = Version::HTTP_11;
    let mut response = sender.send_request(request).await?;
    response.headers_mut().remove(CONNECTION);
    response.headers_mut().remove(TRANSFER_ENCODING);
    Ok(response)
}
