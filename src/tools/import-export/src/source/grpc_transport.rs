//! Carries gRPC calls through the HTTP client, so that they have all of its settings: TLS, proxy and login.

use std::task::{Context, Poll};

use futures::future::LocalBoxFuture;
use http_body_util::BodyExt;
use reqwest::{Method, Url};

use crate::server::Server;
use crate::{Fault, Result, TransferError};

const DEFAULT_PORT: u16 = 10901;

/// For calls whose request is one message.
pub(super) struct GrpcTransport<'a>(pub &'a Server);

fn http_url(server: &Server, path: &str) -> Result<String> {
    let url = Url::parse(&server.address.url).ok().filter(|url| matches!(url.scheme(), "grpc" | "grpcs"));
    let mut url = url.ok_or_else(|| {
        server.error(Fault::Permanent, "write grpc://HOST:PORT, or grpcs://HOST:PORT for TLS")
    })?;
    let proxy = server.address.config.proxy.url.as_ref();
    if url.scheme() == "grpc" && proxy.is_some_and(|proxy| proxy.reveal().starts_with("http")) {
        let why = "gRPC without TLS cannot go through an HTTP proxy. Use grpcs://, or socks5:// in proxy_url";
        return Err(server.error(Fault::Permanent, why));
    }
    url.set_path(path);
    url.set_port(url.port().or(Some(DEFAULT_PORT)))
        .map_err(|()| server.error(Fault::Permanent, "it has no host"))?;
    Ok(url.as_str().replacen("grpc", "http", 1))
}

impl<'a> tonic::codegen::Service<http::Request<tonic::body::Body>> for GrpcTransport<'a> {
    type Response = http::Response<reqwest::Body>;
    type Error = TransferError;
    type Future = LocalBoxFuture<'a, Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, call: http::Request<tonic::body::Body>) -> Self::Future {
        let (server, (head, body)) = (self.0, call.into_parts());
        Box::pin(async move {
            let body = body.collect().await.map_err(|e| server.error(Fault::Permanent, e))?.to_bytes();
            let request = server.request_to(Method::POST, &http_url(server, head.uri.path())?).await?;
            Ok(server.send(request.headers(head.headers).body(body)).await?.into())
        })
    }
}
