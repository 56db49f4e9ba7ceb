//! The coordinator's call to one holder, over gRPC: a step goes there and a reply comes back, each in frames.

use std::time::Duration;

use futures::SinkExt;
use futures::channel::mpsc;
use koios_cluster::Member;
use koios_peer_calls::{CallError, ChannelPurpose};
use koios_proto::peer as pb;
use tonic::{Status, Streaming};

use crate::coordinator::query_client::FetchBudget;
use crate::coordinator::select::Coordinator;
use crate::request::copies_wire::frames;
use crate::request::fragment_pb;
use crate::request::pushdown::PushdownRequest;
use crate::request::pushdown_pb::request_to_pb;

/// How long the end of a call is waited for. A call that is dropped before its end is reset, and a peer closes a
/// connection with too many resets.
const END_TIMEOUT: Duration = Duration::from_millis(20);

/// A call that waits for its next step.
pub(super) struct PeerCall {
    requests: mpsc::Sender<pb::HeadsRequest>,
    replies: Streaming<pb::HeadsReply>,
}

impl Coordinator {
    /// Begins a call with its first step, which must fit into one frame. Returns it with the reply.
    pub(super) async fn begin_call(
        &self,
        node: &Member,
        ring_hash: u64,
        request: &PushdownRequest,
        step: Vec<u8>,
        budget: &FetchBudget,
    ) -> Result<(PeerCall, Vec<u8>), CallError> {
        let timeout = request.scope.timeout;
        let scope = fragment_pb::scope_to_pb(&request.scope, node, ring_hash, timeout.as_millis() as u64);
        let first = pb::HeadsRequest { part: Some(request_to_pb(request, scope)), frame: step, last: true };
        self.peers
            .send(node, ChannelPurpose::Queries, timeout, |mut client| {
                let first = first.clone();
                async move {
                    let (mut requests, sent) = mpsc::channel(1);
                    requests.feed(first).await.map_err(|_| ended())?;
                    let replies = client.evaluate_heads(self.peers.sign(sent, timeout)).await?.into_inner();
                    let mut call = PeerCall { requests, replies };
                    let reply = call.receive(budget).await?;
                    Ok((call, reply))
                }
            })
            .await
    }
}

fn ended() -> Status {
    Status::unavailable("the connection closed before the response was complete")
}

impl PeerCall {
    /// Sends a step and returns its reply. The end of the requests goes with the last step, which saves waking the peer for it.
    pub(super) async fn ask(
        &mut self,
        step: Vec<u8>,
        is_last: bool,
        budget: &FetchBudget,
    ) -> Result<Vec<u8>, Status> {
        for (frame, last) in frames(step) {
            // The reply says why the peer has stopped reading.
            if self.requests.feed(pb::HeadsRequest { part: None, frame, last }).await.is_err() {
                break;
            }
        }
        if is_last {
            self.requests.close_channel();
        }
        self.receive(budget).await
    }

    async fn receive(&mut self, budget: &FetchBudget) -> Result<Vec<u8>, Status> {
        let mut message = Vec::new();
        loop {
            let pb::HeadsReply { frame: data, last: is_last } =
                self.replies.message().await?.ok_or_else(ended)?;
            if !budget.charge(data.len() as u64) {
                return Err(Status::resource_exhausted("the replies are too large"));
            }
            if message.is_empty() {
                message = data;
            } else {
                message.extend_from_slice(&data);
            }
            if is_last {
                return Ok(message);
            }
        }
    }

    /// Tells the peer that no step follows.
    pub(super) async fn end(self) {
        let Self { requests, mut replies } = self;
        drop(requests);
        let _ = tokio::time::timeout(END_TIMEOUT, replies.message()).await;
    }
}
