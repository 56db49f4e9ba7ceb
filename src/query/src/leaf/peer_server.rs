//! The gRPC service for peers.
//!
//! Owns the checks of the caller (token and cluster name) and of the addressee (this node, since its last start), and
//! cuts responses into messages. Does not plan: it serves the fragment it is asked for and says what it could not
//! serve. When many requests come at once they wait for their turn (`request_admission`), as long as their senders do.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use koios_chunk::SeriesChunks;
use koios_cluster::KeyRing;
use koios_model::{Clock, Matcher};
use koios_proto::peer as pb;
use koios_proto::peer::peer_server::{Peer, PeerServer};
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

use crate::leaf::head_server;
use crate::leaf::local_querier::LocalQuerier;
use crate::leaf::request_admission::{RequestAdmission, RequestPermit};
use crate::leaf::request_queue::RequestKind;
use crate::request::fragment::{FragmentRequest, FragmentResponse, SeriesForm};
use crate::request::fragment_pb;
use crate::request::peer_auth;
use crate::request::peer_protocol::{
    FRONTEND, HEALTH, MESSAGE_BYTES_MAX, REPORT_BYTES_MAX, health_report, overloaded_status, status,
};
use crate::request::pushdown::PushdownResult;
use crate::request::pushdown_pb;
use crate::stats::CoordinatorStats;
use crate::traits::{NodeReports, ReplicaWriter};

/// A message is sent when it has this many bytes of chunks.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_SERIES: usize = 2000;
/// How long a request waits until this node has applied the deletions that it missed. It takes a moment after
/// the node has found its peers.
const CATCH_UP_PATIENCE: Duration = Duration::from_secs(3);
/// Requests of peers served at the same time. Others wait.
pub const REQUESTS_MAX: usize = 64;
/// Batches of pushed samples written at the same time; each is at most one message. Others wait.
pub const WRITES_MAX: usize = 64;
/// How long a batch is of use to its sender. Afterwards there must be time to send it to another node.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);
/// The most time that a peer can give a request.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// The gRPC service for peers.
pub struct PeerService {
    /// This node's name.
    pub node: String,
    /// Its generation: the number of this start.
    pub generation: u64,
    /// Keys of the cluster.
    pub ring: Arc<KeyRing>,
    /// Clock for the validity of tokens.
    pub clock: Arc<dyn Clock>,
    /// This node's data.
    pub parts: LocalQuerier,
    /// True as soon as this node has deleted what its peers deleted while it was away.
    pub caught_up: watch::Receiver<bool>,
    /// Reports and administrative actions.
    pub reports: Arc<dyn NodeReports>,
    /// Writes pushed samples; `None` when this node takes none.
    pub replica_writer: Option<Arc<dyn ReplicaWriter>>,
    /// Pushed batches that are written or wait.
    pub writes: Arc<RequestAdmission>,
}

impl PeerService {
    /// The tonic service.
    pub fn into_server(self) -> PeerServer<Self> {
        PeerServer::new(self)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(REPORT_BYTES_MAX)
    }

    /// Waits for the turn of a request. If it does not come in time another node may be free. Nodes of older versions
    /// take that for an unreachable peer.
    async fn admit(
        &self,
        peer: SocketAddr,
        kind: RequestKind,
        timeout: Duration,
    ) -> Result<RequestPermit, Status> {
        self.parts.peer_requests.admit(peer, kind, timeout).await.map_err(|why| {
            CoordinatorStats::count(&self.parts.served.full);
            overloaded_status(format!("{} is overloaded: {why}", self.node))
        })
    }

    fn authenticate<T>(&self, request: &Request<T>) -> Result<(), Status> {
        peer_auth::verify(&self.ring, self.clock.now_ms(), request.metadata())
    }

    /// Checks that the request is for this node since its last start.
    fn check_addressee(&self, node: &str, generation: u64) -> Result<(), Status> {
        if node == self.node && generation == self.generation {
            return Ok(());
        }
        Err(Status::unavailable(format!(
            "request for node {node} (generation {generation}) arrived at {} (generation {}): the node \
                 restarted, or its address was reused",
            self.node, self.generation
        )))
    }

    /// Waits until this node's data may be read.
    async fn wait_until_caught_up(&self) -> Result<(), Status> {
        let mut caught_up = self.caught_up.clone();
        let waited = tokio::time::timeout(CATCH_UP_PATIENCE, caught_up.wait_for(|done| *done)).await;
        waited.map(drop).map_err(|_| {
            Status::unavailable(format!(
                "{} is starting and does not know yet which series were deleted meanwhile",
                self.node
            ))
        })
    }

    fn decode_request(
        &self,
        scope: Option<pb::Scope>,
        matchers: &[pb::Matcher],
    ) -> Result<(FragmentRequest, Vec<Matcher>, Duration), Status> {
        let scope = scope.ok_or_else(|| Status::invalid_argument("no scope"))?;
        self.check_addressee(&scope.node, scope.generation)?;
        let timeout = Duration::from_millis(scope.deadline_ms).min(TIMEOUT_MAX);
        let scope = fragment_pb::scope_from_pb(&scope).map_err(Status::invalid_argument)?;
        let matchers = fragment_pb::matchers_from_pb(matchers).map_err(Status::invalid_argument)?;
        Ok((scope, matchers, timeout))
    }
}

/// The address from which a request came. Each peer has one connection for queries and one for writes.
fn sender<T>(request: &Request<T>) -> SocketAddr {
    request.remote_addr().unwrap_or_else(|| SocketAddr::from(([0; 4], 0)))
}

type EvaluateStream = std::pin::Pin<Box<dyn Stream<Item = Result<pb::EvaluateReply, Status>> + Send>>;
type FromHeads = std::pin::Pin<Box<dyn Stream<Item = Result<pb::HeadsReply, Status>> + Send>>;
type SelectStream = std::pin::Pin<Box<dyn Stream<Item = Result<pb::SelectReply, Status>> + Send>>;

#[tonic::async_trait]
impl Peer for PeerService {
    type SelectStream = SelectStream;

    async fn select(&self, request: Request<pb::SelectRequest>) -> Result<Response<SelectStream>, Status> {
        self.authenticate(&request)?;
        self.wait_until_caught_up().await?;
        let (peer, request) = (sender(&request), request.into_inner());
        let (mut scope, matchers, timeout) = self.decode_request(request.scope, &request.matchers)?;
        let permit = self.admit(peer, self.parts.request_kind(&scope, &matchers), timeout).await?;
        scope.timeout = permit.time_left();
        let form = if request.labels_only { SeriesForm::Labels } else { SeriesForm::Chunks };
        let answer = self.parts.select(&scope, matchers, form).await.map_err(|e| status(&e))?;
        let replies = response_messages(answer).map(move |r| {
            let _held = &permit;
            Ok(r)
        });
        Ok(Response::new(Box::pin(futures::stream::iter(replies))))
    }

    type EvaluateStream = EvaluateStream;

    async fn evaluate(
        &self,
        request: Request<pb::EvaluateRequest>,
    ) -> Result<Response<EvaluateStream>, Status> {
        self.authenticate(&request)?;
        self.wait_until_caught_up().await?;
        let (peer, mut request) = (sender(&request), request.into_inner());
        let (scope, _, timeout) = self.decode_request(request.scope.take(), &[])?;
        let part = pushdown_pb::request_from_pb(request, scope).map_err(Status::invalid_argument)?;
        let permit = self.admit(peer, RequestKind::Blocks, timeout).await?;
        let evaluated = self.parts.evaluate(&part).await.map_err(|e| status(&e))?;
        let replies = row_batches(evaluated).map(move |r| {
            let _held = &permit;
            Ok(r)
        });
        Ok(Response::new(Box::pin(futures::stream::iter(replies))))
    }

    type EvaluateHeadsStream = FromHeads;

    async fn evaluate_heads(
        &self,
        request: Request<Streaming<pb::HeadsRequest>>,
    ) -> Result<Response<FromHeads>, Status> {
        self.authenticate(&request)?;
        self.wait_until_caught_up().await?;
        let (peer, mut requests) = (sender(&request), request.into_inner());
        let first = requests.message().await?.and_then(|r| r.part);
        let mut part = first.ok_or_else(|| Status::invalid_argument("no part of a query"))?;
        let (scope, _, timeout) = self.decode_request(part.scope.take(), &[])?;
        let part = pushdown_pb::request_from_pb(part, scope).map_err(Status::invalid_argument)?;
        // Only selectors of many series are evaluated in this way.
        let permit = self.admit(peer, RequestKind::Head, timeout).await?;
        Ok(Response::new(Box::pin(head_server::serve(self.parts.clone(), part, requests, permit).await?)))
    }

    async fn labels(&self, request: Request<pb::LabelsRequest>) -> Result<Response<pb::LabelsReply>, Status> {
        self.authenticate(&request)?;
        self.wait_until_caught_up().await?;
        let (peer, request) = (sender(&request), request.into_inner());
        let (mut scope, matchers, timeout) = self.decode_request(request.scope, &request.matchers)?;
        let permit = self.admit(peer, self.parts.request_kind(&scope, &matchers), timeout).await?;
        scope.timeout = permit.time_left();
        let words = self.parts.label_values(&scope, request.name, matchers).await.map_err(|e| status(&e))?;
        let trailer = fragment_pb::trailer_to_pb(&words.served, &words.missing, &words.moved, Vec::new());
        Ok(Response::new(pb::LabelsReply { values: words.values, trailer: Some(trailer) }))
    }

    async fn report(&self, request: Request<pb::ReportRequest>) -> Result<Response<pb::ReportReply>, Status> {
        self.authenticate(&request)?;
        let kind = request.into_inner().kind;
        if kind == HEALTH {
            return Ok(Response::new(pb::ReportReply { body: health_report(&self.parts.health()) }));
        }
        if let Some(request) = kind.strip_prefix(FRONTEND) {
            self.wait_until_caught_up().await?;
            let body = self.reports.answer_frontend(request).await.map_err(Status::failed_precondition)?;
            return Ok(Response::new(pb::ReportReply { body }));
        }
        if let Some(body) = self.reports.slow_report(&kind).await {
            return Ok(Response::new(pb::ReportReply { body: body.map_err(Status::failed_precondition)? }));
        }
        let body =
            self.reports.report(&kind).ok_or_else(|| Status::not_found(format!("no report {kind:?}")))?;
        Ok(Response::new(pb::ReportReply { body: body.into_bytes() }))
    }

    async fn act(&self, request: Request<pb::ActRequest>) -> Result<Response<pb::ActReply>, Status> {
        self.authenticate(&request)?;
        self.reports
            .run_admin_action(&request.into_inner().body)
            .await
            .map_err(Status::failed_precondition)?;
        Ok(Response::new(pb::ActReply {}))
    }

    async fn write(&self, request: Request<pb::WriteRequest>) -> Result<Response<pb::WriteReply>, Status> {
        self.authenticate(&request)?;
        let (peer, request) = (sender(&request), request.into_inner());
        self.check_addressee(&request.node, request.generation)?;
        let not_now = |why: String| Ok(Response::new(pb::WriteReply { outcome: Vec::new(), not_now: why }));
        let Some(replica_writer) = &self.replica_writer else {
            return not_now("does not accept remote write: its role `receive` is off".to_owned());
        };
        let _permit = match self.writes.admit(peer, RequestKind::Small, WRITE_TIMEOUT).await {
            Ok(permit) => permit,
            Err(why) => return not_now(format!("overloaded: {why}")),
        };
        match replica_writer.write(request.batch, request.one_zone).await {
            Ok(outcome) => Ok(Response::new(pb::WriteReply { outcome, not_now: String::new() })),
            Err(why) => not_now(why),
        }
    }
}

/// Splits rows into messages; the last one has the end marker.
pub(crate) fn row_batches(evaluated: PushdownResult) -> impl Iterator<Item = pb::EvaluateReply> {
    let (rows, end) = pushdown_pb::end_to_pb(evaluated);
    let (mut rows, mut end) = (rows.into_iter().peekable(), Some(end));
    std::iter::from_fn(move || {
        end.as_ref()?;
        let mut reply = pb::EvaluateReply::default();
        let mut bytes = 0;
        while bytes < BATCH_BYTES && reply.rows.len() < BATCH_SERIES {
            let Some(row) = rows.next() else { break };
            bytes += row.values.len() * 8 + 16;
            reply.rows.push(pushdown_pb::row_to_pb(row));
        }
        if rows.peek().is_none() {
            reply.end = end.take();
        }
        Some(reply)
    })
}

/// Splits a response into messages; the last one has the trailer.
fn response_messages(answer: FragmentResponse) -> impl Iterator<Item = pb::SelectReply> {
    let trailer = fragment_pb::trailer_to_pb(&answer.served, &answer.missing, &answer.moved, answer.warnings);
    let trailer = pb::Trailer { split_into: answer.split, ..trailer };
    let replies = series_batches(answer.series).map(|series| pb::SelectReply { series, trailer: None });
    replies.chain(std::iter::once(pb::SelectReply { series: Vec::new(), trailer: Some(trailer) }))
}

/// Splits series into messages.
pub(crate) fn series_batches(series: Vec<SeriesChunks>) -> impl Iterator<Item = Vec<pb::Series>> {
    let mut series = series.into_iter().peekable();
    std::iter::from_fn(move || {
        series.peek()?;
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while bytes < BATCH_BYTES && batch.len() < BATCH_SERIES {
            let Some(s) = series.next() else { break };
            bytes += s.chunks.iter().map(|c| c.data.len() + 16).sum::<usize>();
            batch.push(fragment_pb::series_to_pb(s));
        }
        Some(batch)
    })
}
