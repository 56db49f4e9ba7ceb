//! Connects the senders of queues to the cluster: calls to the logs of all nodes, and selects of stored samples.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use koios_bucket_compaction::LocalBucket;
use koios_bucket_compaction::series_retention::SeriesRetention;
use koios_cluster::{ClusterView, Gossip, Member};
use koios_heads::HeadViews;
use koios_model::metadata::MetricMetadata;
use koios_model::{Exemplar, Labels, Matcher, ReplicaSlot};
use koios_peer_calls::{PeerCalls, PeerClients, WithData};
use koios_query::request::fragment::{FragmentShard, SeriesForm};
use koios_query::request::missing_range::Remedy;
use koios_query::{EndpointOptions, Querier, QueryError, SelectParams};
use koios_remote_write_queue::messages::{LogReply, LogRequest};
use koios_remote_write_queue::queue::{NoReply, SelectError, StoredSelect, StoredSeries};
use koios_remote_write_queue::{ArrivalLog, Cluster, Head, TargetMetadata, TimeRange};
use koios_scrape::SharedFamilies;
use koios_targets::TargetRegistry;
use koios_tenant::STORED_LABEL;
use koios_tsdb::SeriesRef;
use parking_lot::Mutex;

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the metadata of a target outlasts it, nanoseconds. Its last samples are sent after it is gone.
const TARGET_KEPT_NS: u64 = 30_000_000_000;
/// The most bytes of chunks in one select of a backlog.
const SELECT_BYTES_MAX: u64 = 256 << 20;

koios_peer_calls::peer_call! {
    /// What the sender of a remote write queue needs of a node.
    ReadArrivals = Read("remote_write_log", LogRequest) -> WithData<LogReply>;
}

/// The head of this node, with the metadata of its targets.
#[derive(Clone)]
pub(super) struct LocalHead {
    pub own_bucket: Option<Arc<LocalBucket>>,
    pub heads: Arc<HeadViews>,
    pub targets: Arc<TargetRegistry>,
    /// By the labels of the target, with when it was last scraped here.
    pub recent_targets: Arc<Mutex<HashMap<Labels, (SharedFamilies, u64)>>>,
}

impl LocalHead {
    /// Notes the current targets if a queue may need them, and forgets those that have been gone for a while.
    pub fn remember_targets(&self, is_needed: bool, now_ns: u64) {
        let current = is_needed.then(|| self.targets.families()).into_iter().flatten();
        let mut recent = self.recent_targets.lock();
        recent.extend(current.map(|(labels, families)| (labels, (families, now_ns))));
        recent.retain(|_, (_, seen_ns)| now_ns < *seen_ns + TARGET_KEPT_NS);
    }

    /// Answers the senders of all nodes, also that of this one.
    pub fn register(self, log: Arc<ArrivalLog>, calls: &PeerCalls) {
        calls.register_blocking::<ReadArrivals>(move |request| {
            let (header, data) = log.answer(request, &self);
            Ok(WithData { header, data })
        });
    }
}

impl Head for LocalHead {
    fn series(&self, shard: u16, id: SeriesRef) -> Option<(ReplicaSlot, Labels)> {
        self.heads.of_shard(shard.into())?.series(id)
    }

    fn exemplars(&self, (from, until): TimeRange) -> Vec<(Labels, Exemplar)> {
        let all = self.heads.exemplars(&[Vec::new()], from, until).unwrap_or_default().into_iter();
        all.flat_map(|series| series.exemplars.into_iter().map(move |e| (series.labels.clone(), e))).collect()
    }

    fn target_metadata(&self) -> TargetMetadata {
        let mut all = TargetMetadata::default();
        let mut targets = self.recent_targets.lock().clone();
        targets.extend(self.targets.families().into_iter().map(|(labels, families)| (labels, (families, 0))));
        for (labels, (families, _)) in targets {
            all.add(&labels, families.lock().all());
        }
        all
    }

    fn expired_until_ms(&self) -> Option<i64> {
        Some(self.own_bucket.as_ref()?.stats.expired_until_ms.load(Ordering::Relaxed)).filter(|ms| *ms > 0)
    }

    fn metadata(&self, with_scraped: bool) -> Vec<(String, MetricMetadata)> {
        let scraped = with_scraped.then(|| self.targets.metadata(None, usize::MAX, 1)).into_iter().flatten();
        // A target must not give its families to a tenant by their names.
        let scraped = scraped.filter(|(family, _)| !family.starts_with(STORED_LABEL));
        let scraped = scraped.filter_map(|(family, mut entries)| Some((family, entries.pop_first()?)));
        scraped.chain(self.heads.metadata(None).unwrap_or_default()).collect()
    }
}

/// The cluster as this node sees it.
pub(super) struct NodeCluster {
    pub gossip: Arc<Gossip>,
    pub peers: Arc<PeerClients>,
    pub calls: PeerCalls,
    pub querier: Arc<Querier>,
    pub retention: Arc<SeriesRetention>,
}

impl NodeCluster {
    pub fn can_answer(&self, view: &ClusterView, node: &Member) -> bool {
        node.name == view.me
            || node.can_answer() && !self.peers.reachability().is_ejected(&node.name, node.generation)
    }
}

#[async_trait]
impl Cluster for NodeCluster {
    fn nodes(&self) -> Vec<(String, bool)> {
        let view = self.gossip.view();
        view.members.values().map(|node| (node.name.clone(), self.can_answer(&view, node))).collect()
    }

    async fn ask(&self, node: &str, request: &LogRequest) -> Result<(LogReply, Vec<u8>), NoReply> {
        let view = self.gossip.view();
        let reply = if node == view.me {
            self.calls.call::<ReadArrivals>(request).await.map_err(|_| NoReply)
        } else {
            let node = view.members.get(node).ok_or(NoReply)?;
            self.peers.call::<ReadArrivals>(node, request, CALL_TIMEOUT).await.map_err(|_| NoReply)
        };
        reply.map(|reply| (reply.header, reply.data))
    }

    fn is_past_retention(&self, tenant: Option<&str>, age_ms: i64) -> bool {
        self.retention.plan().shortest_ms(tenant) < age_ms
    }

    fn shortest_series_retention_ms(&self, tenant: Option<&str>) -> Option<i64> {
        let plan = self.retention.plan();
        (!plan.rules.is_empty()).then(|| plan.shortest_ms(tenant))
    }

    async fn select(&self, select: StoredSelect<'_>) -> Result<StoredSeries, SelectError> {
        let params = SelectParams {
            query_id: "remote-write".to_owned(),
            mint: select.times.0,
            maxt: select.times.1,
            // The limits of the tenant's queries do not apply.
            matchers: vec![Matcher::equal(STORED_LABEL, select.tenant.unwrap_or_default())],
            shard: FragmentShard { index: select.shard, count: select.shards },
            series_max: select.series_max,
            bytes_max: SELECT_BYTES_MAX,
            outside: EndpointOptions { skips_all: true, ..EndpointOptions::default() },
            ..SelectParams::default()
        };
        let view = self.querier.view();
        let selected = self.querier.coordinator().select_unmerged(&view, &params, SeriesForm::Chunks).await;
        let (mut series, gaps) = selected.map_err(|error| match error {
            QueryError::Limit(_) | QueryError::NoMemory(_) => SelectError::TooLarge(error.to_string()),
            _ => SelectError::Failed(error.to_string()),
        })?;
        // Blocks of other producers never were in a head of this cluster.
        series.retain(|series| !series.slot.is_foreign());
        let gap = gaps.iter().min_by_key(|gap| gap.remedy);
        let needs_restore = [Remedy::RestoreBlock, Remedy::RestoreArchive, Remedy::RestoreDisk];
        let is_lost = gap.is_some_and(|gap| needs_restore.contains(&gap.remedy));
        Ok(StoredSeries { series, missing: gap.map(|gap| (gap.reason_text(), gap.advice())), is_lost })
    }
}
