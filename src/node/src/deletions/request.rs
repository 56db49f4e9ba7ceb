//! A request to delete series, on the node that receives it and on its peers.
//!
//! A refusal comes before any node has recorded the deletion. After that the work runs in a task of its own, so that it
//! goes on when the client or the peer hangs up. A node that is away applies the deletion later (`exchange`).

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::Member;
use koios_http::api_state::DeletionRequest;
use koios_http::codec::response::ApiError;
use koios_model::BlockId;
use koios_peer::CallError;
use koios_placement::KnownDeletion;
use koios_placement::deletion_log::{AppliedDeletions, DeletionEntry};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{DeletionRefusal, Deletions};

/// `deletion_check {deletion}`: whether a node can apply a deletion.
pub(super) const CHECK_REPORT: &str = "deletion_check";
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const DELETE_TIMEOUT: Duration = Duration::from_secs(120);
const SEND_TRIES: u32 = 12;
const SEND_INTERVAL: Duration = Duration::from_millis(250);
const MIRROR_TIMEOUT: Duration = Duration::from_secs(5);
/// The action before a deletion: a node waits until its copies of pushed samples are stored.
const SETTLE_WRITES: &str = "settle_writes";
/// Short, because samples that arrive meanwhile count as written before the deletion.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(700);
/// The action that follows a deletion. A node that deleted early has not seen the tombstones that the others wrote for
/// the blocks that they were cutting.
const RELOAD_TOMBSTONES: &str = "reload_tombstones";

#[derive(Default, Serialize, Deserialize)]
struct CheckReport {
    refusal: Option<String>,
    applied: AppliedDeletions,
}

/// The action `delete` between nodes.
#[derive(Serialize, Deserialize)]
struct DeleteAction {
    #[serde(flatten)]
    deletion: KnownDeletion,
    /// All nodes have applied the deletions until this time, milliseconds.
    #[serde(default)]
    settled_until_ms: i64,
    /// Time from the request until this action was sent, milliseconds. Clocks may differ, durations do not.
    #[serde(default)]
    age_ms: i64,
}

/// The last matcher of each selector, which `TenantScope::restrict` has added.
fn tenant_matcher(deletion: &KnownDeletion) -> Option<&str> {
    Some(deletion.selectors.first()?.rsplit_once(koios_tenant::STORED_LABEL)?.1)
}

fn refused(node: &str, why: &dyn std::fmt::Display) -> ApiError {
    ApiError::unavailable(format!("nothing was deleted, because node {node} refuses: {why}"))
}

impl Deletions {
    /// Deletes series on all nodes.
    ///
    /// # Errors
    /// `unavailable` if it is refused, `internal` if it has begun and a node has not finished it yet.
    pub async fn request(self: &Arc<Self>, request: DeletionRequest) -> Result<(), ApiError> {
        let this = self.clone();
        let work = async move { this.carry_out(this.admit(this.name(request).await).await?).await };
        self.components.runtime.net.spawn(work).await.map_err(|e| ApiError::internal(&e.to_string()))?
    }

    /// Gives the deletion its id and its time, which is after the last copy of all acknowledged samples is stored.
    async fn name(&self, request: DeletionRequest) -> KnownDeletion {
        let (view, body) = (self.gossip.view(), json!({ SETTLE_WRITES: {} }).to_string());
        let peers = view.members.values().filter(|m| m.name != view.me && m.can_answer());
        let sends = peers.map(|peer| self.peers.run_admin_action(peer, body.as_str(), SETTLE_TIMEOUT));
        tokio::join!(self.settle_writes(), join_all(Vec::from_iter(sends)));
        let (clock, DeletionRequest { selectors, mint, maxt }) = (&self.components.runtime.clock, request);
        let (at, unique) =
            (clock.now_ms(), u128::from(clock.mono_ns()) << 16 | u128::from(std::process::id()));
        KnownDeletion {
            id: BlockId::from_parts(at.max(0) as u64, unique).to_string(),
            at,
            selectors,
            mint,
            maxt,
        }
    }

    async fn settle_writes(&self) {
        let _ = tokio::time::timeout(SETTLE_TIMEOUT, self.components.ingest.pending_copies.settle()).await;
    }

    /// Records the deletion on this node, unless a node refuses it.
    async fn admit(&self, deletion: KnownDeletion) -> Result<DeleteAction, ApiError> {
        let (_turn, view) = (self.admission.lock().await, self.gossip.view());
        let own = |why: DeletionRefusal| refused(&view.me, &why);
        if !*self.caught_up.borrow() {
            return Err(own(DeletionRefusal::Starting));
        }
        self.components.blocks.catalogue.refresh().await.map_err(|e| own(DeletionRefusal::Bucket(e)))?;
        self.check(&deletion).map_err(own)?;
        let peers = Vec::from_iter(view.members.values().filter(|m| m.name != view.me));
        let checks =
            join_all(Vec::from_iter(peers.iter().map(|peer| self.check_peer(peer, &deletion)))).await;
        let mut applied = Vec::new();
        for (peer, check) in peers.iter().zip(checks) {
            check.refusal.map_or(Ok(()), |why| Err(refused(&peer.name, &why)))?;
            applied.push(check.applied);
        }
        let mut log = self.log.lock();
        let settled_until_ms = log.settled_until(&applied);
        if !log.has_room(&deletion, settled_until_ms) {
            return Err(own(DeletionRefusal::NoRoom));
        }
        let is_own = |other: &KnownDeletion| tenant_matcher(other) == tenant_matcher(&deletion);
        if self.components.ingest.tenancy.is_some() && !log.has_share(&deletion, settled_until_ms, is_own) {
            return Err(own(DeletionRefusal::NoShare));
        }
        let entry = DeletionEntry::new(deletion.clone(), Some(deletion.at));
        log.begin(entry, settled_until_ms).map_err(|e| own(e.into()))?;
        let age_ms = self.components.runtime.clock.now_ms() - deletion.at;
        Ok(DeleteAction { deletion, settled_until_ms, age_ms })
    }

    /// A peer that is away, or of a version without this report, refuses nothing and is not known to have applied anything.
    async fn check_peer(&self, peer: &Member, deletion: &KnownDeletion) -> CheckReport {
        if !peer.can_answer() {
            return CheckReport::default();
        }
        let answer =
            self.peers.report(peer, &format!("{CHECK_REPORT} {}", json!(deletion)), CHECK_TIMEOUT).await;
        answer.ok().and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }

    pub(super) fn check_report(&self, ask: &Value) -> Option<Value> {
        let refusal = self.check(&KnownDeletion::deserialize(ask).ok()?).err().map(|why| why.to_string());
        Some(json!(CheckReport { refusal, applied: self.log.lock().applied() }))
    }

    async fn carry_out(&self, action: DeleteAction) -> Result<(), ApiError> {
        let (view, body) = (self.gossip.view(), json!({ "delete": action }).to_string());
        let peers = Vec::from_iter(view.members.values().filter(|m| m.name != view.me && m.is_alive()));
        let send = |peer, body| self.peers.run_admin_action(peer, body, DELETE_TIMEOUT);
        let sends = join_all(Vec::from_iter(peers.iter().map(|peer| self.send_deletion(peer, &body))));
        let (own, of_peers) = tokio::join!(self.apply_now(&action.deletion.id), sends);
        let mut faults = Vec::from_iter(own.err().map(|why| format!("{}: {why}", view.me)));
        for (peer, result) in peers.iter().zip(of_peers).filter(|(peer, _)| peer.can_answer()) {
            let error = result.err().filter(|e| !matches!(e, CallError::Unreachable(_)));
            faults.extend(error.map(|e| format!("{}: {}", peer.name, e.message())));
        }
        if let Some(mirror) = &self.mirror {
            // A failure is made up for in the background.
            let _ = mirror.sync(MIRROR_TIMEOUT).await;
        }
        if !peers.is_empty() {
            // A node that misses this reads the tombstones within five minutes.
            let body = json!({ RELOAD_TOMBSTONES: {} }).to_string();
            let sends = peers.iter().filter(|peer| peer.can_answer()).map(|peer| send(peer, body.clone()));
            let _ = tokio::join!(self.reload_tombstones(), join_all(Vec::from_iter(sends)));
        }
        if faults.is_empty() {
            return Ok(());
        }
        Err(ApiError::internal(&format!(
            "the deletion has begun, but is not finished on {}. The nodes go on trying, and /cluster shows it until \
             they are done. The request need not be repeated",
            faults.join(", ")
        )))
    }

    /// A peer that has stalled for a moment still takes part, so that the series are gone when the client is told so.
    async fn send_deletion(&self, peer: &Member, body: &str) -> Result<(), CallError> {
        let mut tries = 1;
        loop {
            match self.peers.run_admin_action(peer, body, DELETE_TIMEOUT).await {
                Err(CallError::Unreachable(_)) if peer.can_answer() && tries < SEND_TRIES => tries += 1,
                result => return result,
            }
            tokio::time::sleep(SEND_INTERVAL).await;
        }
    }

    /// Takes an action of a peer. `None` if it is not about deletions.
    pub async fn act(self: &Arc<Self>, action: &Value) -> Option<Result<(), String>> {
        if action.get(SETTLE_WRITES).is_some() {
            self.settle_writes().await;
            return Some(Ok(()));
        }
        if action.get(RELOAD_TOMBSTONES).is_some() {
            return Some(self.reload_tombstones().await);
        }
        let (this, action) = (self.clone(), DeleteAction::deserialize(action.get("delete")?));
        let work =
            async move { this.follow_peer(action.map_err(|e| format!("invalid request: {e}"))?).await };
        Some(self.components.runtime.net.spawn(work).await.unwrap_or_else(|e| Err(e.to_string())))
    }

    async fn follow_peer(&self, action: DeleteAction) -> Result<(), String> {
        if !self.enabled {
            return Err(DeletionRefusal::Disabled.to_string());
        }
        if !*self.caught_up.borrow() {
            // This node applies the deletion before it is ready.
            self.log.learn(vec![action.deletion]);
            return Ok(());
        }
        let (id, now_ms) = (action.deletion.id.clone(), self.components.runtime.clock.now_ms());
        let entry = DeletionEntry::new(action.deletion, Some(now_ms.saturating_sub(action.age_ms.max(0))));
        self.log.lock().begin(entry, action.settled_until_ms).map_err(|e| e.to_string())?;
        self.apply_now(&id).await
    }
}
