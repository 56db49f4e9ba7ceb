//! Questions about all buckets of the cluster. One node answers for each bucket.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use koios_bucket_compaction::label_bytes::{self, LabelBytes};
use koios_bucket_compaction::retention_preview::SavedBytes;
use koios_bucket_compaction::shared_bucket::bucket_scanner::BucketScanner;
use koios_cluster::{Member, NodeState};
use koios_compact::bucket_plan::BlockState;
use koios_compact::series_changes::SeriesMarks;
use koios_peer_calls::{CallRefusal, PeerCall, PeerCalls};
use serde::{Deserialize, Serialize};

pub use koios_bucket_compaction::label_bytes::BytesRequest;

use crate::{AdminError, Deletions};

const TIMEOUT: Duration = Duration::from_secs(300);

koios_peer_calls::peer_call! {
    /// What a retention would remove from a node's bucket.
    pub RetentionPreview = Read("retention_preview", PreviewRequest) -> SavedBytes;
    /// What the series with each value of some labels take in a node's bucket.
    pub BytesByLabel = Read("bytes_by_label", BytesRequest) -> LabelBytes;
    /// How far the rewrites are in a node's bucket.
    pub RewriteStatus = Read("rewrite_status", ()) -> BucketRewrites;
}

/// A planned retention.
#[derive(Clone, Serialize, Deserialize)]
pub struct PreviewRequest {
    /// The entries of `retention_by_series` as YAML; `None` for the configured ones.
    pub rules: Option<String>,
    /// Other values for settings of the cluster, by their names.
    #[serde(default)]
    pub settings: serde_json::Map<String, serde_json::Value>,
    /// The only tenant whose blocks count.
    pub tenant: Option<String>,
}

/// The rewrites in one bucket.
#[derive(Default, Serialize, Deserialize)]
pub struct BucketRewrites {
    /// By the id of a rewrite, the blocks that wait for it.
    pub pending: BTreeMap<String, usize>,
    /// The same for the blocks that are protected or damaged, or that this cluster does not compact.
    pub skipped: BTreeMap<String, usize>,
    /// The end of the newest downsampled block, milliseconds.
    pub downsampled_until: Option<i64>,
}

impl Deletions {
    pub(crate) fn register_bucket_reports(self: &Arc<Self>, calls: &PeerCalls) {
        let retention = self.setup.retention.clone();
        calls.register::<RetentionPreview, _>(move |request| {
            let retention = retention.clone();
            async move {
                let (plan, _) = retention
                    .planned(request.rules.as_deref(), &request.settings)
                    .map_err(CallRefusal::failed)?;
                Ok(retention.saved_bytes(plan.into(), request.tenant.as_deref()).await)
            }
        });
        let storage = self.storage.clone();
        calls.register::<BytesByLabel, _>(move |request| {
            let storage = storage.clone();
            async move { label_bytes::estimate(&storage, request).await.map_err(CallRefusal::failed) }
        });
        let deletions = self.clone();
        calls.register::<RewriteStatus, _>(move |()| {
            let deletions = deletions.clone();
            async move { deletions.bucket_rewrites().await.map_err(CallRefusal::failed) }
        });
    }

    /// Blocks count as long as queries of this node read them.
    async fn bucket_rewrites(&self) -> Result<BucketRewrites, AdminError> {
        let (storage, retention) = (&self.storage, &self.setup.retention);
        let (view, mut scanner) = (
            storage.catalogue.refresh().await?,
            BucketScanner::new(storage.bucket.clone(), storage.clock.clone(), 0),
        );
        storage.catalogue.listing.load_full().iter().for_each(|listing| scanner.recall(listing));
        let (mut snapshot, rewrites, mut all) =
            (scanner.scan().await?, retention.policy.rewrites.get(), BucketRewrites::default());
        for meta in view.active_blocks() {
            all.downsampled_until =
                all.downsampled_until.max((meta.resolution() > 0).then_some(meta.max_time));
            // The copy of a head waits for that head, and a block that was marked before is not compacted any more.
            let is_leaving =
                |state: &BlockState| state.deletion_ms.is_some_and(|at_ms| at_ms < view.read_ms() - 1000);
            let Some(state) = snapshot.blocks.remove(&meta.ulid).filter(|state| !is_leaving(state)) else {
                continue;
            };
            let is_damaged = state.series.has(SeriesMarks::UNREADABLE)
                || snapshot.short.contains(&meta.ulid)
                || view.damaged_blocks().contains_key(&meta.ulid);
            let counts = if is_damaged || state.held || !(retention.applies_to)(meta) {
                &mut all.skipped
            } else {
                &mut all.pending
            };
            for rewrite in rewrites.iter().filter(|rewrite| rewrite.is_pending(&state)) {
                *counts.entry(rewrite.id.clone()).or_default() += 1;
            }
        }
        Ok(all)
    }

    /// The answer for each bucket, and a warning for each that has none. `calls` are those of this node.
    pub async fn ask_buckets<C: PeerCall>(
        &self,
        calls: &PeerCalls,
        request: &C::Request,
    ) -> (Vec<C::Response>, Vec<String>) {
        let mut nodes = self.storing_nodes();
        nodes.dedup_by(|a, b| a.record.bucket == b.record.bucket);
        self.ask::<C>(nodes, calls, request).await
    }

    /// The same for each node. A leaving one has passed on what it holds, and may have stopped before gossip tells.
    pub async fn ask_nodes<C: PeerCall>(
        &self,
        calls: &PeerCalls,
        request: &C::Request,
    ) -> (Vec<C::Response>, Vec<String>) {
        let (leaving, others) =
            self.storing_nodes().into_iter().partition(|m| m.record.state == NodeState::Leaving);
        let (of_leaving, of_others) =
            (self.ask::<C>(leaving, calls, request), self.ask::<C>(others, calls, request));
        let ((further, _), (mut answers, warnings)) = futures::future::join(of_leaving, of_others).await;
        answers.extend(further);
        (answers, warnings)
    }

    /// By bucket, and of each the best one to ask first.
    pub fn storing_nodes(&self) -> Vec<Arc<Member>> {
        let view = self.setup.gossip.view();
        let stores = |m: &&Arc<Member>| m.name == view.me || (!m.has_left() && !m.record.bucket.is_empty());
        let mut nodes = Vec::from_iter(view.members.values().filter(stores).cloned());
        nodes.sort_by_cached_key(|m| (m.record.bucket.clone(), m.name != view.me, !m.can_answer()));
        nodes
    }

    /// The answer of each of these nodes, and a warning for each that has none.
    pub async fn ask<C: PeerCall>(
        &self,
        nodes: Vec<Arc<Member>>,
        calls: &PeerCalls,
        request: &C::Request,
    ) -> (Vec<C::Response>, Vec<String>) {
        let view = &self.setup.gossip.view();
        let asked = Vec::from_iter(nodes.into_iter().map(|m| async move {
            let answer = if m.name == view.me {
                calls.call::<C>(request).await.map_err(|e| e.to_string())
            } else if m.can_answer() {
                self.setup.peers.call::<C>(&m, request, TIMEOUT).await.map_err(|e| e.to_string())
            } else {
                Err(format!("it is {}", m.shown_state()))
            };
            answer.map_err(|why| format!("the blocks of node {} are left out: {why}", m.name))
        }));
        let (mut answers, mut warnings) = (Vec::new(), Vec::new());
        for answer in futures::future::join_all(asked).await {
            answer.map_or_else(|warning| warnings.push(warning), |answer| answers.push(answer));
        }
        (answers, warnings)
    }
}
