//! Limits the series that each tenant has in the head of this node.
//!
//! As in Mimir, each node that stores copies applies its share of the limit, so a known series is accepted wherever it was
//! sent. Bound: one hash for each series of a tenant that has a limit.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use koios_chunk::Window;
use koios_cluster::{ClusterView, Member, NodeRole};
use koios_heads::{HeadViews, LocalPush};
use koios_model::Matcher;
use koios_placement::tenant_shard::tenant_shard;
use koios_remote_api::tenant_write::push_except;
use koios_remote_api::{PushBatch, PushError, PushOutcome, PushRejectReason, PushSeries, WriteBackend};
use koios_tenant::{Resource, STORED_LABEL, Tenancy, TenantScope};
use koios_tsdb::FoundSeries;
use tokio::sync::{Mutex, watch};

use crate::replica_client::unavailable;

/// Nodes that store a pushed series.
const COPIES: u64 = koios_cluster::ownership::replica_placement::FACTOR_MAX as u64;
/// After this time without a new series, all admitted ones are in the head, and it is read again to find those that have
/// left. Nanoseconds.
const SETTLED_NS: u64 = 10_000_000_000;
/// The hashes of a tenant that sends nothing are freed after this time, nanoseconds.
const IDLE_NS: u64 = 3_600_000_000_000;

/// The nodes of `ring` that store the series of a batch: all, unless its tenant is kept to some.
pub(crate) fn nodes_of_tenant(
    tenancy: Option<&Tenancy>,
    batch: &PushBatch,
    ring: Vec<Arc<Member>>,
    usable: &dyn Fn(&Member) -> bool,
) -> Vec<Arc<Member>> {
    let Some((tenancy, first)) = tenancy.zip(batch.series.first()) else { return ring };
    match tenancy.scope(first.labels().get(STORED_LABEL)).limit(Resource::ShardSize) {
        Some(size) => tenant_shard(&ring, size.tenant(), size.value as usize, usable),
        None => ring,
    }
}

/// The part of a limit on series that each node applies, or each node of the tenant.
pub(crate) fn share_of_node(limit: u64, tenant: Option<&TenantScope>, view: &ClusterView) -> u64 {
    let ready = view.ready_members(NodeRole::Receive);
    let nodes = match tenant.and_then(|scope| scope.limit(Resource::ShardSize)) {
        Some(size) => tenant_shard(&ready, size.tenant(), size.value as usize, &|_| true).len(),
        None => ready.len(),
    };
    limit.saturating_mul(COPIES).div_ceil(COPIES.max(nodes as u64))
}

#[derive(Default)]
struct KnownSeries {
    hashes: HashSet<u64>,
    /// `None` before the head was read.
    changed_ns: Option<u64>,
}

/// When a tenant last sent samples, and its series.
type TenantEntry = (u64, Arc<Mutex<KnownSeries>>);

/// Writes to the shards of this node. Each batch belongs to one tenant.
pub struct SeriesLimitedPush {
    local: LocalPush,
    heads: Arc<HeadViews>,
    tenancy: Arc<Tenancy>,
    views: watch::Receiver<Arc<ClusterView>>,
    known: parking_lot::Mutex<HashMap<String, TenantEntry>>,
}

impl SeriesLimitedPush {
    /// All writers of a node must share one.
    pub fn new(
        local: LocalPush,
        heads: Arc<HeadViews>,
        tenancy: Arc<Tenancy>,
        views: watch::Receiver<Arc<ClusterView>>,
    ) -> Self {
        Self { local, heads, tenancy, views, known: Default::default() }
    }

    fn known(&self, mark: &str, now_ns: u64) -> Arc<Mutex<KnownSeries>> {
        let mut all = self.known.lock();
        if !all.contains_key(mark) {
            all.retain(|_, (used_ns, _)| now_ns.saturating_sub(*used_ns) < IDLE_NS);
        }
        let (used_ns, known) = all.entry(mark.to_owned()).or_default();
        *used_ns = now_ns;
        known.clone()
    }

    async fn read_head(&self, mark: &str) -> Result<HashSet<u64>, PushError> {
        let views = self.heads.all().map_err(|e| unavailable(e.to_string()))?;
        let matchers = [Matcher::equal(STORED_LABEL, mark)];
        let read = koios_scheduler::compute(move || {
            let mut hashes = HashSet::new();
            for view in views {
                let (mint, maxt) = view.time_range();
                let found = FoundSeries::new(vec![view], &matchers, Window { mint, maxt, newest_at: None });
                hashes.extend(
                    found
                        .hashes()
                        .iter()
                        .zip(found.with_samples())
                        .filter_map(|(hash, has)| has.then_some(hash)),
                );
            }
            hashes
        });
        read.await.map_err(|e| unavailable(e.to_string()))
    }

    /// For each series, whether it is refused.
    async fn refusals(&self, batch: &PushBatch, mark: &str, share: usize) -> Result<Vec<bool>, PushError> {
        let hashes: Vec<u64> = batch.series.iter().map(PushSeries::hash64).collect();
        let now_ns = self.tenancy.clock.mono_ns();
        let mut known = self.known(mark, now_ns).lock_owned().await;
        let new = hashes.iter().filter(|hash| !known.hashes.contains(hash)).count();
        let is_full = new > 0 && known.hashes.len() + new > share;
        if known.changed_ns.is_none_or(|ns| is_full && now_ns.saturating_sub(ns) > SETTLED_NS) {
            *known = KnownSeries { hashes: self.read_head(mark).await?, changed_ns: Some(now_ns) };
        }
        let is_refused = |hash: u64| {
            if known.hashes.len() < share && known.hashes.insert(hash) {
                known.changed_ns = Some(now_ns);
            }
            !known.hashes.contains(&hash)
        };
        Ok(hashes.into_iter().map(is_refused).collect())
    }
}

#[async_trait::async_trait]
impl WriteBackend for SeriesLimitedPush {
    async fn push(&self, batch: Arc<PushBatch>) -> Result<PushOutcome, PushError> {
        let Some(first) = batch.series.first() else { return self.local.push(batch).await };
        let (mark, scope) =
            (first.labels().value(STORED_LABEL), self.tenancy.scope(first.labels().get(STORED_LABEL)));
        let Some(limit) = scope.limit(Resource::HeadSeries) else {
            self.known.lock().remove(mark);
            return self.local.push(batch).await;
        };
        let share = share_of_node(limit.value, Some(&scope), &self.views.borrow());
        let refused = self.refusals(&batch, mark, share as usize).await?;
        push_except(&self.local, batch, &refused, PushRejectReason::TenantSeriesLimit).await
    }
}
