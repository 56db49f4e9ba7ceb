//! Messages that copy blocks between nodes, as reports and actions of the RPC between nodes.
//!
//! The report `copy` asks how much of a block a node already has, and `holdings` which series. All other messages are actions: a line of
//! JSON, followed by the bytes of one part. Older versions reject both. A message contains at most one part.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use koios_actors::cluster::block_copies::{
    Connect, CopyAlone, CopyEnd, CopyOffer, CopyPart, CopyState, CopyTarget, Holdings, HoldingsRequest,
};
use koios_actors::cluster::membership::publish_unreplicated_now;
use koios_cluster::Member;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::NodeDeparture;

/// Name of the report that tells how much of a block this node already has.
pub const REPORT: &str = "copy";
/// Begins the report that tells which of some series this node holds.
const HOLDINGS: &str = "holdings ";
/// Common prefix of all copy actions.
const BEGINNING: &[u8] = b"{\"copy_";
const ASK: Duration = Duration::from_secs(5);
const SEND: Duration = Duration::from_secs(60);
/// The receiver reads a whole block, to verify it or to compare its series.
const VERIFY: Duration = Duration::from_secs(1800);

#[derive(Serialize, Deserialize)]
enum CopyAct {
    #[serde(rename = "copy_part")]
    Part(CopyPart),
    #[serde(rename = "copy_end")]
    End {
        #[serde(flatten)]
        end: CopyEnd,
        /// See `PeerCopies::deletions`.
        deletions: Option<BTreeSet<String>>,
    },
    #[serde(rename = "copy_alone")]
    Alone(CopyAlone),
}

impl NodeDeparture {
    /// Executes a copy action of a peer. `None` if the body is another kind of action.
    pub async fn act(&self, body: &[u8]) -> Option<Result<(), String>> {
        if !body.starts_with(BEGINNING) {
            return None;
        }
        let end = body.iter().position(|b| *b == b'\n').unwrap_or(body.len());
        let (line, data) = (&body[..end], body.get(end + 1..).unwrap_or_default());
        Some(match serde_json::from_slice(line) {
            Ok(CopyAct::Part(part)) => self.receiver.part(part, data.to_vec()).await,
            Ok(CopyAct::End { end, deletions }) => self.end_copy(end, deletions).await,
            Ok(CopyAct::Alone(alone)) => self.declare(alone),
            Err(e) => Err(format!("invalid request: {e}")),
        })
    }

    /// Answers a peer's request for the series that this node holds. `None` if it is another kind of report.
    pub async fn report_holdings(&self, kind: &str) -> Option<Result<Vec<u8>, String>> {
        let is_in_head = |request: &HoldingsRequest| {
            let head = self.components.ingest.heads.stats();
            request.after_cut
                && head.is_none_or(|h| request.batch.overlaps(h.min_time, h.max_time.saturating_add(1)))
        };
        let holdings = match serde_json::from_str(kind.strip_prefix(HOLDINGS)?) {
            Ok(request) if is_in_head(&request) => Err("its head still has samples of that time".to_owned()),
            Ok(request) => self.receiver.holdings(request).await,
            Err(e) => Err(format!("invalid request: {e}")),
        };
        Some(holdings.and_then(|h| serde_json::to_vec(&h).map_err(|e| e.to_string())))
    }

    /// Puts a received block into the bucket. `applied` are the deletions that its sender had applied.
    async fn end_copy(&self, end: CopyEnd, applied: Option<BTreeSet<String>>) -> Result<(), String> {
        let Some(applied) = applied.filter(|_| self.admin.enabled) else {
            return self.receiver.end(end).await;
        };
        let (_no_deletion, missed) = self.admin.deletions.missed_by_copy(&applied).await?;
        self.receiver.end(self.receiver.apply_deletions(end, missed).await?).await
    }

    /// Connects to peers that accept copies.
    pub fn connector(self: &Arc<Self>) -> Connect {
        let departure = self.clone();
        Arc::new(move |member| {
            let deletions = departure.admin.enabled.then(|| departure.admin.deletions.applied());
            Arc::new(PeerCopies { departure: departure.clone(), member: member.clone(), deletions })
        })
    }

    fn declare(&self, alone: CopyAlone) -> Result<(), String> {
        let f = &self.components;
        let tracker = if alone.zone { &f.cluster.zone_unreplicated } else { &f.cluster.unreplicated };
        {
            let mut tracker = tracker.lock();
            if tracker.add_range(alone.from, alone.until) {
                tracker.save().map_err(|e| e.to_string())?;
            }
        }
        publish_unreplicated_now(&self.gossip, &f.cluster.unreplicated, &f.cluster.zone_unreplicated)();
        Ok(())
    }
}

/// A peer that accepts copies.
struct PeerCopies {
    departure: Arc<NodeDeparture>,
    member: Arc<Member>,
    /// Deletions of series that this node had applied before it read what it sends; `None` if it deletes nothing.
    deletions: Option<BTreeSet<String>>,
}

impl PeerCopies {
    async fn ask<T: DeserializeOwned>(
        &self,
        report: &str,
        request: &impl Serialize,
        timeout: Duration,
    ) -> Result<T, String> {
        let kind = format!("{report}{}", serde_json::to_string(request).map_err(|e| e.to_string())?);
        let reply = self.departure.peers.report(&self.member, &kind, timeout).await;
        let body = reply.map_err(|e| e.message().to_owned())?;
        serde_json::from_slice(&body).map_err(|e| format!("{}: {e}", self.member.name))
    }

    async fn send(&self, act: &CopyAct, data: &[u8], timeout: Duration) -> Result<(), String> {
        let mut body = serde_json::to_vec(act).map_err(|e| e.to_string())?;
        body.push(b'\n');
        body.extend_from_slice(data);
        self.departure
            .peers
            .run_admin_action(&self.member, body, timeout)
            .await
            .map_err(|e| e.message().to_owned())
    }
}

#[async_trait]
impl CopyTarget for PeerCopies {
    async fn offer(&self, offer: &CopyOffer) -> Result<CopyState, String> {
        self.ask(&format!("{REPORT} "), offer, ASK).await
    }

    async fn holdings(&self, request: &HoldingsRequest) -> Result<Holdings, String> {
        self.ask(HOLDINGS, request, VERIFY).await
    }

    async fn part(&self, part: &CopyPart, data: &[u8]) -> Result<(), String> {
        self.send(&CopyAct::Part(part.clone()), data, SEND).await
    }

    async fn end(&self, end: &CopyEnd) -> Result<(), String> {
        self.send(&CopyAct::End { end: end.clone(), deletions: self.deletions.clone() }, &[], VERIFY).await
    }

    async fn alone(&self, alone: &CopyAlone) -> Result<(), String> {
        self.send(&CopyAct::Alone(*alone), &[], ASK).await
    }
}
