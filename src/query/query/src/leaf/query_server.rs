//! Serves the parts of queries for peers, over gRPC.
//!
//! Cuts responses into messages. Does not plan: it serves the requested fragment and says what it could not serve. When
//! many requests come at once they wait for their turn (`request_admission`), as long as their senders do.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use koios_model::Matcher;
use koios_peer_calls::protocol::overloaded_status;
use koios_peer_calls::{Addressee, CallRefusal, PeerCalls, QueryService, Replies, health_calls, sender};
use koios_proto::peer as pb;
use koios_scheduler::request_admission::RequestPermit;
use koios_scheduler::request_queue::RequestKind;
use koios_tenant::{TenantScope, names::selected_mark};
use tokio::sync::watch;
use tonic::{Request, Status, Streaming};

use crate::leaf::head_server;
use crate::leaf::local_querier::LocalQuerier;
use crate::request::fragment::{FragmentRequest, FragmentResponse, LabelValues, SeriesForm};
use crate::request::status::status;
use crate::request::{fragment_pb, pushdown_pb};
use crate::stats::count;

/// A message is sent when it has this many bytes of chunks.
const BATCH_BYTES: usize = 1 << 20;
const BATCH_SERIES: usize = 2000;
/// How long a request waits until this node has applied the deletions that it missed. It takes a moment after
/// the node has found its peers.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// Requests of peers served at the same time. Others wait.
pub const REQUESTS_MAX: usize = 64;
/// The most time that a peer can give a request.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

/// Serves the parts of queries for peers.
pub struct QueryServer {
    addressee: Addressee,
    pub(super) local_querier: LocalQuerier,
    caught_up: watch::Receiver<bool>,
}

impl QueryServer {
    /// Serves the data of `local_querier`, and answers health calls with its state. `caught_up` is true as soon as this node
    /// has deleted what its peers deleted while it was away.
    pub fn new(
        addressee: Addressee,
        local_querier: LocalQuerier,
        caught_up: watch::Receiver<bool>,
        calls: &PeerCalls,
    ) -> Arc<Self> {
        let reporter = local_querier.clone();
        health_calls::register(calls, move || reporter.health());
        Arc::new(Self { addressee, local_querier, caught_up })
    }

    /// Waits for the turn of a request, and sets its timeout to what is left. Returns the data of this node, read in the share
    /// of the tenant with this mark. The default tenant has no mark, and its work is ranked only by the time that it has used.
    ///
    /// If the turn does not come in time another node may be free.
    pub(super) async fn admit(
        &self,
        peer: SocketAddr,
        mark: Option<&str>,
        kind: RequestKind,
        scope: &mut FragmentRequest,
    ) -> Result<(RequestPermit, Cow<'_, LocalQuerier>), Status> {
        let (data, sender) = (&self.local_querier, (peer, scope.requester.of_tenant(mark)));
        let permit = data.peer_requests.admit(sender, kind, scope.timeout).await.map_err(|why| {
            count(&data.served.full);
            overloaded_status(format!("{} is overloaded: {why}", self.addressee.node))
        })?;
        scope.timeout = permit.time_left();
        let pool = mark.and_then(|mark| data.pool.for_tenant(mark));
        Ok((
            permit,
            pool.map_or(Cow::Borrowed(data), |pool| Cow::Owned(LocalQuerier { pool, ..data.clone() })),
        ))
    }

    /// Whether this node's data may be read.
    pub(super) fn is_caught_up(&self) -> bool {
        *self.caught_up.borrow()
    }

    /// Waits until this node's data may be read.
    ///
    /// # Errors
    /// `Unavailable` if the node does not catch up in time.
    pub async fn wait_until_caught_up(&self) -> Result<(), CallRefusal> {
        let mut caught_up = self.caught_up.clone();
        let waited = tokio::time::timeout(CATCH_UP_TIMEOUT, caught_up.wait_for(|done| *done)).await;
        waited.map(drop).map_err(|_| {
            CallRefusal::Unavailable(format!(
                "{} is starting and does not know yet which series were deleted meanwhile",
                self.addressee.node
            ))
        })
    }

    pub(super) fn decode_request(
        &self,
        scope: Option<pb::Scope>,
        matchers: &[pb::Matcher],
    ) -> Result<(FragmentRequest, Vec<Matcher>), Status> {
        let scope = scope.ok_or_else(|| Status::invalid_argument("no scope"))?;
        self.addressee.check(&scope.node, scope.generation)?;
        let timeout = Duration::from_millis(scope.deadline_ms).min(TIMEOUT_MAX);
        let scope = fragment_pb::scope_from_pb(&scope).map_err(Status::invalid_argument)?;
        let matchers = fragment_pb::matchers_from_pb(matchers).map_err(Status::invalid_argument)?;
        Ok((FragmentRequest { timeout, ..scope }, matchers))
    }
}

fn unavailable(refusal: CallRefusal) -> Status {
    Status::unavailable(refusal.to_string())
}

#[tonic::async_trait]
impl QueryService for QueryServer {
    async fn select(&self, request: Request<pb::SelectRequest>) -> Result<Replies<pb::SelectReply>, Status> {
        self.wait_until_caught_up().await.map_err(unavailable)?;
        let (peer, request) = (sender(&request), request.into_inner());
        let (mut scope, matchers) = self.decode_request(request.scope, &request.matchers)?;
        let kind = self.local_querier.request_kind(&scope, &matchers);
        let (permit, querier) = self.admit(peer, selected_mark(&matchers), kind, &mut scope).await?;
        let form = if request.labels_only { SeriesForm::Labels } else { SeriesForm::Chunks };
        let answer = querier.select(&scope, matchers, form).await.map_err(|e| status(&e))?;
        let replies = response_messages(answer).map(move |r| {
            let _held = &permit;
            Ok(r)
        });
        Ok(Box::pin(futures::stream::iter(replies)))
    }

    async fn evaluate_heads(
        &self,
        request: Request<Streaming<pb::HeadsRequest>>,
    ) -> Result<Replies<pb::HeadsReply>, Status> {
        self.wait_until_caught_up().await.map_err(unavailable)?;
        let (peer, mut requests) = (sender(&request), request.into_inner());
        let mut first = requests.message().await?.unwrap_or_default();
        let mut part = first.part.take().ok_or_else(|| Status::invalid_argument("no part of a query"))?;
        let (scope, _) = self.decode_request(part.scope.take(), &[])?;
        let mut part = pushdown_pb::request_from_pb(part, scope).map_err(Status::invalid_argument)?;
        // Only selectors of many series are read in this way.
        let kind = if self.local_querier.reads_blocks(&part.scope) {
            RequestKind::Blocks
        } else {
            RequestKind::Head
        };
        let mark = part.reader.tenants.as_deref().and_then(TenantScope::mark);
        let (permit, querier) = self.admit(peer, mark, kind, &mut part.scope).await?;
        Ok(Box::pin(head_server::serve(querier.into_owned(), part, first.frame, requests, permit)))
    }

    async fn labels(&self, request: Request<pb::LabelsRequest>) -> Result<pb::LabelsReply, Status> {
        self.wait_until_caught_up().await.map_err(unavailable)?;
        let (peer, request) = (sender(&request), request.into_inner());
        let (mut scope, matchers) = self.decode_request(request.scope, &request.matchers)?;
        let kind = self.local_querier.request_kind(&scope, &matchers);
        let (_permit, querier) = self.admit(peer, selected_mark(&matchers), kind, &mut scope).await?;
        let LabelValues { values, served, missing, moved } =
            querier.label_values(&scope, request.name, matchers).await.map_err(|e| status(&e))?;
        let trailer =
            fragment_pb::trailer_to_pb(&FragmentResponse { served, missing, moved, ..Default::default() });
        Ok(pb::LabelsReply { values: values.to_vec(), trailer: Some(trailer) })
    }
}

/// Splits a response into messages; the last one has the trailer.
fn response_messages(answer: FragmentResponse) -> impl Iterator<Item = pb::SelectReply> {
    let (mut trailer, list) = (Some(fragment_pb::trailer_to_pb(&answer)), answer.series);
    let mut next = 0;
    std::iter::from_fn(move || {
        trailer.as_ref()?;
        let (from, mut bytes) = (next, 0);
        while bytes < BATCH_BYTES && next < list.series.len().min(from + BATCH_SERIES) {
            bytes += list.chunks_of(&list.series[next]).iter().map(|c| c.data.len() + 16).sum::<usize>();
            next += 1;
        }
        let trailer = trailer.take_if(|_| next == list.series.len());
        Some(pb::SelectReply { trailer, ..fragment_pb::reply_to_pb(&list, &list.series[from..next]) })
    })
}
