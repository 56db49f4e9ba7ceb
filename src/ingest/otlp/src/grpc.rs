//! OTLP's `MetricsService` over gRPC.
//!
//! The generated server would decompress and decode a message before its memory can be counted. So this one takes the bytes of
//! the one message of a call (gRPC over HTTP/2, "Length-Prefixed-Message").

use std::convert::Infallible;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response};
use http_body_util::{BodyExt, Full};
use koios_tenant::TenantAccess;
use prost::Message;
use prost::bytes::Bytes;
use tonic::Status;
use tonic::body::Body;
use tonic::server::NamedService;

use crate::decode::Format;
use crate::receiver::{ExportHeaders, OtlpReceiver};
use crate::response::{OtlpError, Outcome};

/// The path of the only method.
pub const GRPC_METHOD: &str = "/opentelemetry.proto.collector.metrics.v1.MetricsService/Export";

/// The service. Without a receiver it says how to turn that on.
#[derive(Clone)]
pub struct MetricsService(pub Option<Arc<OtlpReceiver>>);

impl NamedService for MetricsService {
    const NAME: &'static str = "opentelemetry.proto.collector.metrics.v1.MetricsService";
}

impl tower::Service<Request<Body>> for MetricsService {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let receiver = self.0.clone();
        Box::pin(async move {
            let mut response = match receiver {
                _ if request.uri().path() != GRPC_METHOD => {
                    Status::unimplemented("unknown method").into_http()
                }
                Some(receiver) => respond(export(receiver, request).await),
                None => respond(Err(OtlpError::Off)),
            };
            let accepted = HeaderValue::from_static("identity,gzip,deflate,zstd");
            response.headers_mut().insert("grpc-accept-encoding", accepted);
            Ok(response)
        })
    }
}

async fn export(receiver: Arc<OtlpReceiver>, request: Request<Body>) -> Outcome {
    let (head, body) = request.into_parts();
    let encoding = head.headers.get("grpc-encoding").map_or("", |value| value.to_str().unwrap_or("?"));
    let headers =
        ExportHeaders { format: Some(Format::Protobuf), encoding, is_grpc: true, ..ExportHeaders::default() };
    let scope = head.extensions.get::<TenantAccess>().map(|access| access.scope.clone());
    let request = receiver.collect(headers, scope, body.into_data_stream()).await;
    receiver.export(request).await
}

/// Leaves only the message of a body. Returns whether it is compressed.
pub(crate) fn remove_frame(body: &mut Vec<u8>) -> Result<bool, OtlpError> {
    match body.split_first_chunk::<5>() {
        Some((&[flag @ (0 | 1), a, b, c, d], message))
            if u32::from_be_bytes([a, b, c, d]) as usize == message.len() =>
        {
            body.drain(..5);
            Ok(flag == 1)
        }
        _ => Err(OtlpError::Invalid("the call does not have exactly one gRPC message".to_owned())),
    }
}

fn respond(outcome: Outcome) -> Response<Body> {
    let message = match outcome {
        Ok(response) => response.encode_to_vec(),
        Err(error) => return error.grpc_status().into_http(),
    };
    let frame = Bytes::from([&[0][..], &(message.len() as u32).to_be_bytes(), &message].concat());
    let trailers =
        HeaderMap::from_iter([(HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"))]);
    // As a stream it has no known length: gRPC responses have no `Content-Length`.
    let body = Full::new(frame).with_trailers(std::future::ready(Some(Ok(trailers))));
    let mut response =
        Response::new(Body::new(http_body_util::StreamBody::new(http_body_util::BodyStream::new(body))));
    response.headers_mut().insert("content-type", HeaderValue::from_static("application/grpc"));
    response
}
