//! Tells the node that serves a cluster page what this one does: its load, its data, its compactions and its events.
//!
//! A report is made from memory, so it does not wait for a disk. `recorder` keeps the histories that it reads.

use std::sync::Arc;
use std::time::Duration;

use koios_bucket_compaction::activity::{CompactionActivity, own_group};
use koios_bucket_compaction::{CompactionStats, LocalBucket};
use koios_cluster::EventLog;
use koios_frontend::EngineMetrics;
use koios_node_storage::NodeStorage;
use koios_peer_calls::{CallRefusal, PeerCalls};
use koios_query::Querier;
use koios_ruler::NodeRules;
use koios_runtime::TaskStatus;
use koios_status::overview::compaction::{Backlog, CompactionGroup};
use koios_status::overview::events::{EventHistory, TRANSFER_MAX};
use koios_status::overview::load::LoadHistory;
use koios_status::overview::report::{
    ActorStatus, BucketReport, EventsCall, MayStop, NodeReport, ReportCall, ReportRequest,
};
use koios_status::overview::spans::{Span, SpanKind};
use koios_targets::TargetRegistry;
use parking_lot::Mutex;

use crate::actix_ext::NodeRuntime;
use crate::cluster::departure::DepartureHandle;

/// Longest wait for the departure actor. Without its answer, a report does not know who has the permission to stop.
const VOTE_TIMEOUT: Duration = Duration::from_millis(500);

/// The parts of a node that its report tells of.
pub struct ReportSources {
    /// Has the actors.
    pub runtime: Arc<NodeRuntime>,
    /// Has the head, the blocks and the storage directory.
    pub storage: Arc<NodeStorage>,
    /// Has the view, the reports of peers and the problems.
    pub querier: Arc<Querier>,
    /// Counts the queries.
    pub queries: Arc<EngineMetrics>,
    /// The seconds of queries and of writes over HTTP.
    pub latencies: [koios_telemetry::Histogram; 2],
    /// Counts the targets.
    pub targets: Arc<TargetRegistry>,
    /// Counts the rule groups.
    pub rules: Arc<NodeRules>,
    /// Knows who has the permission to stop.
    pub departure: DepartureHandle,
    /// The bucket, if it belongs to this node alone.
    pub own_bucket: Option<Arc<LocalBucket>>,
    /// The compaction of a shared bucket.
    pub shared_compaction: Arc<CompactionStats>,
    /// What this process has seen.
    pub log: Arc<EventLog>,
    /// Whether a process has run on this storage directory before.
    pub is_restarted: bool,
}

/// See the module documentation.
pub struct NodeReporter {
    pub(super) sources: ReportSources,
    /// The events of the whole cluster.
    pub history: Arc<EventHistory>,
    pub(super) load: Mutex<LoadHistory>,
}

impl NodeReporter {
    /// Answers the calls of peers.
    pub(super) fn register(self: &Arc<Self>, calls: &PeerCalls) {
        let shared = self.clone();
        calls.register::<ReportCall, _>(move |request| {
            let reporter = shared.clone();
            async move {
                let holder = reporter.sources.departure.vote_holder(VOTE_TIMEOUT).await;
                let report = tokio::task::spawn_blocking(move || reporter.report(request, holder.as_deref()));
                report.await.map_err(CallRefusal::failed)
            }
        });
        let (history, me) = (self.history.clone(), self.sources.storage.node.clone());
        calls.register_blocking::<EventsCall>(move |request| {
            let limit = request.limit.min(TRANSFER_MAX);
            Ok(history
                .newest(limit, |event| event.at >= request.since && (request.of_all || event.observer == me)))
        });
    }

    pub(super) fn activity(&self) -> &CompactionActivity {
        self.sources.own_bucket.as_ref().map_or(&self.sources.shared_compaction.activity, |own| &own.activity)
    }

    fn report(&self, request: ReportRequest, vote_holder: Option<&str>) -> NodeReport {
        let ReportSources { runtime, storage, querier, .. } = &self.sources;
        let (now_ms, catalogue) = (runtime.clock.now_ms(), storage.view());
        let blocks = || catalogue.active_blocks().map(|meta| &**meta);
        let mut compactions = self.activity().running(runtime.clock.mono_ns());
        let mut spans = if storage.own_bucket {
            if compactions.is_empty() {
                let (name, leader) = (own_group(&storage.node), Some(storage.node.clone()));
                compactions.push(CompactionGroup {
                    name,
                    leader,
                    backlog: Backlog::of(blocks()),
                    ..Default::default()
                });
            }
            Span::of_blocks(SpanKind::Blocks, blocks(), now_ms)
        } else {
            Span::of_blocks(
                SpanKind::Loaded,
                blocks().filter(|meta| storage.block_pool.is_loaded(meta.ulid)),
                now_ms,
            )
        };
        spans.extend(storage.heads.stats().and_then(|head| Span::head(head.min_time, head.max_time)));
        let bucket = (request.bucket && !storage.own_bucket).then(|| BucketReport {
            spans: Span::of_blocks(SpanKind::Blocks, blocks(), now_ms),
            groups: self.sources.shared_compaction.groups.lock().clone(),
        });
        let problems = querier.coordinator().local_querier.health().problems;
        let (load, graphs, long_graphs, disk_forecast) = {
            let history = self.load.lock();
            (history.load(now_ms), history.graphs(), history.long_graphs(), history.disk_forecast())
        };
        let (may_stop, ready_peers) = koios_status::with_status_input(querier, now_ms, |input| {
            let peers = koios_status::safe_to_stop::ready_peers(input).map(|m| m.name.clone());
            (MayStop::of(input, vote_holder), Vec::from_iter(peers))
        });
        NodeReport {
            load,
            graphs,
            long_graphs,
            disk_forecast,
            may_stop,
            ready_peers,
            problems: problems
                .iter()
                .map(|problem| format!("{}: {}", problem.cause, problem.advice))
                .collect(),
            actors: self.actors(now_ms),
            spans,
            compactions,
            bucket,
            last_event: self
                .history
                .newest(1, |event| event.observer == storage.node)
                .first()
                .map_or(0, |e| e.at),
        }
    }

    fn actors(&self, now_ms: i64) -> Vec<ActorStatus> {
        let runtime = &self.sources.runtime;
        let actor = |TaskStatus { name, running, restarts }| {
            let (ago, last_error) = runtime.tasks.last_failure(name).unzip();
            ActorStatus {
                name: name.to_owned(),
                running,
                messages: runtime.mailbox_depth(name),
                capacity: runtime.mailbox_capacity(name),
                restarts,
                last_error,
                last_error_at: ago.map(|ago| now_ms - ago.as_millis() as i64),
            }
        };
        runtime.tasks.statuses().into_iter().map(actor).collect()
    }
}
