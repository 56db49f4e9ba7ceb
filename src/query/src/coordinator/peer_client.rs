//! Calls to peers over gRPC.
//!
//! Owns the timeout of a call and the meaning of its error. Calls do not find out whether a peer can be reached:
//! `health_calls` does, and calls to an ejected peer end at once. Until then a call lasts as long as the caller has
//! time. If the connection ends meanwhile (`channels`), the call is repeated once on a new one: others share the
//! connection, and the reason may be theirs. Limit: the size of a response is that of its request.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use koios_cluster::{HealthReport, KeyRing, Member, Reachability};
use koios_model::{Clock, Matcher, MemoryUse, NoMemory};
use koios_proto::peer as pb;
use koios_proto::peer::peer_client::PeerClient;
use koios_store::storeapi::peer_connector::PeerConnector;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, TimeoutExpired};

use crate::coordinator::channels::{ChannelPurpose, PeerChannels};
use crate::request::fragment::{FragmentRequest, FragmentResponse, LabelValues};
use crate::request::fragment_limits::query_limit_text;
use crate::request::fragment_pb;
use crate::request::peer_auth;
use crate::request::peer_protocol::{
    FRONTEND, HEALTH, OVERLOADED_HEADER, REPORT_BYTES_MAX, read_health_report,
};
use crate::request::pushdown::{PushdownRequest, PushdownResult};
use crate::request::pushdown_pb;

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallError {
    /// The peer cannot be reached.
    Unreachable(String),
    /// The peer did not answer within the time of this call. That says nothing about other calls.
    Late(String),
    /// The peer refused.
    Refused(String),
    /// The response would exceed a limit.
    Limit(String),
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
            CallError::Unreachable(t)
            | CallError::Late(t)
            | CallError::Refused(t)
            | CallError::Limit(t)
            | CallError::Full(t) => t,
        }
    }
}

/// Clients of all peers.
pub struct PeerClients {
    ring: Arc<KeyRing>,
    clock: Arc<dyn Clock>,
    reachability: Arc<Reachability>,
    channels: PeerChannels,
}

impl PeerClients {
    /// Without open connections.
    pub fn new(ring: Arc<KeyRing>, clock: Arc<dyn Clock>, reach: Arc<Reachability>) -> Self {
        Self { ring, clock: clock.clone(), reachability: reach, channels: PeerChannels::new(clock) }
    }

    /// Opens all connections with `connector`.
    #[must_use]
    pub fn with_connector(mut self, connector: Arc<dyn PeerConnector>) -> Self {
        self.channels.connector = Some(connector);
        self
    }

    /// Which peers can be reached.
    pub fn reachability(&self) -> &Reachability {
        &self.reachability
    }

    /// Series of a fragment at `node`, within the timeout and what is left of the query's bytes.
    ///
    /// # Errors
    /// See `CallError`.
    pub async fn select(
        &self,
        node: &Member,
        ring_hash: u64,
        scope: &FragmentRequest,
        matchers: &[Matcher],
        labels_only: bool,
        (timeout, budget): (Duration, &FetchBudget),
    ) -> Result<FragmentResponse, CallError> {
        let request = pb::SelectRequest {
            scope: Some(fragment_pb::scope_to_pb(scope, node, ring_hash, timeout.as_millis() as u64)),
            matchers: fragment_pb::matchers_to_pb(matchers),
            labels_only,
        };
        self.call(node, ChannelPurpose::Queries, timeout, |mut client| {
            let request = self.sign(request.clone(), timeout);
            async move { collect(&mut client.select(request).await?.into_inner(), scope, budget).await }
        })
        .await
    }

    /// Has `node` evaluate a part of a query. The inner error says why it declines.
    ///
    /// # Errors
    /// See `CallError`.
    pub async fn evaluate(
        &self,
        node: &Member,
        ring_hash: u64,
        part: &PushdownRequest,
        timeout: Duration,
    ) -> Result<PushdownResult, CallError> {
        let scope = fragment_pb::scope_to_pb(&part.scope, node, ring_hash, timeout.as_millis() as u64);
        let request = pushdown_pb::request_to_pb(part, scope);
        self.call(node, ChannelPurpose::Queries, timeout, |mut client| {
            let request = self.sign(request.clone(), timeout);
            async move { collect_rows(&mut client.evaluate(request).await?.into_inner(), &part.scope).await }
        })
        .await
    }

    /// Label names or values of a fragment at `node`.
    ///
    /// # Errors
    /// See `CallError`.
    pub async fn label_values(
        &self,
        node: &Member,
        ring_hash: u64,
        scope: &FragmentRequest,
        name: &str,
        matchers: &[Matcher],
        timeout: Duration,
    ) -> Result<LabelValues, CallError> {
        let request = pb::LabelsRequest {
            scope: Some(fragment_pb::scope_to_pb(scope, node, ring_hash, timeout.as_millis() as u64)),
            matchers: fragment_pb::matchers_to_pb(matchers),
            name: name.to_owned(),
            limit: 0,
        };
        self.call(node, ChannelPurpose::Queries, timeout, |mut client| {
            let request = self.sign(request.clone(), timeout);
            async move {
                let reply = client.labels(request).await?.into_inner();
                let mut account = FragmentResponse::default();
                let trailer = reply
                    .trailer
                    .ok_or_else(|| Status::data_loss("incomplete response: the gRPC trailer is missing"))?;
                fragment_pb::merge_trailer(trailer, &mut account).map_err(Status::data_loss)?;
                Ok(LabelValues {
                    values: reply.values,
                    served: account.served,
                    missing: account.missing,
                    moved: account.moved,
                })
            }
        })
        .await
    }

    /// A report of `node`, as JSON.
    ///
    /// # Errors
    /// See `CallError`.
    pub async fn report(&self, node: &Member, kind: &str, timeout: Duration) -> Result<Vec<u8>, CallError> {
        self.report_on(ChannelPurpose::Control, node, kind.to_owned(), timeout).await
    }

    /// The answer of the query frontend of `node`. It is part of a query, so it takes the connection of queries.
    ///
    /// # Errors
    /// See `CallError`.
    pub async fn ask_frontend(
        &self,
        node: &Member,
        request: &str,
        timeout: Duration,
    ) -> Result<Vec<u8>, CallError> {
        self.report_on(ChannelPurpose::Queries, node, format!("{FRONTEND}{request}"), timeout).await
    }

    async fn report_on(
        &self,
        purpose: ChannelPurpose,
        node: &Member,
        kind: String,
        timeout: Duration,
    ) -> Result<Vec<u8>, CallError> {
        let request = pb::ReportRequest { kind };
        self.call(node, purpose, timeout, |client| {
            let mut client = client.max_decoding_message_size(REPORT_BYTES_MAX);
            let request = self.sign(request.clone(), timeout);
            async move { Ok(client.report(request).await?.into_inner().body) }
        })
        .await
    }

    /// Has `node` do its part of an administrative action.
    ///
    /// # Errors
    /// See `CallError`.
    pub async fn run_admin_action(
        &self,
        node: &Member,
        body: impl Into<Vec<u8>>,
        timeout: Duration,
    ) -> Result<(), CallError> {
        let request = pb::ActRequest { body: body.into() };
        self.call_once(node, timeout, async {
            let mut client = self.client(node, ChannelPurpose::Control);
            client.act(self.sign(request, timeout)).await.map(drop)
        })
        .await
    }

    /// Has `node` write a copy of pushed samples. All copies may be in `one_zone`. Returns the result, or why the
    /// node cannot write now.
    ///
    /// # Errors
    /// See `CallError`; the samples may have been written nevertheless.
    pub async fn write(
        &self,
        node: &Member,
        batch: Vec<u8>,
        one_zone: bool,
        timeout: Duration,
    ) -> Result<Result<Vec<u8>, String>, CallError> {
        let (name, generation) = (node.name.clone(), node.generation);
        let request = pb::WriteRequest { node: name, generation, batch, one_zone };
        // Samples that are written twice count once.
        self.call(node, ChannelPurpose::Writes, timeout, |mut client| {
            let request = self.sign(request.clone(), timeout);
            async move {
                let reply = client.write(request).await?.into_inner();
                Ok(if reply.not_now.is_empty() { Ok(reply.outcome) } else { Err(reply.not_now) })
            }
        })
        .await
    }

    /// Checks whether `node` can be reached. Any answer counts, and so does any other data that came from it
    /// meanwhile. After a failure the connection is replaced, because on the old one an answer might come late.
    /// Returns how many requests wait at the node, if it says so.
    ///
    /// # Errors
    /// Why the node seems unreachable.
    pub(crate) async fn check(
        &self,
        node: &Member,
        timeout: Duration,
    ) -> Result<Option<HealthReport>, String> {
        let (addr, asked_ns) = (node.record.rpc, self.clock.mono_ns());
        let mut client = self.channels.client(addr, ChannelPurpose::Health);
        let request = self.sign(pb::ReportRequest { kind: HEALTH.to_owned() }, timeout * 2);
        let why = match tokio::time::timeout(timeout, client.report(request)).await {
            Ok(Ok(reply)) => return Ok(Some(read_health_report(&reply.into_inner().body))),
            Ok(Err(status)) if is_told(&status) => return Ok(None),
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => format!("no answer within {} ms", timeout.as_millis()),
        };
        self.channels.renew(addr, ChannelPurpose::Health);
        if self.channels.received_since(addr, asked_ns) { Ok(None) } else { Err(why) }
    }

    /// Replaces all connections to `node`.
    pub(crate) fn renew(&self, node: &Member) {
        self.channels.renew_all(node.record.rpc);
    }

    /// Sends a request that may be repeated.
    async fn call<T, F: Future<Output = Result<T, Status>>>(
        &self,
        node: &Member,
        purpose: ChannelPurpose,
        timeout: Duration,
        send: impl Fn(PeerClient<Channel>) -> F,
    ) -> Result<T, CallError> {
        let client = || self.channels.client(node.record.rpc, purpose);
        self.call_once(node, timeout, async {
            match send(client()).await {
                Err(status) if !is_told(&status) && !is_timeout(&status) => send(client()).await,
                result => result,
            }
        })
        .await
    }

    pub(crate) async fn call_once<T>(
        &self,
        node: &Member,
        timeout: Duration,
        work: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, CallError> {
        let name = node.name.as_str();
        let result = tokio::select! {
            biased;
            () = self.reachability.until_ejected(name, node.generation) => {
                return Err(CallError::Unreachable(format!("{name}: does not answer health calls on {}", node.record.rpc)));
            }
            result = tokio::time::timeout(timeout, work) => result,
        };
        let late = || CallError::Late(format!("{name}: no response within {} ms", timeout.as_millis()));
        match result {
            Ok(Err(status)) if is_timeout(&status) => Err(late()),
            Ok(answer) => answer.map_err(|status| failure(name, &status)),
            Err(_) => Err(late()),
        }
    }

    /// A client for a request that cannot be repeated.
    pub(crate) fn client(&self, node: &Member, purpose: ChannelPurpose) -> PeerClient<Channel> {
        self.channels.client(node.record.rpc, purpose)
    }

    pub(crate) fn sign<T>(&self, message: T, timeout: Duration) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(timeout);
        peer_auth::sign(&self.ring, self.clock.now_ms(), request.metadata_mut());
        request
    }
}

/// Whether the status came from the peer. The transport creates statuses of its own: HTTP/2's ENHANCE_YOUR_CALM is
/// not a limit of the query. Such a status has a source.
fn is_told(status: &Status) -> bool {
    std::error::Error::source(status).is_none()
}

/// Whether the time of the call was over, on either side.
fn is_timeout(status: &Status) -> bool {
    let mut causes = std::iter::successors(std::error::Error::source(status), |e| e.source());
    causes.any(|e| e.is::<TimeoutExpired>())
        || is_told(status) && matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled)
}

fn failure(name: &str, status: &Status) -> CallError {
    let text = format!("{name}: {}", status.message());
    if status.metadata().contains_key(OVERLOADED_HEADER) {
        return CallError::Full(text);
    }
    match status.code() {
        Code::ResourceExhausted if is_told(status) => CallError::Limit(status.message().to_owned()),
        Code::Unauthenticated
        | Code::PermissionDenied
        | Code::InvalidArgument
        | Code::FailedPrecondition
        | Code::NotFound
        | Code::Unimplemented
            if is_told(status) =>
        {
            CallError::Refused(text)
        }
        _ => CallError::Unreachable(text),
    }
}

/// Chunk bytes that one select received from all nodes, and the limits: that of the query, and the memory of
/// this node.
#[derive(Debug)]
pub struct FetchBudget {
    bytes: AtomicU64,
    most: u64,
    memory: MemoryUse,
    refused: OnceLock<NoMemory>,
}

impl FetchBudget {
    /// Nothing received yet, with a limit in bytes.
    pub fn new(most: u64, memory: MemoryUse) -> Self {
        Self { bytes: AtomicU64::new(0), most, memory, refused: OnceLock::new() }
    }

    /// The error, if this node had no memory for a response.
    pub(crate) fn no_memory(&self) -> Option<NoMemory> {
        self.refused.get().copied()
    }

    /// Bytes that may still be received.
    pub fn remaining(&self) -> u64 {
        self.most.saturating_sub(self.bytes.load(Ordering::Relaxed))
    }

    /// Adds received bytes; false if a limit is exceeded.
    pub(crate) fn charge(&self, bytes: u64) -> bool {
        if let Err(e) = self.memory.add(bytes) {
            let _ = self.refused.set(e);
            return false;
        }
        self.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) <= self.most
    }
}

/// Reads a response to its end. If it fails before, its bytes stay counted: they were fetched.
async fn collect(
    stream: &mut tonic::Streaming<pb::SelectReply>,
    scope: &FragmentRequest,
    budget: &FetchBudget,
) -> Result<FragmentResponse, Status> {
    let mut answer = FragmentResponse::default();
    let mut ended = false;
    while let Some(reply) = stream.message().await? {
        let mut bytes = 0;
        for series in reply.series {
            let series = fragment_pb::series_from_pb(series).map_err(Status::data_loss)?;
            bytes += series.chunks.iter().map(|c| c.data.len() as u64).sum::<u64>();
            answer.series.push(series);
        }
        if !budget.charge(bytes) {
            return Err(Status::resource_exhausted(query_limit_text("bytes", budget.most, "max_bytes")));
        }
        if answer.series.len() as u64 > scope.series_max {
            return Err(Status::resource_exhausted(query_limit_text(
                "series",
                scope.series_max,
                "max_series",
            )));
        }
        if let Some(trailer) = reply.trailer {
            fragment_pb::merge_trailer(trailer, &mut answer).map_err(Status::data_loss)?;
            ended = true;
        }
    }
    if ended {
        Ok(answer)
    } else {
        Err(Status::unavailable("the connection closed before the response was complete"))
    }
}

/// Reads the rows of a part of a query. The inner error says why there are none.
async fn collect_rows(
    stream: &mut tonic::Streaming<pb::EvaluateReply>,
    scope: &FragmentRequest,
) -> Result<PushdownResult, Status> {
    let (mut rows, mut bytes) = (Vec::new(), 0);
    while let Some(reply) = stream.message().await? {
        for row in reply.rows {
            bytes += row.values.len() as u64;
            rows.push(pushdown_pb::row_from_pb(row).map_err(Status::data_loss)?);
        }
        if bytes > scope.bytes_max || rows.len() as u64 > scope.series_max {
            return Ok(Err("its result has too many rows".to_owned()));
        }
        if let Some(end) = reply.end {
            return Ok(pushdown_pb::end_from_pb(end, rows));
        }
    }
    Err(Status::unavailable("the connection closed before the response was complete"))
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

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
        let mut member = crate::testing::member("n", "b");
        member.record.rpc = annoyed().await;
        let answer = peers.report(&member, "x", Duration::from_secs(5)).await;
        assert!(matches!(answer, Err(CallError::Unreachable(_))), "{answer:?}");
    }
}
