//! The coordinator's side of a pushdown over heads, over gRPC. Messages from a peer are checked.

use std::time::Duration;

use futures::SinkExt;
use futures::channel::mpsc;
use koios_chunk::SeriesCopy;
use koios_cluster::Member;
use koios_peer::{CallError, ChannelPurpose};
use koios_proto::peer as pb;
use tonic::{Status, Streaming};

use super::heads::{HeadAnswer, HeadExchange};
use crate::coordinator::select::Coordinator;
use crate::request::copies_pb::copies_from_pb;
use crate::request::fragment_pb;
use crate::request::pushdown::{CopyChoice, PushdownRequest};
use crate::request::pushdown_pb;

impl Coordinator {
    /// Asks `node` which copies of series it has, then has it evaluate some and send others.
    ///
    /// # Errors
    /// Why there is no response.
    pub(super) async fn evaluate_heads_at(
        &self,
        node: &Member,
        ring_hash: u64,
        part: &PushdownRequest,
        exchange: HeadExchange,
        timeout: Duration,
    ) -> Result<HeadAnswer, CallError> {
        let scope = fragment_pb::scope_to_pb(&part.scope, node, ring_hash, timeout.as_millis() as u64);
        let part_pb = pushdown_pb::request_to_pb(part, scope);
        self.peers
            .send_once(node, timeout, async {
                let mut client = self.peers.client(node, ChannelPurpose::Queries);
                let (mut to, requests) = mpsc::channel(1);
                let gone = |_| Status::unavailable("the call ended");
                to.send(pb::HeadsRequest { part: Some(part_pb), choice: None }).await.map_err(gone)?;
                let mut replies =
                    client.evaluate_heads(self.peers.sign(requests, timeout)).await?.into_inner();
                let copies = match copies(&mut replies, part.scope.series_max).await? {
                    Ok(copies) => copies,
                    Err(declined) => return Ok((Err(declined), Vec::new())),
                };
                // If the receiver is gone, another node declined.
                if exchange.copies.send(copies).is_err() {
                    return Ok((Err("another holder declined".to_owned()), Vec::new()));
                }
                let Ok(CopyChoice { evaluate, send }) = exchange.choice.await else {
                    return Ok((Err("another holder declined".to_owned()), Vec::new()));
                };
                let choice = Some(pb::CopyChoice { evaluate: evaluate.0, send: send.0 });
                to.send(pb::HeadsRequest { part: None, choice }).await.map_err(gone)?;
                answer(&mut replies, part).await
            })
            .await
    }
}

async fn copies(
    replies: &mut Streaming<pb::HeadsReply>,
    most: u64,
) -> Result<Result<Vec<SeriesCopy>, String>, Status> {
    let (mut copies, mut times) = (Vec::new(), Vec::new());
    while let Some(reply) = replies.message().await? {
        let Some(part) = reply.copies else { break };
        if !part.declined.is_empty() {
            return Ok(Err(part.declined));
        }
        copies_from_pb(&part, &mut times, &mut copies).map_err(Status::data_loss)?;
        if copies.len() as u64 > most {
            return Ok(Err("its copies are too many".to_owned()));
        }
        if part.last {
            return Ok(Ok(copies));
        }
    }
    Err(Status::unavailable("the connection closed before the response was complete"))
}

async fn answer(
    replies: &mut Streaming<pb::HeadsReply>,
    part: &PushdownRequest,
) -> Result<HeadAnswer, Status> {
    let (mut rows, mut series, mut bytes) = (Vec::new(), Vec::new(), 0);
    while let Some(reply) = replies.message().await? {
        for row in reply.rows {
            bytes += row.values.len() as u64;
            rows.push(pushdown_pb::row_from_pb(row).map_err(Status::data_loss)?);
        }
        for s in reply.series {
            bytes += s.chunks.iter().map(|c| c.data.len() as u64).sum::<u64>();
            series.push(fragment_pb::series_from_pb(s).map_err(Status::data_loss)?);
        }
        if bytes > part.scope.bytes_max || (rows.len() + series.len()) as u64 > part.scope.series_max {
            return Ok((Err("its answer is too large".to_owned()), Vec::new()));
        }
        if let Some(end) = reply.end {
            return Ok((pushdown_pb::end_from_pb(end, rows), series));
        }
    }
    Err(Status::unavailable("the connection closed before the response was complete"))
}
