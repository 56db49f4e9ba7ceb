//! The coordinator's requests to the leaves of other nodes, over gRPC. Limit: the size of a response is that of its
//! request.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use koios_cluster::Member;
use koios_model::{Matcher, MemoryUse, NoMemory};
use koios_peer::{CallError, ChannelPurpose};
use koios_proto::peer as pb;
use tonic::Status;

use crate::coordinator::select::Coordinator;
use crate::request::fragment::{FragmentRequest, FragmentResponse, LabelValues};
use crate::request::fragment_limits::query_limit_text;
use crate::request::pushdown::{PushdownRequest, PushdownResult};
use crate::request::{fragment_pb, pushdown_pb};

impl Coordinator {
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
        let request = pb::SelectRequest {
            scope: Some(fragment_pb::scope_to_pb(scope, node, ring_hash, timeout.as_millis() as u64)),
            matchers: fragment_pb::matchers_to_pb(matchers),
            labels_only,
        };
        self.peers
            .send(node, ChannelPurpose::Queries, timeout, |mut client| {
                let request = self.peers.sign(request.clone(), timeout);
                async move { collect(&mut client.select(request).await?.into_inner(), scope, budget).await }
            })
            .await
    }

    /// Has `node` evaluate a part of a query. The inner error says why it declines.
    ///
    /// # Errors
    /// Why there is no response.
    pub(crate) async fn evaluate_at(
        &self,
        node: &Member,
        ring_hash: u64,
        part: &PushdownRequest,
        timeout: Duration,
    ) -> Result<PushdownResult, CallError> {
        let scope = fragment_pb::scope_to_pb(&part.scope, node, ring_hash, timeout.as_millis() as u64);
        let request = pushdown_pb::request_to_pb(part, scope);
        self.peers.send(node, ChannelPurpose::Queries, timeout, |mut client| {
            let request = self.peers.sign(request.clone(), timeout);
            async move { collect_rows(&mut client.evaluate(request).await?.into_inner(), &part.scope).await }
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
                        values: reply.values,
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
