//! The time in which one node sends a queue: how it begins, what a step is, and how it ends.
//!
//! A node begins a new term when the sender of the newest progress does not answer. Every request to a log carries the
//! progress, so a sender learns of a later term before it sends its next step. Nodes that cannot reach each other both
//! send, which repeats samples and loses none.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;

use super::backlog::BacklogReader;
use super::series_table::SeriesTable;
use super::{Cluster, FamilyMetadata, Queue, compute};
use crate::messages::{LogContent, LogReply, LogRequest};
use crate::records::Sample;
use crate::request::Delivery;
use crate::{Process, Progress, TimeRanges};

/// The last sender may have sent unconfirmed samples that are this much older than its progress, milliseconds.
const REPEATED_BEFORE_MS: i64 = 60_000;

/// Another node sends the queue now.
pub(super) struct Replaced;

/// The name of a node, its reply, and the data.
pub(super) type NodeReply = (String, LogReply, Vec<u8>);

/// The sender of a queue.
pub struct Session {
    pub(super) queue: Arc<Queue>,
    pub(super) cluster: Arc<dyn Cluster>,
    pub(super) progress: Progress,
    pub(super) table: SeriesTable,
    pub(super) delivery: Delivery,
    pub(super) backlog: BacklogReader,
    pub(super) metadata: FamilyMetadata,
    /// Times that become backlog when the logs are read next.
    pub(super) lost: TimeRanges,
}

impl Session {
    /// Makes the process `me` the sender, unless another one is.
    pub async fn begin(queue: Arc<Queue>, cluster: Arc<dyn Cluster>, me: &Process) -> Option<Self> {
        // Also nodes that seem to be down: this one may have been paused.
        let nodes = Vec::from_iter(cluster.nodes().into_iter().map(|(name, _)| name));
        let inquiry = queue.request(None, LogContent::Nothing);
        let replies = ask(&*cluster, nodes, &inquiry).await;
        let known = replies.iter().filter_map(|(_, reply, _)| reply.newer.as_ref());
        let newest = known.reduce(|a, b| if b.is_newer_than(a) { b } else { a }).cloned();
        let is_sender = |(node, reply, _): &NodeReply, sender: &Process| {
            reply.has_queue && *node == sender.node && reply.generation == sender.generation
        };
        if newest.as_ref().is_some_and(|p| p.sender != *me && replies.iter().any(|r| is_sender(r, &p.sender)))
        {
            let _ = cluster.ask(&me.node, &LogRequest { progress: newest, ..inquiry }).await;
            return None;
        }
        let now_ms = queue.clock.now_ms();
        let repeated_from = newest.as_ref().map(|last| last.reached_ms().saturating_sub(REPEATED_BEFORE_MS));
        let last = newest.unwrap_or(Progress { since_ms: now_ms, read_ms: now_ms, ..Progress::default() });
        let mut session = Self {
            cluster,
            lost: last.held.clone(),
            progress: Progress { term: last.term + 1, sender: me.clone(), step: 0, ..last },
            table: SeriesTable::new(queue.clone()),
            delivery: Delivery::new(queue.clone(), repeated_from),
            backlog: BacklogReader::default(),
            metadata: FamilyMetadata::new(&queue),
            queue,
        };
        session.ask_all(LogContent::Nothing).await.ok()?;
        session.read_sent().await.ok()?;
        Some(session)
    }

    /// Sends the next samples, which takes as long as the receiver fails. Returns the pause before the next step, or `None`
    /// if another node has become the sender.
    pub async fn step(&mut self) -> Option<Duration> {
        let before = self.progress.clone();
        let pause = if self.progress.stored_ranges().next().is_some() {
            self.send_backlog().await.ok()?
        } else {
            self.send_logs().await.ok()?
        };
        self.progress.held = self.lost.clone();
        if self.progress != before {
            self.progress.step += 1;
            self.ask_all(LogContent::Nothing).await.ok()?;
        }
        self.send_metadata().await;
        Some(pause)
    }

    /// Sends those of the samples that were not sent before, and returns their number.
    pub(super) async fn send(&mut self, samples: Vec<Sample>, is_backlog: bool) -> usize {
        let selection = compute(samples.len(), || self.table.select(samples));
        if self.queue.is_v2() {
            self.update_metadata(&selection).await;
        }
        let newest = self.delivery.send(&selection, &self.table, is_backlog).await;
        self.progress.newest_sent_ms = self.progress.newest_sent_ms.max(newest);
        selection.in_order.len()
    }

    pub(super) fn request(&self, wanted: LogContent) -> LogRequest {
        self.queue.request(Some(self.progress.clone()), wanted)
    }

    /// Gives the progress to the nodes that can answer. Returns their replies.
    pub(super) async fn ask_all(&self, wanted: LogContent) -> Result<Vec<NodeReply>, Replaced> {
        let replies = ask(&*self.cluster, self.answering(), &self.request(wanted)).await;
        if replies.iter().any(|(_, reply, _)| reply.newer.is_some()) {
            return Err(Replaced);
        }
        Ok(replies)
    }

    /// The replies of the nodes that answer a request that concerns no log.
    pub(super) async fn collect(&self, wanted: LogContent) -> Vec<NodeReply> {
        ask(&*self.cluster, self.answering(), &self.queue.request(None, wanted)).await
    }

    pub(super) fn answering(&self) -> Vec<String> {
        self.cluster.nodes().into_iter().filter_map(|(name, can_answer)| can_answer.then_some(name)).collect()
    }
}

/// The replies of the nodes that answer.
async fn ask(cluster: &dyn Cluster, nodes: Vec<String>, request: &LogRequest) -> Vec<NodeReply> {
    let results = join_all(Vec::from_iter(nodes.iter().map(|node| cluster.ask(node, request)))).await;
    let replies = nodes.into_iter().zip(results).filter_map(|(node, result)| {
        let (reply, data) = result.ok()?;
        Some((node, reply, data))
    });
    replies.collect()
}
