//! A request to delete series, on the node that receives it and on its peers.
//!
//! A refusal comes before any node has recorded the deletion. After that the work runs in a task of its own, so that it
//! goes on when the client or the peer hangs up. A node that is away applies the deletion later (`exchange`).

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::Member;
use koios_model::BlockId;
use koios_peer_calls::{CallError, CallRefusal, PeerCalls};
use koios_placement::KnownDeletion;
use koios_placement::deletion_log::{AppliedDeletions, DeletionEntry, KnownRewrite};
use serde::{Deserialize, Serialize};

use crate::deletions::Deletions;
use crate::error::{AdminError, DeletionRefusal};

koios_peer_calls::peer_call! {
    /// Before a deletion: a node waits until its copies of pushed samples are stored.
    SettleWrites = Action("settle_writes", ()) -> ();
    /// Whether a node can apply a deletion.
    Check = Read("deletion_check", KnownDeletion) -> CheckResponse;
    /// A node records and applies a deletion.
    Delete = Action("delete", DeleteAction) -> ();
    /// After a deletion: a node that deleted early has not seen the tombstones that the others wrote for the blocks that
    /// they were cutting.
    ReloadTombstones = Action("reload_tombstones", ()) -> ();
}

const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const LIST_TIMEOUT: Duration = Duration::from_secs(60);
const DELETE_TIMEOUT: Duration = Duration::from_secs(120);
const SEND_TRIES: u32 = 12;
const SEND_INTERVAL: Duration = Duration::from_millis(250);
/// Short, because samples that arrive meanwhile count as written before the deletion.
const SETTLE_TIMEOUT: Duration = Duration::from_millis(700);

#[derive(Default, Serialize, Deserialize)]
struct CheckResponse {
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
    let selectors = deletion.rewrite.as_ref().map_or(&deletion.selectors, |rewrite| &rewrite.selectors);
    Some(selectors.first()?.rsplit_once(koios_tenant::STORED_LABEL)?.1)
}

impl Deletions {
    /// Deletes the samples from `mint` to `maxt` of the series that match one of the `selectors`, on all nodes.
    /// Returns the id of the deletion.
    ///
    /// # Errors
    /// `unavailable` if it is refused, `internal` if it has begun and a node has not finished it yet.
    pub async fn request(
        self: &Arc<Self>,
        selectors: Vec<String>,
        mint: i64,
        maxt: i64,
    ) -> Result<String, AdminError> {
        let this = self.clone();
        let work = async move {
            let known = this.name(selectors, mint, maxt).await;
            let id = known.id.clone();
            this.carry_out(this.admit(known).await?).await.map(|()| id)
        };
        koios_scheduler::spawn(&self.storage.net, work).await?
    }

    /// Records a rewrite of the samples from `mint` to `maxt` on all nodes, and returns its id. Compaction applies it.
    ///
    /// # Errors
    /// As `request`.
    pub async fn request_rewrite(
        self: Arc<Self>,
        rewrite: KnownRewrite,
        (mint, maxt): (i64, i64),
    ) -> Result<String, AdminError> {
        let net = self.storage.net.clone();
        let work = async move {
            let known = KnownDeletion { rewrite: Some(rewrite), ..self.name(Vec::new(), mint, maxt).await };
            let id = known.id.clone();
            self.carry_out(self.admit(known).await?).await.map(|()| id)
        };
        koios_scheduler::spawn(&net, work).await?
    }

    /// Gives the deletion its id and its time, which is after the last copy of all acknowledged samples is stored.
    async fn name(&self, selectors: Vec<String>, mint: i64, maxt: i64) -> KnownDeletion {
        let view = self.setup.gossip.view();
        let peers = view.peers().filter(|m| m.can_answer());
        let sends = peers.map(|peer| self.setup.peers.call::<SettleWrites>(peer, &(), SETTLE_TIMEOUT));
        tokio::join!(self.settle_writes(), join_all(Vec::from_iter(sends)));
        let clock = &self.storage.clock;
        let (at, unique) =
            (clock.now_ms(), u128::from(clock.mono_ns()) << 16 | u128::from(std::process::id()));
        KnownDeletion {
            id: BlockId::from_parts(at.max(0) as u64, unique).to_string(),
            at,
            selectors,
            mint,
            maxt,
            rewrite: None,
        }
    }

    async fn settle_writes(&self) {
        let _ = tokio::time::timeout(SETTLE_TIMEOUT, self.setup.pending_copies.settle()).await;
    }

    /// Records the deletion on this node, unless a node refuses it.
    async fn admit(&self, deletion: KnownDeletion) -> Result<DeleteAction, AdminError> {
        let _lock = self.admission.lock().await;
        let view = self.setup.gossip.view();
        let own = |why: DeletionRefusal| AdminError::Refused { node: view.me.clone(), source: why.into() };
        if !*self.caught_up.borrow() {
            return Err(own(DeletionRefusal::Starting));
        }
        let listed = tokio::time::timeout(LIST_TIMEOUT, self.storage.catalogue.refresh()).await;
        let listed =
            listed.unwrap_or_else(|_| Err(format!("it was not listed within {LIST_TIMEOUT:?}").into()));
        listed.map_err(|e| own(DeletionRefusal::Bucket(e.into())))?;
        self.check(&deletion).map_err(own)?;
        let peers = Vec::from_iter(view.peers());
        let checks =
            join_all(Vec::from_iter(peers.iter().map(|peer| self.check_peer(peer, &deletion)))).await;
        let mut applied = Vec::new();
        for (peer, check) in peers.iter().zip(checks) {
            check.refusal.map_or(Ok(()), |why| {
                Err(AdminError::Refused { node: peer.name.clone(), source: why.into() })
            })?;
            applied.push(check.applied);
        }
        let log = self.log.read().clone();
        let settled_until_ms = log.settled_until(&applied);
        if !log.has_room(&deletion, settled_until_ms) {
            return Err(own(DeletionRefusal::NoRoom));
        }
        let is_own = |other: &KnownDeletion| tenant_matcher(other) == tenant_matcher(&deletion);
        if self.setup.has_tenants && !log.has_share(&deletion, settled_until_ms, is_own) {
            return Err(own(DeletionRefusal::NoShare));
        }
        let entry = DeletionEntry::new(deletion.clone(), Some(deletion.at));
        self.log.commit(|log| log.begin(&entry, settled_until_ms)).map_err(|e| own(e.into()))?;
        let age_ms = self.storage.clock.now_ms() - deletion.at;
        Ok(DeleteAction { deletion, settled_until_ms, age_ms })
    }

    /// A peer that is away refuses nothing and is not known to have applied anything.
    async fn check_peer(&self, peer: &Member, deletion: &KnownDeletion) -> CheckResponse {
        if !peer.can_answer() {
            return CheckResponse::default();
        }
        self.setup.peers.call::<Check>(peer, deletion, CHECK_TIMEOUT).await.unwrap_or_default()
    }

    async fn carry_out(&self, action: DeleteAction) -> Result<(), AdminError> {
        let view = self.setup.gossip.view();
        let peers = Vec::from_iter(view.living_peers());
        let sends = join_all(Vec::from_iter(peers.iter().map(|peer| self.send_deletion(peer, &action))));
        let (own, of_peers) = tokio::join!(self.apply_now(&action.deletion.id), sends);
        let mut faults = Vec::from_iter(own.err().map(|why| format!("{}: {why}", view.me)));
        for (peer, result) in peers.iter().zip(of_peers).filter(|(peer, _)| peer.can_answer()) {
            let error = result.err().filter(|e| !matches!(e, CallError::Unreachable(_)));
            faults.extend(error.map(|e| format!("{}: {}", peer.name, e.message())));
        }
        if !peers.is_empty() {
            // A node that misses this reads the tombstones within five minutes.
            let sends = peers
                .iter()
                .filter(|peer| peer.can_answer())
                .map(|peer| self.setup.peers.call::<ReloadTombstones>(peer, &(), DELETE_TIMEOUT));
            let _ = tokio::join!(self.reload_tombstones(), join_all(Vec::from_iter(sends)));
        }
        if faults.is_empty() {
            return Ok(());
        }
        Err(AdminError::Begun(faults))
    }

    /// A peer that has stalled for a moment still takes part, so that the series are gone when the client is told so.
    async fn send_deletion(&self, peer: &Member, action: &DeleteAction) -> Result<(), CallError> {
        let mut tries = 1;
        loop {
            match self.setup.peers.call::<Delete>(peer, action, DELETE_TIMEOUT).await {
                Err(CallError::Unreachable(_)) if peer.can_answer() && tries < SEND_TRIES => tries += 1,
                result => return result,
            }
            tokio::time::sleep(SEND_INTERVAL).await;
        }
    }

    /// Answers the calls of the peer that has received a request.
    pub fn register_requests(self: &Arc<Self>, calls: &PeerCalls) {
        self.register_bucket_reports(calls);
        self.register_comparison(calls);
        self.start_undo(calls);
        let deletions = self.clone();
        calls.register::<SettleWrites, _>(move |()| {
            let deletions = deletions.clone();
            async move {
                deletions.settle_writes().await;
                Ok(())
            }
        });
        let deletions = self.clone();
        calls.register_blocking::<Check>(move |deletion| {
            let refusal = deletions.check(&deletion).err().map(|why| why.to_string());
            Ok(CheckResponse { refusal, applied: deletions.log.read().applied() })
        });
        let deletions = self.clone();
        calls.register::<Delete, _>(move |action| {
            let task = deletions.storage.net.spawn(deletions.clone().follow_peer(action));
            async move { task.await.map_err(CallRefusal::failed)?.map_err(CallRefusal::failed) }
        });
        let deletions = self.clone();
        calls.register::<ReloadTombstones, _>(move |()| {
            let deletions = deletions.clone();
            async move { deletions.reload_tombstones().await.map_err(CallRefusal::failed) }
        });
    }

    async fn follow_peer(self: Arc<Self>, action: DeleteAction) -> Result<(), AdminError> {
        if !*self.caught_up.borrow() {
            // This node applies the deletion before it is ready.
            self.log.take(vec![action.deletion]);
            return Ok(self.log.save()?);
        }
        let (id, now_ms) = (action.deletion.id.clone(), self.storage.clock.now_ms());
        let entry = DeletionEntry::new(action.deletion, Some(now_ms.saturating_sub(action.age_ms.max(0))));
        self.log.commit(|log| log.begin(&entry, action.settled_until_ms))?;
        self.apply_now(&id).await
    }
}
