//! Calls to peers over gRPC.
//!
//! Owns the timeout of a call and the meaning of its error. Calls do not find out whether a peer can be reached:
//! `health_calls` does, and a call that waits or fails has it check the peer. Calls to an ejected peer end at once.
//! Until then a call lasts as long as the caller has time. If the connection ends meanwhile (`channels`), the call is
//! repeated once on a new one: others share the connection, and the reason may be theirs. Limit: the size of a response
//! is that of its request.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{Stream, StreamExt, stream};
use koios_cluster::{KeyRing, Member, Reachability};
use koios_model::{Clock, NoMemory};
use koios_proto::peer as pb;
use koios_proto::peer::peer_client::PeerClient;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, TimeoutExpired};

use crate::call::{Body, CallKind, CallRefusal, PeerCall};
use crate::channels::{ChannelPurpose, PeerChannels};
use crate::health_calls::{self, Health, HealthExchange, HealthRequest, HealthResponse};
use crate::peer_connector::PeerConnector;
use crate::protocol::{ExceededLimit, OVERLOADED_HEADER, RESPONSE_BYTES_MAX};
use crate::{NodeReports, PeerCalls, peer_auth};

/// A peer gets a health call when another call has waited this long for it.
const CHECK_AFTER: Duration = Duration::from_millis(250);
/// Longest wait for the response to a health call while bytes come from the peer: it may have many reports.
const SLOW_HEALTH_TIMEOUT: Duration = Duration::from_secs(3);

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub enum CallError {
    /// The peer cannot be reached.
    Unreachable(String),
    /// The peer did not answer within the time of this call. That says nothing about other calls.
    Late(String),
    /// The peer refused.
    Refused(String),
    /// The peer does not know this typed call, or has no answer to its request.
    Unknown(String),
    /// The response to a typed call cannot be read.
    Malformed(String),
    /// The response would exceed a limit.
    Limit(ExceededLimit),
    /// The peer is overloaded; another node may not be.
    Full(String),
    /// This node has no memory for the response.
    NoMemory(NoMemory),
}

impl CallError {
    /// The text of the error.
    pub fn message(&self) -> &str {
        match self {
            CallError::NoMemory(_) => "no memory for the response",
            CallError::Limit(limit) => &limit.text,
            CallError::Unreachable(t)
            | CallError::Late(t)
            | CallError::Refused(t)
            | CallError::Unknown(t)
            | CallError::Malformed(t)
            | CallError::Full(t) => t,
        }
    }
}

/// Clients of all peers.
pub struct PeerClients {
    ring: Arc<KeyRing>,
    pub(crate) clock: Arc<dyn Clock>,
    reachability: Arc<Reachability>,
    pub(crate) health: HealthExchange,
    pub(crate) channels: PeerChannels,
    /// Requests of queries that were sent. A batch of calls counts once.
    pub query_requests: AtomicU64,
}

impl PeerClients {
    /// Without open connections.
    pub fn new(ring: Arc<KeyRing>, clock: Arc<dyn Clock>, reach: Arc<Reachability>) -> Self {
        let channels = PeerChannels::new(clock.clone());
        let health = HealthExchange::default();
        Self { ring, clock, reachability: reach, health, channels, query_requests: AtomicU64::new(0) }
    }

    /// Opens all connections with `connector`.
    #[must_use]
    pub fn with_connector(mut self, connector: Arc<dyn PeerConnector>) -> Self {
        self.channels.connector = Some(connector);
        self
    }

    /// Shares the reports, and what health calls tell, with the handlers of this node.
    #[must_use]
    pub fn with_handlers(self, calls: &PeerCalls) -> Self {
        Self { health: calls.health.clone(), ..self }
    }

    /// What the nodes say of themselves.
    pub fn reports(&self) -> &NodeReports {
        &self.health.reports
    }

    /// Which peers can be reached.
    pub fn reachability(&self) -> &Reachability {
        &self.reachability
    }

    /// Calls the handler of `C` on `node`.
    ///
    /// # Errors
    /// Why there is no response. An action may have been done nevertheless.
    pub fn call<'a, C: PeerCall>(
        &'a self,
        node: &'a Member,
        request: &C::Request,
        timeout: Duration,
    ) -> impl Future<Output = Result<C::Response, CallError>> + Send + use<'a, C> {
        let call = encode::<C>(request);
        async move {
            let call = call?;
            let send = || self.send_call(node, C::KIND.channel(), &call, timeout);
            let work = async {
                let response =
                    if C::KIND == CallKind::Action { send().await } else { repeat_once(send).await };
                found(&node.name, response)
            };
            decode(&node.name, self.send_once(node, timeout, work).await??)
        }
    }

    /// Sends `request` and then `frames` to the handler that `node` has registered with `register_stream`, at most once.
    /// A frame is smaller than `MESSAGE_BYTES_MAX`. The timeout is for the whole call.
    ///
    /// # Errors
    /// Why there is no response. `Unknown` if `node` lacks the call; some frames may have been read even then.
    pub fn stream<'a, C: PeerCall, S: Stream<Item = Vec<u8>> + Send + 'static>(
        &'a self,
        node: &'a Member,
        request: &C::Request,
        frames: S,
        timeout: Duration,
    ) -> impl Future<Output = Result<C::Response, CallError>> + Send + use<'a, C, S> {
        let frames = frames.map(|body| pb::CallRequest { name: String::new(), body });
        let messages = encode::<C>(request).map(|call| stream::iter([call]).chain(frames));
        async move {
            let request = self.sign(messages?, timeout);
            let work = async { found(&node.name, self.send_stream(node, C::KIND.channel(), request).await) };
            decode(&node.name, self.send_once(node, timeout, work).await??)
        }
    }

    async fn send_stream(
        &self,
        node: &Member,
        purpose: ChannelPurpose,
        request: Request<impl Stream<Item = pb::CallRequest> + Send + 'static>,
    ) -> Result<Vec<u8>, Status> {
        Ok(self.client(node, purpose).call_stream(request).await?.into_inner().body)
    }

    /// Sends a call once.
    fn send_call<'a>(
        &'a self,
        node: &'a Member,
        purpose: ChannelPurpose,
        call: &'a pb::CallRequest,
        timeout: Duration,
    ) -> BoxFuture<'a, Result<Vec<u8>, Status>> {
        Box::pin(async move {
            let mut client = self.client(node, purpose).max_decoding_message_size(RESPONSE_BYTES_MAX);
            Ok(client.call(self.sign(call.clone(), timeout)).await?.into_inner().body)
        })
    }

    /// Has `node` write a copy of pushed samples. All copies may be in `one_zone`. Returns the result, or why the
    /// node cannot write now.
    ///
    /// # Errors
    /// Why there is no response; the samples may have been written nevertheless.
    pub async fn write(
        &self,
        node: &Member,
        batch: Vec<u8>,
        one_zone: bool,
        timeout: Duration,
    ) -> Result<Result<Vec<u8>, CallRefusal>, CallError> {
        let (name, generation) = (node.name.clone(), node.generation);
        let request = pb::WriteRequest { node: name, generation, batch, one_zone };
        // Samples that are written twice count once.
        self.send(node, ChannelPurpose::Writes, timeout, |mut client| {
            let request = self.sign(request.clone(), timeout);
            async move {
                let reply = client.write(request).await?.into_inner();
                Ok(if reply.not_now.is_empty() {
                    Ok(reply.outcome)
                } else {
                    Err(CallRefusal::Unavailable(reply.not_now))
                })
            }
        })
        .await
    }

    /// Checks whether `node` can be reached. Any answer counts, and so does any other data that came from it
    /// meanwhile. After a failure the connection is replaced, because on the old one an answer might come late.
    /// Returns the response, if there is one.
    ///
    /// # Errors
    /// Why the node seems unreachable.
    pub(crate) async fn check(
        &self,
        node: &Member,
        request: HealthRequest,
        timeout: Duration,
    ) -> Result<Option<HealthResponse>, String> {
        let (addr, mut sent_ns, mut waited) = (node.record.rpc, self.clock.mono_ns(), timeout);
        let call = encode::<Health>(&request).map_err(|e| e.to_string())?;
        let response = self.send_call(node, ChannelPurpose::Health, &call, SLOW_HEALTH_TIMEOUT * 2);
        let mut response = std::pin::pin!(response);
        let why = loop {
            match tokio::time::timeout(timeout, &mut response).await {
                Ok(Ok(body)) => return Ok(HealthResponse::decode(body).ok()),
                Ok(Err(status)) if is_from_peer(&status) => return Ok(None),
                Ok(Err(status)) => break status.message().to_owned(),
                Err(_) if waited < SLOW_HEALTH_TIMEOUT && self.channels.received_since(addr, sent_ns) => {
                    (sent_ns, waited) = (self.clock.mono_ns(), waited + timeout);
                }
                Err(_) => break format!("no answer within {} ms", timeout.as_millis()),
            }
        };
        self.channels.renew(addr, ChannelPurpose::Health);
        if self.channels.received_since(addr, sent_ns) { Ok(None) } else { Err(why) }
    }

    /// Replaces all connections to `node`.
    pub(crate) fn renew(&self, node: &Member) {
        self.channels.renew_all(node.record.rpc);
    }

    /// Sends a request that may be repeated.
    ///
    /// # Errors
    /// Why there is no response.
    pub async fn send<T, F: Future<Output = Result<T, Status>>>(
        &self,
        node: &Member,
        purpose: ChannelPurpose,
        timeout: Duration,
        send: impl Fn(PeerClient<Channel>) -> F,
    ) -> Result<T, CallError> {
        self.send_once(node, timeout, repeat_once(|| send(self.client(node, purpose)))).await
    }

    /// Runs `work`, which sends one request, until the timeout or until `node` is ejected.
    ///
    /// # Errors
    /// Why there is no response.
    pub async fn send_once<T>(
        &self,
        node: &Member,
        timeout: Duration,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, CallError> {
        let name = node.name.as_str();
        let result = tokio::select! {
            biased;
            () = self.until_ejected(node) => {
                return Err(CallError::Unreachable(format!("{name}: does not answer health calls on {}", node.record.rpc)));
            }
            result = tokio::time::timeout(timeout, work) => result,
        };
        let late = || CallError::Late(format!("{name}: no response within {} ms", timeout.as_millis()));
        let result = match result {
            Ok(Err(status)) if is_timeout(&status) => Err(late()),
            Ok(answer) => answer.map_err(|status| failure(name, &status)),
            Err(_) => Err(late()),
        };
        if matches!(result, Err(CallError::Late(_) | CallError::Unreachable(_))) {
            self.health.trigger(name, false);
        }
        result
    }

    /// Waits until `node` is ejected, and has it checked meanwhile. For as long as a request waits for that node.
    pub async fn until_ejected(&self, node: &Member) {
        let mut ejected = std::pin::pin!(self.reachability.until_ejected(&node.name, node.generation));
        let mut pause = CHECK_AFTER;
        while tokio::time::timeout(pause, &mut ejected).await.is_err() {
            self.health.trigger(&node.name, false);
            pause = health_calls::INTERVAL;
        }
    }

    /// A client for a request that cannot be repeated.
    pub fn client(&self, node: &Member, purpose: ChannelPurpose) -> PeerClient<Channel> {
        self.query_requests.fetch_add(u64::from(purpose == ChannelPurpose::Queries), Ordering::Relaxed);
        self.channels.client(node.record.rpc, purpose)
    }

    /// A request with the timeout and the credentials of this node.
    pub fn sign<T>(&self, message: T, timeout: Duration) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(timeout);
        peer_auth::sign(&self.ring, self.clock.now_ms(), request.metadata_mut());
        continue_request(request.metadata_mut());
        request
    }
}

/// Adds the id and the trace of the current request to a call, if there is one.
pub fn continue_request(metadata: &mut tonic::metadata::MetadataMap) {
    koios_telemetry::requests::pass_on(|name, value| {
        if let Ok(value) = value.parse() {
            metadata.insert(name, value);
        }
    });
}

/// Sends a request again if its connection ended.
async fn repeat_once<T, F: Future<Output = Result<T, Status>>>(send: impl Fn() -> F) -> Result<T, Status> {
    match send().await {
        Err(status) if !is_from_peer(&status) && !is_timeout(&status) => send().await,
        result => result,
    }
}

/// Keeps `NotFound` apart from other refusals.
fn found(name: &str, response: Result<Vec<u8>, Status>) -> Result<Result<Vec<u8>, CallError>, Status> {
    match response {
        Err(status) if status.code() == Code::NotFound && is_from_peer(&status) => {
            Ok(Err(CallError::Unknown(format!("{name}: {}", status.message()))))
        }
        response => response.map(Ok),
    }
}

fn encode<C: PeerCall>(request: &C::Request) -> Result<pb::CallRequest, CallError> {
    let body = request.encode().map_err(|e| CallError::Refused(format!("invalid request: {e}")))?;
    Ok(pb::CallRequest { name: C::NAME.to_owned(), body })
}

fn decode<T: Body>(name: &str, body: Vec<u8>) -> Result<T, CallError> {
    T::decode(body).map_err(|e| CallError::Malformed(format!("{name}: {e}")))
}

/// Whether the status came from the peer. The transport creates statuses of its own: HTTP/2's ENHANCE_YOUR_CALM is
/// not a limit of the query. Such a status has a source.
pub(crate) fn is_from_peer(status: &Status) -> bool {
    std::error::Error::source(status).is_none()
}

/// Whether the time of the call was over, on either side.
fn is_timeout(status: &Status) -> bool {
    let mut causes = std::iter::successors(std::error::Error::source(status), |e| e.source());
    causes.any(|e| e.is::<TimeoutExpired>())
        || is_from_peer(status) && matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled)
}

fn failure(name: &str, status: &Status) -> CallError {
    let text = format!("{name}: {}", status.message());
    if status.metadata().contains_key(OVERLOADED_HEADER) {
        return CallError::Full(text);
    }
    match status.code() {
        Code::ResourceExhausted if is_from_peer(status) => {
            CallError::Limit(ExceededLimit::from_status(status))
        }
        Code::Unauthenticated
        | Code::PermissionDenied
        | Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::NotFound
        | Code::Unimplemented
            if is_from_peer(status) =>
        {
            CallError::Refused(text)
        }
        _ => CallError::Unreachable(text),
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use koios_cluster::{Liveness, NodeRecord};
    use koios_model::SystemClock;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// A peer that ends every connection with ENHANCE_YOUR_CALM (RFC 9113, 7), as some do when many cancelled
    /// requests arrive at once after a network partition.
    async fn annoyed() -> SocketAddr {
        const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        const GOAWAY: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 11];
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let _ = stream.write_all(&SETTINGS).await;
                let _ = stream.read(&mut [0; 4096]).await;
                let _ = stream.write_all(&GOAWAY).await;
                let _ = stream.read(&mut [0; 4096]).await;
            }
        });
        addr
    }

    #[tokio::test]
    async fn what_the_transport_says_is_no_limit_of_the_query() {
        let clock = SystemClock::shared();
        let reach = Arc::new(Reachability::new(clock.clone()));
        let peers = PeerClients::new(Arc::new(KeyRing::new("c", &[])), clock, reach);
        let rpc = annoyed().await;
        let record = NodeRecord::new("z", rpc, rpc);
        let member =
            Member { name: "n".into(), generation: 1, gossip: rpc, liveness: Liveness::Alive, record };
        let answer = peers.call::<crate::api_calls::Metrics>(&member, &(), Duration::from_secs(5)).await;
        assert!(matches!(answer, Err(CallError::Unreachable(_))), "{:?}", answer.err());
    }

    #[test]
    fn the_kind_of_a_limit_reaches_the_caller() {
        for is_of_query_bytes in [false, true] {
            let limit = ExceededLimit { text: "too large".to_owned(), is_of_query_bytes };
            assert_eq!(failure("b", &limit.to_status()), CallError::Limit(limit));
        }
    }
}
