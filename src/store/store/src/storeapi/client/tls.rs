//! TLS to an endpoint, with the rules that all other clients have.

use std::sync::Arc;

use hyper_util::rt::TokioIo;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::{Channel, Endpoint, Uri};

use crate::endpoints::EndpointError;

/// What a connection to an endpoint is made with.
#[derive(Clone)]
pub struct TlsSettings {
    /// What is trusted and offered.
    pub config: Arc<ClientConfig>,
    /// The name that the certificate must have.
    pub name: ServerName<'static>,
}

impl TlsSettings {
    /// A channel that connects at its first request.
    pub(super) fn channel(&self, endpoint: Endpoint, address: &str) -> Result<Channel, EndpointError> {
        let origin =
            Uri::try_from(format!("https://{address}")).map_err(|e| EndpointError::unusable(address, e))?;
        let settings = self.clone();
        let address = address.to_owned();
        Ok(endpoint.origin(origin).connect_with_connector_lazy(tower::service_fn(move |_: Uri| {
            let Self { config, name } = settings.clone();
            let address = address.clone();
            async move {
                let socket = TcpStream::connect(address).await?;
                socket.set_nodelay(true)?;
                TlsConnector::from(config).connect(name, socket).await.map(TokioIo::new)
            }
        })))
    }
}
