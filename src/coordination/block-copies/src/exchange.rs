//! The calls between nodes that copy blocks, on both sides.
//!
//! A sender asks how much of a block a node has (`copy`) or which samples it lacks (`lacking_samples`), streams each file
//! (`copy_file`), and has the block verified (`copy_end`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use futures::stream;
use koios_cluster::{Gossip, Member, TimeRange};
use koios_deletion::Deletions;
use koios_ledger::{Event, Scope};
use koios_node_storage::removed_blocks::KeptBlock;
use koios_peer_calls::{CallRefusal, Frames, PeerCalls, PeerClients};
use koios_query::Querier;
use koios_store::own_blocks::ClusterIdentity;
use koios_telemetry::Registry;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use crate::error::CopyError;
use crate::kept_copies::KeepCall;
use crate::placement::Connect;
use crate::protocol::{
    CopyAlone, CopyEnd, CopyFile, CopyOffer, CopyState, CopyTarget, Holdings, HoldingsRequest, PART_BYTES,
};
use crate::receiver::CopyReceiver;
use crate::sender::{CopyStats, PART_TIMEOUT};

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// A batch takes a fraction of a second, but the receiver may be busy.
const HOLDINGS_TIMEOUT: Duration = Duration::from_secs(120);
/// The receiver reads a whole block, to verify it.
pub(crate) const VERIFY_TIMEOUT: Duration = Duration::from_secs(1800);

koios_peer_calls::peer_call! {
    OfferCall = Read("copy", CopyOffer) -> CopyState;
    HoldingsCall = Read("lacking_samples", HoldingsRequest) -> Holdings;
    /// The name under which the previous release sends a summary.
    SummaryCall = Read("lacking_series", HoldingsRequest) -> Holdings;
    FileCall = Action("copy_file", CopyFile) -> ();
    EndCall = Action("copy_end", EndRequest) -> ();
    AloneCall = Action("copy_alone", CopyAlone) -> ();
}

#[derive(Serialize, Deserialize)]
struct EndRequest {
    #[serde(flatten)]
    end: CopyEnd,
    /// See `PeerTarget::deletions`.
    deletions: Option<BTreeSet<String>>,
}

/// Sends copies to peers, and takes theirs.
pub struct CopyExchange {
    /// Puts received blocks into the bucket.
    pub receiver: CopyReceiver,
    /// Connections of their own, so that copying does not delay requests.
    pub peers: Arc<PeerClients>,
    /// The usual connections, for comparisons: their calls end as soon as a node stops answering health calls.
    pub checked_peers: Arc<PeerClients>,
    /// The deletions that a copy may have missed.
    pub deletions: Arc<Deletions>,
    /// The gossip service.
    pub gossip: Arc<Gossip>,
    /// Says what queries would miss.
    pub querier: Arc<Querier>,
    /// The identity of the cluster.
    pub cluster: ClusterIdentity,
    /// Counters of sent copies.
    pub stats: Arc<CopyStats>,
}

impl CopyExchange {
    /// Answers the calls of senders.
    pub fn register(self: &Arc<Self>, calls: &PeerCalls) {
        self.register_backup(calls);
        self.follow_kept(calls);
        let exchange = self.clone();
        calls.register_blocking::<OfferCall>(move |offer| Ok(exchange.receiver.offer(&offer)));
        let exchange = self.clone();
        calls.register::<HoldingsCall, _>(move |request| exchange.clone().holdings(request));
        let exchange = self.clone();
        calls.register::<SummaryCall, _>(move |request| exchange.clone().holdings(request));
        let exchange = self.clone();
        calls.register_stream::<FileCall, _>(move |file, frames| exchange.clone().receive_file(file, frames));
        let exchange = self.clone();
        calls.register::<EndCall, _>(move |request| exchange.clone().end_copy(request));
        let exchange = self.clone();
        calls.register_blocking::<AloneCall>(move |alone| exchange.declare(alone));
    }

    /// Connects to peers that accept copies.
    pub fn connector(self: &Arc<Self>) -> Connect {
        let exchange = self.clone();
        Arc::new(move |member| Arc::new(exchange.target(member, None)))
    }

    /// With `kept`, the peer keeps the block for an undo.
    pub(crate) fn target(&self, member: &Arc<Member>, kept: Option<KeptBlock>) -> PeerTarget {
        PeerTarget {
            peers: self.peers.clone(),
            checked_peers: self.checked_peers.clone(),
            member: member.clone(),
            deletions: self.deletions.applied(),
            kept,
        }
    }

    /// Exports metrics about copies to other nodes.
    pub fn export(self: &Arc<Self>, registry: &Registry) {
        let exchange = self.clone();
        registry.collector(move |e| {
            let ranges = exchange.receiver.storage.ledger.lock().unreplicated().node.len();
            let backlog = exchange.gossip.record().copies.and_then(|c| c.backlog).unwrap_or_default();
            for (name, help, value) in [
                (
                    "koios_single_copy_ranges",
                    "Number of time ranges of which only this node may have a copy.",
                    ranges as u64,
                ),
                (
                    "koios_single_copy_bytes",
                    "Size of the blocks that this node still copies because no other node has them.",
                    backlog.bytes,
                ),
            ] {
                e.gauge(name, help, &[], value as f64);
            }
            for (name, help, counter) in [
                (
                    "koios_block_copies_total",
                    "Total number of copies of blocks that other nodes accepted.",
                    &exchange.stats.copies,
                ),
                (
                    "koios_block_copies_failed_total",
                    "Total number of copies of blocks that a node did not accept.",
                    &exchange.stats.failed,
                ),
                (
                    "koios_block_copy_bytes_total",
                    "Total bytes of block copies sent to other nodes.",
                    &exchange.stats.bytes,
                ),
            ] {
                e.counter(name, help, &[], counter.load(Ordering::Relaxed) as f64);
            }
        });
    }

    async fn holdings(self: Arc<Self>, request: HoldingsRequest) -> Result<Holdings, CallRefusal> {
        self.receiver.holdings(request).await.map_err(CallRefusal::failed)
    }

    /// Writes each frame as a part. What has arrived stays when the stream breaks off.
    async fn receive_file(self: Arc<Self>, file: CopyFile, mut frames: Frames) -> Result<(), CallRefusal> {
        let mut part = file.start;
        while let Some(data) = frames.next().await? {
            let end = part.offset.saturating_add(data.len() as u64);
            if end > file.size {
                return Err(CallRefusal::Failed(format!("{} is longer than {} bytes", part.file, file.size)));
            }
            self.receiver.part(part.clone(), data).await.map_err(CallRefusal::failed)?;
            part.offset = end;
        }
        if part.offset != file.size {
            return Err(CallRefusal::Failed(format!(
                "{} ends after {} of {} bytes",
                part.file, part.offset, file.size
            )));
        }
        Ok(())
    }

    /// Puts a received block into the bucket, after the deletions that its sender had not applied.
    async fn end_copy(self: Arc<Self>, request: EndRequest) -> Result<(), CallRefusal> {
        let Some(applied) = request.deletions else {
            return self.receiver.end(request.end).await.map_err(CallRefusal::failed);
        };
        let (_no_deletion, missed) =
            self.deletions.missed_by_copy(&applied).await.map_err(CallRefusal::failed)?;
        let end = self.receiver.apply_deletions(request.end, missed).await.map_err(CallRefusal::failed)?;
        self.receiver.end(end).await.map_err(CallRefusal::failed)
    }

    fn declare(&self, alone: CopyAlone) -> Result<(), CallRefusal> {
        let scope = if alone.zone { Scope::Zone } else { Scope::Node };
        let ledger = &self.receiver.storage.ledger;
        let range = TimeRange { from: alone.from, until: alone.until };
        ledger.record(Event::HolderLost(scope, range)).map_err(CallRefusal::failed)?;
        ledger.publish(&self.gossip);
        Ok(())
    }
}

/// A peer that accepts copies.
pub(crate) struct PeerTarget {
    peers: Arc<PeerClients>,
    checked_peers: Arc<PeerClients>,
    member: Arc<Member>,
    /// Deletions of series that this node had applied before it read what it sends.
    deletions: BTreeSet<String>,
    kept: Option<KeptBlock>,
}

#[async_trait]
impl CopyTarget for PeerTarget {
    async fn offer(&self, offer: &CopyOffer) -> Result<CopyState, CopyError> {
        Ok(self.peers.call::<OfferCall>(&self.member, offer, REQUEST_TIMEOUT).await?)
    }

    async fn holdings(&self, request: &HoldingsRequest) -> Result<Holdings, CopyError> {
        Ok(self.checked_peers.call::<HoldingsCall>(&self.member, request, HOLDINGS_TIMEOUT).await?)
    }

    async fn stream(&self, file: &CopyFile, mut parts: mpsc::Receiver<Vec<u8>>) -> Result<(), CopyError> {
        let timeout = PART_TIMEOUT * (file.size / PART_BYTES as u64 + 1) as u32;
        let frames = stream::poll_fn(move |cx| parts.poll_recv(cx));
        Ok(self.peers.stream::<FileCall, _>(&self.member, file, frames, timeout).await?)
    }

    async fn end(&self, end: &CopyEnd) -> Result<(), CopyError> {
        if let Some(kept) = self.kept.clone() {
            return Ok(self
                .peers
                .call::<KeepCall>(&self.member, &(kept, end.clone()), VERIFY_TIMEOUT)
                .await?);
        }
        let request = EndRequest { end: end.clone(), deletions: Some(self.deletions.clone()) };
        Ok(self.peers.call::<EndCall>(&self.member, &request, VERIFY_TIMEOUT).await?)
    }

    async fn alone(&self, alone: &CopyAlone) -> Result<(), CopyError> {
        Ok(self.peers.call::<AloneCall>(&self.member, alone, REQUEST_TIMEOUT).await?)
    }
}
