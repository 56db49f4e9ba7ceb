//! The coordinator's requests to the leaves of other nodes, over gRPC. Limit: the size of a response is that of its
//! request.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use koios_cluster::{ClusterView, Member};
use koios_model::{Matcher, MemoryUse, NoMemory};
use koios_peer_calls::protocol::ExceededLimit;
use koios_peer_calls::{CallError, ChannelPurpose, Protobuf};
use koios_proto::peer as pb;
use tonic::{Code, Status};

use crate::coordinator::select::Coordinator;
use crate::leaf::small_selects::SmallSelect;
use crate::request::fragment::{FragmentRequest, FragmentResponse, LabelValues};
use crate::request::fragment_limits::{QueryLimit, SERIES_BYTES, chunk_memory_bytes};
use crate::request::fragment_pb;

impl Coordinator {
    /// Like `select_at`, on the stream for small calls. `None` if the node does not serve the fragment in this way.
    ///
    /// # Errors
    /// Why there is no response.
    pub(crate) async fn small_select_at(
        &self,
        view: &ClusterView,
        node: &Member,
        scope: &FragmentRequest,
        matchers: &[Matcher],
        labels_only: bool,
        budget: &FetchBudget,
    ) -> Result<Option<FragmentResponse>, CallError> {
        let request = pb::SmallSelectRequest {
            select: Some(select_request(node, 0, scope, matchers, labels_only)),
            node: view.me.clone(),
        };
        let request = Protobuf(request);
        let response = self.streams.call::<SmallSelect>(node, &request, scope.timeout).await?;
        let Some(Protobuf(pb::SmallSelectReply { reply: Some(reply) })) = response else {
            return Ok(None);
        };
        let mut answer = FragmentResponse::default();
        match add_reply(&mut answer, reply, scope, budget) {
            Err(status) if status.code() == Code::ResourceExhausted => {
                Err(CallError::Limit(ExceededLimit::from_status(&status)))
            }
            added => Ok(added.unwrap_or(false).then_some(answer)),
        }
    }

    /// Series of a fragment at `node`, within the timeout and what is left of the query's bytes.
    ///
    /// # Errors
    /// Why there is no response.
    pub(crate) async fn select_at(
        &self,
        node: &Member,
        ring_hash: u64,
        scope: &FragmentRequest,
        matchers: &[Matcher],
        labels_only: bool,
        budget: &FetchBudget,
    ) -> Result<FragmentResponse, CallError> {
        let timeout = scope.timeout;
        let request = select_request(node, ring_hash, scope, matchers, labels_only);
        self.peers
            .send(node, ChannelPurpose::Queries, timeout, |mut client| {
                let request = self.peers.sign(request.clone(), timeout);
                async move { collect(&mut client.select(request).await?.into_inner(), scope, budget).await }
            })
            .await
    }

    /// Label names or values of a fragment at `node`.
    ///
    /// # Errors
    /// Why there is no response.
    pub(crate) async fn label_values_at(
        &self,
        node: &Member,
        ring_hash: u64,
        scope: &FragmentRequest,
        name: &str,
        matchers: &[Matcher],
    ) -> Result<LabelValues, CallError> {
        let timeout = scope.timeout;
        let request = pb::LabelsRequest {
            scope: Some(fragment_pb::scope_to_pb(scope, node, ring_hash, timeout.as_millis() as u64)),
            matchers: fragment_pb::matchers_to_pb(matchers),
            name: name.to_owned(),
            limit: 0,
        };
        self.peers
            .send(node, ChannelPurpose::Queries, timeout, |mut client| {
                let request = self.peers.sign(request.clone(), timeout);
                async move {
                    let reply = client.labels(request).await?.into_inner();
                    let mut account = FragmentResponse::default();
                    let trailer = reply.trailer.ok_or_else(|| {
                        Status::data_loss("incomplete response: the gRPC trailer is missing")
                    })?;
                    fragment_pb::merge_trailer(trailer, &mut account).map_err(Status::data_loss)?;
                    Ok(LabelValues {
                        values: reply.values.into_iter().collect(),
                        served: account.served,
                        missing: account.missing,
                        moved: account.moved,
                    })
                }
            })
            .await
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
        self.charge_decoded(bytes, bytes)
    }

    /// The same for bytes that take more memory.
    fn charge_decoded(&self, bytes: u64, memory: u64) -> bool {
        if let Err(e) = self.memory.add(memory) {
            let _ = self.refused.set(e);
            return false;
        }
        self.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes) <= self.most
    }
}

fn select_request(
    node: &Member,
    ring_hash: u64,
    scope: &FragmentRequest,
    matchers: &[Matcher],
    labels_only: bool,
) -> pb::SelectRequest {
    pb::SelectRequest {
        scope: Some(fragment_pb::scope_to_pb(scope, node, ring_hash, scope.timeout.as_millis() as u64)),
        matchers: fragment_pb::matchers_to_pb(matchers),
        labels_only,
        takes_list: true,
    }
}

/// Adds a message to a response. Returns whether it had the trailer.
fn add_reply(
    answer: &mut FragmentResponse,
    mut reply: pb::SelectReply,
    scope: &FragmentRequest,
    budget: &FetchBudget,
) -> Result<bool, Status> {
    let list = fragment_pb::take_series(&mut reply).map_err(Status::data_loss)?;
    // The message stays, because the chunks refer to it.
    let labels: usize = list.tables.iter().map(|tables| 2 * tables.pairs.copied_bytes()).sum();
    let memory = labels as u64 + SERIES_BYTES * list.series.len() as u64 + chunk_memory_bytes(&list.chunks);
    let bytes = list.chunk_bytes();
    answer.series.append(list);
    if !budget.charge_decoded(bytes, memory) {
        return Err(QueryLimit::Bytes.of_query(budget.most).to_status());
    }
    if answer.series.series.len() as u64 > scope.series_max {
        return Err(QueryLimit::Series.of_query(scope.series_max).to_status());
    }
    let Some(trailer) = reply.trailer else { return Ok(false) };
    fragment_pb::merge_trailer(trailer, answer).map_err(Status::data_loss)?;
    Ok(true)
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
        ended |= add_reply(&mut answer, reply, scope, budget)?;
    }
    if ended {
        Ok(answer)
    } else {
        Err(Status::unavailable("the connection closed before the response was complete"))
    }
}
