//! How connections to other nodes of the cluster are opened. The node decides which of them are encrypted.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::CoalescingStream;

/// A connection, encrypted or not.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

/// Opens sockets to one peer.
#[derive(Clone)]
pub struct Dialer {
    /// Its gRPC address.
    pub address: SocketAddr,
    /// Time limit for TCP to connect.
    pub timeout: Duration,
    /// Gets each socket before anything is sent on it.
    pub wrap: Arc<dyn Fn(TcpStream) -> Box<dyn ByteStream> + Send + Sync>,
}

impl Dialer {
    /// A dialer that leaves sockets as they are.
    pub fn new(address: SocketAddr, timeout: Duration) -> Self {
        Self { address, timeout, wrap: Arc::new(|socket| Box::new(socket)) }
    }

    /// Opens a socket.
    ///
    /// # Errors
    /// Those of the system, and the time limit.
    pub async fn dial(&self) -> io::Result<Box<dyn ByteStream>> {
        let socket = tokio::time::timeout(self.timeout, TcpStream::connect(self.address)).await??;
        socket.set_nodelay(true)?;
        Ok((self.wrap)(socket))
    }

    /// A channel that connects at its first request. Without a connector it is not encrypted.
    pub fn channel(self, endpoint: &Endpoint, connector: Option<Arc<dyn PeerConnector>>) -> Channel {
        endpoint.connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let (dialer, connector) = (self.clone(), connector.clone());
            async move {
                let stream = match connector {
                    Some(connector) => connector.connect(&dialer).await,
                    None => dialer.dial().await,
                };
                stream.map(CoalescingStream::new).map(TokioIo::new)
            }
        }))
    }
}

/// Authenticates and encrypts connections to peers.
#[async_trait]
pub trait PeerConnector: Send + Sync {
    /// A connection that is ready for HTTP/2. The handshake has a time limit of its own.
    async fn connect(&self, dialer: &Dialer) -> io::Result<Box<dyn ByteStream>>;

    /// Changes when new requests should use new connections.
    fn revision(&self) -> u64;
}
