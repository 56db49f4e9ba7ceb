//! HTTP/2 settings for connections on which calls are cancelled at any time.
//!
//! Who closes a dashboard cancels its queries, and with them calls to many nodes. Each cancelled call resets a stream
//! of a connection that carries the calls of others too. Many resets look like an attack to the HTTP/2 library, which
//! then closes the connection. Three of its limits matter:
//!
//! - The server counts streams that were reset before it has accepted them. 20 are allowed by default; a burst of
//!   cancelled queries has more. They take memory until they are accepted, so there is a limit still.
//! - The client forgets a stream some time after it has reset it. If a response arrives afterwards, that counts as an
//!   error, and 1024 errors close the connection, however long they take to happen. The server counts errors too: it
//!   refuses streams while too many that were reset are still open on its side.
//! - Both sides charge up to 256 bytes for each small message that is not read yet, also of cancelled calls, and allow
//!   half of the connection's window for that. With the server's default of 1 MiB that is about 2,000 calls.

use tonic::transport::{Endpoint, Server};

/// Streams that may be reset before they are accepted, for each connection. Each takes about 1 KB.
const RESET_BEFORE_ACCEPT_MAX: usize = 16_384;
/// Reset streams that a client remembers, for each connection. It forgets them after a second.
const REMEMBERED_RESETS_MAX: usize = 16_384;
/// Unread bytes of a connection: enough for the requests of `RESET_BEFORE_ACCEPT_MAX` calls.
const CONNECTION_WINDOW: u32 = 2 * 256 * RESET_BEFORE_ACCEPT_MAX as u32;

/// Lets clients of a server cancel many calls at once.
pub fn accept_cancelled<L>(server: Server<L>) -> Server<L> {
    server
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_max_pending_accept_reset_streams(Some(RESET_BEFORE_ACCEPT_MAX))
        .http2_max_local_error_reset_streams(None)
}

/// Lets a client cancel many calls at once, and any number in the course of time.
pub fn may_cancel(endpoint: Endpoint) -> Endpoint {
    endpoint
        .initial_connection_window_size(CONNECTION_WINDOW)
        .http2_max_concurrent_reset_streams(REMEMBERED_RESETS_MAX)
        .http2_max_local_error_reset_streams(None)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use futures::future::join_all;
    use koios_proto::thanos::info::info_client::InfoClient;
    use koios_proto::thanos::info::info_server::{Info, InfoServer};
    use koios_proto::thanos::info::{InfoRequest, InfoResponse};
    use tokio::sync::mpsc;
    use tonic::{Request, Response, Status};

    use super::*;

    struct Slow;

    #[tonic::async_trait]
    impl Info for Slow {
        async fn info(&self, _: Request<InfoRequest>) -> Result<Response<InfoResponse>, Status> {
            tokio::time::sleep(Duration::from_millis(800)).await;
            Ok(Response::new(InfoResponse::default()))
        }
    }

    /// A server on a single thread, which does nothing during `pauses`.
    fn serve(mut pauses: mpsc::Receiver<Duration>) -> SocketAddr {
        let (at, address) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
                at.send(listener.local_addr().unwrap()).unwrap();
                let incoming = futures::stream::unfold(listener, |listener| async {
                    Some((listener.accept().await.map(|(stream, _)| stream), listener))
                });
                let server = accept_cancelled(Server::builder()).add_service(InfoServer::new(Slow));
                tokio::spawn(server.serve_with_incoming(incoming));
                while let Some(pause) = pauses.recv().await {
                    std::thread::sleep(pause);
                }
            });
        });
        address.recv().unwrap()
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_call_survives_thousands_that_are_cancelled() {
        let (pauses, paused) = mpsc::channel(1);
        let endpoint = Endpoint::from_shared(format!("http://{}", serve(paused))).unwrap();
        let client = InfoClient::new(may_cancel(endpoint).connect().await.unwrap());
        let call = || {
            let mut client = client.clone();
            async move { client.info(InfoRequest::default()).await }
        };
        let first = tokio::spawn(call());
        tokio::time::sleep(Duration::from_millis(50)).await;
        pauses.send(Duration::from_millis(1500)).await.unwrap();
        for _ in 0..40 {
            let _ = tokio::time::timeout(Duration::from_millis(20), join_all((0..100).map(|_| call()))).await;
        }
        assert!(first.await.unwrap().is_ok());
    }
}
