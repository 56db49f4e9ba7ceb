//! The handshake of each connection to the gRPC port, and the check of each request.
//!
//! The first byte tells TLS, a request for a certificate and plain HTTP/2 apart; ALPN tells nodes from other TLS
//! clients. Without an access policy the Thanos APIs are open, unless that would bypass the logins of the HTTP port or
//! the certificates of nodes. No client may write that the HTTP port would refuse.

mod request_ids;
mod tenants;

use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use hyper::{Request, Response};
use koios_auth::routes::Rule;
use koios_auth::{Credentials, Principal, Refusal};
use koios_peer_calls::peer_auth;
use koios_peer_calls::peer_connector::ByteStream;
use koios_tls::{Certificate, NODE_PROTOCOL, SECRET_PROTOCOL};
use tokio_rustls::LazyConfigAcceptor;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tonic::transport::server::TcpConnectInfo;
use tower::Service;

use super::{NodeSecurity, client_certificate};
use crate::certificates::frames;
use crate::peers::links::Link;
use crate::tagged_stream::{StreamTag, TLS_HANDSHAKE, TaggedStream};

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// What requests know of their connection.
#[derive(Clone)]
pub struct GrpcConnection {
    addresses: TcpConnectInfo,
    client: GrpcClient,
}

#[derive(Clone)]
enum GrpcClient {
    Plain,
    /// With its verified certificate.
    Tls(Option<Arc<Certificate>>),
    Node(Arc<Link>),
}

impl StreamTag for GrpcConnection {
    fn is_closed(&self) -> bool {
        matches!(&self.client, GrpcClient::Node(link) if link.is_closed())
    }
}

impl NodeSecurity {
    /// Makes a connection that begins with the byte `first` ready for HTTP/2. `None` if the handshake fails, or the
    /// connection has been served in another way.
    pub async fn accept_grpc(
        &self,
        stream: Box<dyn ByteStream>,
        first: u8,
        addresses: TcpConnectInfo,
    ) -> Option<TaggedStream<GrpcConnection>> {
        let client = addresses.remote_addr();
        let handshake = self.grpc_handshake(stream, first, addresses);
        let result = tokio::time::timeout(HANDSHAKE_TIMEOUT, handshake).await.ok()?;
        result.inspect_err(|why| self.refusals.handshake("grpc", client, why)).ok().flatten()
    }

    async fn grpc_handshake(
        &self,
        stream: Box<dyn ByteStream>,
        first: u8,
        addresses: TcpConnectInfo,
    ) -> io::Result<Option<TaggedStream<GrpcConnection>>> {
        let (stream, client) = match (first, &self.peers.certificates) {
            (TLS_HANDSHAKE, _) => self.accept_tls(stream).await?,
            (frames::FIRST_BYTE, Some(certificates)) => {
                return certificates.answer(stream).await.map(|()| None);
            }
            _ => (stream, GrpcClient::Plain),
        };
        Ok(Some(TaggedStream { stream, tag: GrpcConnection { addresses, client } }))
    }

    async fn accept_tls(&self, stream: Box<dyn ByteStream>) -> io::Result<(Box<dyn ByteStream>, GrpcClient)> {
        let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;
        let [is_certified, has_secret] = [NODE_PROTOCOL, SECRET_PROTOCOL].map(|protocol| {
            start.client_hello().alpn().is_some_and(|mut all| all.any(|name| name == protocol))
        });
        if is_certified || has_secret {
            let (stream, link) = self.peers.accept(start, is_certified).await?;
            return Ok((stream, GrpcClient::Node(link)));
        }
        let tls = self.grpc_tls.as_ref().and_then(|tls| tls.last_good());
        let tls = tls
            .ok_or_else(|| io::Error::other("the client uses TLS, but --grpc-server-tls-cert is not set"))?;
        let stream = start.into_stream(tls.config.clone()).await?;
        let certificate = client_certificate(&tls, stream.get_ref().1).map(Arc::new);
        Ok((Box::new(stream), GrpcClient::Tls(certificate)))
    }

    /// The principal of a request that is allowed.
    async fn admit_grpc(
        &self,
        path: &str,
        metadata: &MetadataMap,
        GrpcConnection { addresses, client }: &GrpcConnection,
    ) -> Result<Principal, Status> {
        let rule = Rule::of_grpc(path);
        let ip = addresses.remote_addr.map(|address| address.ip());
        let as_node = self.admit_node(metadata, client, ip);
        let refusal = match as_node {
            Ok(()) => return Ok(Principal { is_node: true, ..Principal::unrestricted("") }),
            Err(status) if rule == Rule::Nodes || matches!(client, GrpcClient::Node(_)) => {
                self.refusals.count("grpc", "unauthenticated");
                return Err(status);
            }
            Err(_) => match self.admit_client(rule, metadata, client, ip).await {
                Ok(principal) => return Ok(principal),
                Err(refusal) => refusal,
            },
        };
        self.refusals.request("grpc", refusal);
        Err(match refusal {
            Refusal::Unauthenticated(why) => Status::unauthenticated(why),
            Refusal::Forbidden(_) => Status::permission_denied(refusal.to_string()),
            Refusal::Unavailable(why) => Status::unavailable(why),
        })
    }

    fn admit_node(
        &self,
        metadata: &MetadataMap,
        client: &GrpcClient,
        ip: Option<IpAddr>,
    ) -> Result<(), Status> {
        let link = if let GrpcClient::Node(link) = client { link.peer.as_ref() } else { None };
        let ring = &self.peers.ring;
        let why = if self.peers.requires_certificates() && !link.is_some_and(|peer| peer.is_certified) {
            "this node accepts only peers with a certificate of the cluster"
        } else if link.is_none() && !ip.is_some_and(|ip| ring.admits(ip)) {
            "nodes of different machines need a cluster secret. Start every node with the same --cluster.secret-file"
        } else if !self.admits_node_at(ip) {
            "this node has logins and no cluster secret, so it admits no new nodes"
        } else {
            peer_auth::verify(ring, self.clock.now_ms(), metadata)?;
            if link.is_some() || self.peers.admits_plain_call() {
                return Ok(());
            }
            "this node accepts only peers that begin with TLS"
        };
        Err(Status::unauthenticated(why))
    }

    async fn admit_client(
        &self,
        rule: Rule,
        metadata: &MetadataMap,
        client: &GrpcClient,
        ip: Option<IpAddr>,
    ) -> Result<Principal, Refusal> {
        let certificate = match client {
            GrpcClient::Tls(certificate) => certificate.as_deref(),
            _ if self.grpc_tls.is_some() => {
                return Err(Refusal::Unauthenticated("this port serves clients only over TLS"));
            }
            _ => None,
        };
        if rule == Rule::Open && !metadata.contains_key("authorization") {
            return Ok(Principal::default());
        }
        let sent =
            Credentials { authorization: metadata.get("authorization").map(|v| v.as_bytes()), certificate };
        let principal = self.identify_client(rule, sent).await?;
        let is_remote = !ip.is_some_and(|ip| self.peers.ring.is_this_machine(ip));
        if rule.only_writes() && principal.name.is_empty() && self.is_http_local && is_remote {
            return Err(Refusal::Unauthenticated(
                "HTTP listens only on loopback, so other machines need a password, a token or a client certificate to write",
            ));
        }
        Ok(principal)
    }

    async fn identify_client(&self, rule: Rule, sent: Credentials<'_>) -> Result<Principal, Refusal> {
        let (web, policy) = (self.web_config()?, self.access.load_full());
        self.check_protections(&web, policy.is_some(), true)?;
        if let Some(policy) = policy {
            let principal = self.authenticator.identify(sent, &web, Some(&policy)).await?;
            return rule.check(&principal).map(|()| principal);
        }
        if let Some(certificate) = sent.certificate {
            return Ok(Principal::unrestricted(&certificate.identities()[0]));
        }
        // The logins of a Thanos component do not hold for the queriers that read from it.
        let web = if self.replaces_thanos && !rule.only_writes() { Arc::default() } else { web };
        let has_password = sent.authorization.is_some() && !web.users.is_empty();
        let needs_certificate = web.tls.as_ref().is_some_and(|tls| tls.verifies_all_clients());
        if needs_certificate
            || (!has_password && (web.requires_login() || self.peers.requires_certificates()))
        {
            let why = "this node is protected. Admit gRPC clients with --grpc-server-tls-client-ca or koios.security.access";
            return Err(Refusal::Unauthenticated(why));
        }
        self.authenticator.identify(sent, &web, None).await
    }
}

/// Checks each request before `inner` gets it.
#[derive(Clone)]
pub struct AuthorizedService<S> {
    /// The settings in force.
    pub security: Arc<NodeSecurity>,
    /// Limits the calls of each tenant.
    pub shares: Arc<koios_http::tenants::RequestShares>,
    /// The tenant that calls may name while the cluster has no tenants.
    pub single_tenant: Arc<koios_http::tenants::single_tenant::SingleTenant>,
    /// The services of the server.
    pub inner: S,
}

impl<S> Service<Request<Body>> for AuthorizedService<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error: Send, Future: Send> + Clone + Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<S::Response, S::Error>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        // The service that is ready goes with the request.
        let Self { security, shares, single_tenant, mut inner } = std::mem::replace(self, self.clone());
        Box::pin(async move {
            let (mut head, body) = request.into_parts();
            let Some(connection) = head.extensions.remove::<GrpcConnection>() else {
                return Ok(Status::internal("the connection of this request is not known").into_http());
            };
            let metadata = MetadataMap::from_headers(std::mem::take(&mut head.headers));
            let path = head.uri.path();
            let admitted = security.admit_grpc(path, &metadata, &connection).await.and_then(|principal| {
                let (tenancy, view) = (security.tenancy.as_deref(), security.view());
                Ok((tenants::access(tenancy, &single_tenant, &view, &principal, path, &metadata)?, principal))
            });
            let (access, principal) = match admitted {
                Ok(admitted) => admitted,
                Err(status) => {
                    security.refusals.call(path, connection.addresses.remote_addr, &status);
                    return Ok(status.into_http());
                }
            };
            let served = request_ids::begin(path, &metadata, principal.is_node);
            let is_write = Rule::of_grpc(path) == Rule::AnyOf(&[koios_auth::Role::Write]);
            head.extensions.insert(Arc::new(principal));
            let scope = access.as_ref().map(|access| access.scope.clone());
            if let Some(access) = access {
                head.extensions.insert(access);
            }
            head.extensions.insert(connection.addresses);
            head.headers = metadata.into_headers();
            let call = async move {
                let called =
                    shares.run_call(scope, is_write, inner.call(Request::from_parts(head, body))).await;
                called.unwrap_or_else(|refusal| Ok(Status::unavailable(refusal.message).into_http()))
            };
            request_ids::serve(served, call).await
        })
    }
}
