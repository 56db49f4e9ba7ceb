//! `thanos.WriteableStore/RemoteWrite`: the samples that a router of Thanos Receive or of Koios forwards, over gRPC.
//!
//! They take the path of remote write, with its limits. The tenant is in the message, so it is checked here and not
//! with the headers of the call. The message is not decoded by generated code, which would allocate each label.
//! Bound: `READS_MAX` messages are read at a time; after that the receiver accounts for their memory.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use koios_auth::Principal;
use koios_auth::routes::Rule;
use koios_cluster::ownership::replica_placement::{replication_factor, write_ring};
use koios_model::Clock;
use koios_otlp::{ExportHeaders, Format, HttpReply, OtlpError, OtlpReceiver};
use koios_query::Querier;
use koios_remote_api::forwarded::{ForwardedError, ForwardedWrite};
use koios_remote_api::negotiate::WriteHeaders;
use koios_remote_api::tenant_write::TenantWrite;
use koios_remote_api::{PendingWrite, Receiver, WriteResponse};
use koios_store::storeapi::snappy::{WRITE_MESSAGE_MAX, WRITE_SERVICE};
use koios_tenant::{DEFAULT_TENANT, TenantError};
use prost::Message;
use prost::bytes::{Buf, BufMut, Bytes};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::{Service, http};
use tonic::server::{ClientStreamingService, Grpc, NamedService};
use tonic::{Request, Response, Status, Streaming};

use crate::api_state::{ApiState, Readiness};
use crate::router::message::{ROUTED, RoutedReply, RoutedWrite};
use crate::tenants::single_tenant::{SingleTenant, THANOS_HEADER};

pub(crate) const PATH: &str = "/thanos.WriteableStore/RemoteWrite";
const READS_MAX: usize = 16;
/// Time for a message to arrive. A router gives up after five seconds.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// The service.
#[derive(Clone)]
pub struct RouterWrites {
    receiver: Option<Arc<Receiver>>,
    otlp: Option<Arc<OtlpReceiver>>,
    clock: Arc<dyn Clock>,
    querier: Arc<Querier>,
    readiness: Arc<AtomicU8>,
    reads: Arc<Semaphore>,
    single_tenant: Arc<SingleTenant>,
}

impl RouterWrites {
    /// Stores with the receiver of `state`.
    pub fn new(state: &ApiState) -> Self {
        Self {
            receiver: state.receiver.clone(),
            otlp: state.otlp.clone(),
            clock: state.clock.clone(),
            querier: state.querier.clone(),
            readiness: state.readiness.clone(),
            reads: Arc::new(Semaphore::new(READS_MAX)),
            single_tenant: state.single_tenant.clone(),
        }
    }

    async fn write(self, mut request: Request<Streaming<Bytes>>) -> Result<Response<Vec<u8>>, Status> {
        let off =
            "this node takes no samples. It needs the role `receive` and --web.enable-remote-write-receiver";
        let receiver = self.receiver.clone().ok_or_else(|| Status::failed_precondition(off))?;
        if self.readiness.load(Ordering::Acquire) == Readiness::Starting as u8 {
            return Err(Status::unavailable("this node is starting"));
        }
        let (reading, reads) = (request.get_mut().message(), self.reads.clone());
        let permit = reads.acquire_owned().await.map_err(|e| Status::internal(e.to_string()))?;
        let late = |_| Status::unavailable("the message has not arrived in time");
        let message = tokio::time::timeout(READ_TIMEOUT, reading).await.map_err(late)??;
        let message = message.ok_or_else(|| Status::invalid_argument("the call has no message"))?;
        let (request, decoder) = (request.map(drop), receiver.clone());
        if message.starts_with(&ROUTED) {
            // Before and after, because a node that joins meanwhile has no copy.
            let ring = || write_ring(&self.querier.view(), self.clock.now_ms()).len();
            let (before, reply) = (ring(), self.write_routed(receiver, &request, message, permit).await?);
            let copies = replication_factor(ring().min(before)).max(1) as u32;
            return Ok(Response::new(RoutedReply { copies, ..reply }.encode_to_vec()));
        }
        let decode = move || {
            let _permit = permit;
            self.decode(&decoder, &request, &message)
        };
        let pending = crate::tenants::compute(decode).await.map_err(|e| Status::internal(e.message))??;
        match receiver.write(pending).await {
            WriteResponse { status: 204, .. } => Ok(Response::new(Vec::new())),
            refusal => Err(to_status(refusal)),
        }
    }

    fn decode(
        &self,
        receiver: &Receiver,
        request: &Request<()>,
        message: &[u8],
    ) -> Result<PendingWrite, Status> {
        let ForwardedWrite { tenant, body } = ForwardedWrite::decode(message).map_err(|e| match e {
            ForwardedError::Broken(_) => Status::invalid_argument(e.to_string()),
            ForwardedError::UnknownField(_) => Status::unimplemented(e.to_string()),
        })?;
        // A router sends its default tenant when the sender has named none.
        let named = if tenant == DEFAULT_TENANT { "" } else { &tenant };
        let tenant = self.tenant(request, named).map_err(tenant_status)?;
        receiver.plain_request(body, tenant).and_then(|request| receiver.decode(request)).map_err(to_status)
    }

    /// Stores the request that a router of Koios has passed on, as if it had come over HTTP.
    async fn write_routed(
        &self,
        receiver: Arc<Receiver>,
        request: &Request<()>,
        message: Bytes,
        permit: OwnedSemaphorePermit,
    ) -> Result<RoutedReply, Status> {
        let write = RoutedWrite::decode(message).map_err(|e| Status::invalid_argument(e.to_string()))?;
        let tenant = match self.tenant(request, &write.tenant) {
            // After a failed call, the router would avoid this node for all senders.
            Err(TenantError::Unavailable(why)) => return Ok(RoutedReply::refusal(503, &why)),
            tenant => tenant.map_err(tenant_status)?,
        };
        if write.is_otlp {
            let format = Format::of(write.content_type.as_deref().unwrap_or_default());
            let Some(otlp) = self.otlp.clone() else {
                return Ok(HttpReply::new(&Err(OtlpError::Off), format).into());
            };
            let encoding = write.content_encoding.as_deref().unwrap_or_default();
            let headers = ExportHeaders { format, encoding, ..ExportHeaders::default() };
            let body = futures::stream::iter([Ok::<_, Infallible>(write.body)]);
            let export = otlp.collect(headers, tenant.map(|tenant| tenant.scope), body).await;
            drop(permit);
            return Ok(HttpReply::new(&otlp.export(export).await, format).into());
        }
        let decoder = receiver.clone();
        let decode = move || {
            let _permit = permit;
            let headers = WriteHeaders {
                content_type: write.content_type.as_deref(),
                content_encoding: write.content_encoding.as_deref(),
                vm_version: write.vm_version.as_deref(),
            };
            let mut incoming = decoder.start_request(headers, tenant)?;
            decoder.push_body(&mut incoming, &write.body)?;
            decoder.decode(incoming)
        };
        Ok(match crate::tenants::compute(decode).await.map_err(|e| Status::internal(e.message))? {
            Ok(pending) => receiver.write(pending).await.into(),
            Err(refusal) => refusal.into(),
        })
    }

    /// The tenant for which the caller writes, by the rules of a request over HTTP. `None` without tenants.
    fn tenant(&self, request: &Request<()>, named: &str) -> Result<Option<TenantWrite>, TenantError> {
        let principal = request.extensions().get::<Arc<Principal>>();
        let principal =
            principal.ok_or_else(|| TenantError::Denied("the call has no principal".to_owned()))?;
        let grant = crate::tenants::grant(principal, Rule::of_grpc(PATH));
        let headers = |name: &str| {
            let sent =
                request.metadata().get_all(name).into_iter().map(|value| value.to_str().unwrap_or("?"));
            sent.chain((name == THANOS_HEADER && !named.is_empty()).then_some(named))
                .map(str::to_owned)
                .collect()
        };
        if let Some(tenancy) = self.querier.tenancy() {
            return Ok(Some(TenantWrite {
                scope: tenancy.of_http(&grant, &headers)?.scope,
                tenancy: tenancy.clone(),
            }));
        }
        grant.check_without_tenants()?;
        if self.querier.view().has_tenants() {
            grant.default_access(&headers)?;
        } else {
            self.single_tenant.check_write(&headers)?;
        }
        Ok(None)
    }
}

fn tenant_status(error: TenantError) -> Status {
    match error {
        TenantError::Invalid(why) => Status::invalid_argument(why),
        TenantError::Denied(why) => Status::permission_denied(why),
        TenantError::Unavailable(why) => Status::unavailable(why),
    }
}

/// The status after which a router gives its sender the right answer: 409 for `AlreadyExists`, so that it drops the
/// samples, and 503 or 500 for the others, so that it sends them again.
fn to_status(WriteResponse { status, mut body, retry_after, .. }: WriteResponse) -> Status {
    // The text travels in a header.
    body.truncate(body.floor_char_boundary(2000));
    match status {
        400..500 if retry_after.is_none() => Status::already_exists(body),
        429 | 503 => Status::unavailable(body),
        _ => Status::internal(body),
    }
}

impl NamedService for RouterWrites {
    const NAME: &'static str = WRITE_SERVICE;
}

/// On the wire a unary call is a stream of one message. As a stream, it is read only when there is room for it.
impl ClientStreamingService<Bytes> for RouterWrites {
    type Response = Vec<u8>;
    type Future = BoxFuture<'static, Result<Response<Vec<u8>>, Status>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        Box::pin(self.clone().write(request))
    }
}

impl Service<http::Request<Body>> for RouterWrites {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let service = self.clone();
        Box::pin(async move {
            if request.uri().path() != PATH {
                return Ok(Status::unimplemented("there is no such method").into_http());
            }
            let mut grpc = Grpc::new(RawCodec).max_decoding_message_size(WRITE_MESSAGE_MAX);
            Ok(grpc.client_streaming(service, request).await)
        })
    }
}

/// Passes the bytes of a request and of its response on.
struct RawCodec;

impl Codec for RawCodec {
    type Encode = Vec<u8>;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawCodec {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, response: Vec<u8>, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put_slice(&response);
        Ok(())
    }
}

impl Decoder for RawCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }
}
