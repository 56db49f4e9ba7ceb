//! The queues of `remote_write:` on this node. The crate `koios_remote_write_queue` does the work.
//!
//! Each queue has a loop, which sends while this node is the queue's sender (`koios_placement::queue_sender`).
//! Nodes name their queues in a report. One more loop keeps the log of arrived samples small,
//! saves the progress, and tells `/cluster` what fails.

mod cluster;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use koios_bucket_compaction::LocalBucket;
use koios_cluster::{Gossip, Member, NodeProblems, Problem};
use koios_config::{Config, RemoteWriteConfig, is_loopback_address};
use koios_heads::HeadViews;
use koios_model::Clock;
use koios_peer_calls::{PeerCalls, PeerClients, Report};
use koios_placement::loopback_claims::file_holder;
use koios_placement::queue_sender::takes_over;
use koios_query::Querier;
use koios_remote_api::SampleAccounts;
use koios_remote_write_queue::request::HttpReceiver;
use koios_remote_write_queue::{ArrivalLog, Process, Queue, QueueIdentity, QueueStatus, Session, Trouble};
use koios_runtime::{TaskHandle, Tasks, next_tick};
use koios_targets::TargetRegistry;
use koios_telemetry::Registry;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Notify;

use self::cluster::{LocalHead, NodeCluster};
use crate::actix_ext::NodeRuntime;

/// Time between two checks whether this node is to send a queue.
const STANDBY_INTERVAL: Duration = Duration::from_millis(250);
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// Time between two checks whether a node that stops has nothing left to send.
const FLUSH_INTERVAL: Duration = Duration::from_millis(50);
const STATE_FILE: &str = "remote-write.json";

/// The queues that a node would send.
#[derive(Serialize, Deserialize)]
struct QueuesReport(Vec<QueueIdentity>);

impl Report for QueuesReport {
    const NAME: &'static str = "remote_write_identities";
}

/// What the queues need of their node.
pub struct SendingSetup {
    /// Who is in the cluster.
    pub gossip: Arc<Gossip>,
    /// The generation of this process.
    pub generation: u64,
    /// Clients of all peers.
    pub peers: Arc<PeerClients>,
    /// The calls that this node answers.
    pub calls: PeerCalls,
    /// Reads backlogs.
    pub querier: Arc<Querier>,
    /// The shards, which must not be open yet.
    pub heads: Arc<HeadViews>,
    /// Has the metadata of scraped families.
    pub targets: Arc<TargetRegistry>,
    /// Knows what the retention has deleted, if the node has no shared bucket.
    pub own_bucket: Option<Arc<LocalBucket>>,
    /// Says what is kept.
    pub retention: Arc<koios_bucket_compaction::series_retention::SeriesRetention>,
    /// What `/cluster` shows.
    pub problems: Arc<NodeProblems>,
    /// The storage directory.
    pub storage: PathBuf,
    /// How long a node that stops waits for its samples to be sent.
    pub flush_deadline: Duration,
}

/// The remote write queues of this node.
pub struct RemoteWriteQueues {
    log: Arc<ArrivalLog>,
    head: LocalHead,
    accounts: Arc<SampleAccounts>,
    cluster: Arc<NodeCluster>,
    problems: Arc<NodeProblems>,
    flush_deadline: Duration,
    tasks: Tasks,
    clock: Arc<dyn Clock>,
    /// By id.
    running: Mutex<BTreeMap<u64, (Arc<Queue>, TaskHandle)>>,
    /// The configuration, if it came from another node and has a queue to a loopback address.
    with_loopback: Mutex<Option<Config>>,
    /// Ends the pauses between steps.
    hurry: Notify,
}

impl RemoteWriteQueues {
    /// Opens the log of this node, and starts the queues of a configuration.
    pub fn start(
        runtime: &NodeRuntime,
        setup: SendingSetup,
        config: &Config,
        registry: &Registry,
    ) -> Arc<Self> {
        let SendingSetup {
            gossip,
            generation,
            peers,
            calls,
            querier,
            heads,
            targets,
            own_bucket,
            retention,
            problems,
            storage,
            flush_deadline,
        } = setup;
        let me = Process { node: gossip.view().me.clone(), generation };
        let open = || Arc::new(ArrivalLog::open(me, storage.join(STATE_FILE), runtime.clock.clone()));
        let log = heads.arrivals.get_or_init(open).clone();
        let head = LocalHead { own_bucket, heads, targets, recent_targets: Arc::default() };
        head.clone().register(log.clone(), &calls);
        let queues = Arc::new(Self {
            log,
            head,
            accounts: runtime.accounts.clone(),
            cluster: Arc::new(NodeCluster { gossip, peers, calls, querier, retention }),
            problems,
            flush_deadline,
            tasks: runtime.tasks.clone(),
            clock: runtime.clock.clone(),
            running: Mutex::default(),
            with_loopback: Mutex::default(),
            hurry: Notify::new(),
        });
        queues.apply(config);
        runtime.tasks.supervise("remote-write-log", queues.clone(), Self::maintain);
        let exported = queues.clone();
        registry.collector(move |out| {
            exported.log.export(out);
            exported.queues().iter().for_each(|queue| queue.export(&exported.log, out));
        });
        queues
    }

    /// Applies `remote_write` and the external labels. A queue that has changed goes on from its progress.
    pub fn apply(self: &Arc<Self>, config: &Config) {
        let mut with_loopback = self.with_loopback.lock();
        let has_loopback = config.remote_write.iter().any(|entry| is_loopback_address(entry.url.reveal()));
        *with_loopback = (has_loopback && config.file.is_none()).then(|| config.clone());
        self.set_queues(config);
    }

    /// The entries that this node may send. A loopback address means the machine whose file names it.
    fn own_entries(&self, config: &Config) -> Vec<RemoteWriteConfig> {
        let is_remote = config.file.is_none() && file_holder(&self.cluster.gossip.view()).is_some();
        let is_own = |entry: &&RemoteWriteConfig| !(is_remote && is_loopback_address(entry.url.reveal()));
        config.remote_write.iter().filter(is_own).cloned().collect()
    }

    fn set_queues(self: &Arc<Self>, config: &Config) {
        let entries = self.own_entries(config);
        let default_tenant = self.cluster.querier.tenancy().map(|tenancy| tenancy.default_tenant.as_str());
        let default_tenant = default_tenant.unwrap_or(koios_tenant::DEFAULT_TENANT);
        let (all, mut running) = (QueueIdentity::of_entries(&entries), self.running.lock());
        let ids = self.announce(&all);
        let mut before = std::mem::take(&mut *running);
        for ((id, identity), entry) in ids.into_iter().zip(&all).zip(&entries) {
            let identities = identity.with_siblings(&all);
            let status = match before.remove(&id) {
                Some(same)
                    if same.0.config == *entry
                        && same.0.identities == identities
                        && same.0.external_labels == *config.external_labels() =>
                {
                    running.insert(id, same);
                    continue;
                }
                Some((changed, task)) => {
                    task.stop();
                    changed.status.clone()
                }
                None => Arc::new(QueueStatus::new(id, entry.name.as_deref(), &self.accounts)),
            };
            let queue = Arc::new(Queue {
                id,
                identities,
                config: entry.clone(),
                tenant: entry.tenant.clone().filter(|tenant| tenant != default_tenant),
                external_labels: config.external_labels().clone(),
                receiver: Box::new(HttpReceiver::new(entry, self.clock.clone())),
                status,
                clock: self.clock.clone(),
            });
            let state = (self.clone(), queue.clone());
            let task = self.tasks.supervise("remote-write-queue", state, |(queues, queue)| queues.run(queue));
            running.insert(id, (queue, task));
        }
        for (removed, task) in before.values() {
            task.stop();
            removed.report_removal(&self.log);
        }
    }

    /// For a node that takes no more samples: waits until its samples are sent, but not for a receiver that fails. Then it
    /// leaves its queues to other nodes. What is not sent by then becomes backlog.
    pub async fn stop(self: &Arc<Self>) {
        let flush = async {
            while !self.log.is_sent() && !self.queues().iter().any(|queue| queue.status.is_retrying()) {
                self.hurry.notify_waiters();
                tokio::time::sleep(FLUSH_INTERVAL).await;
            }
        };
        let _ = tokio::time::timeout(self.flush_deadline, flush).await;
        self.with_loopback.lock().take();
        self.announce(&[]);
        std::mem::take(&mut *self.running.lock()).values().for_each(|(_, task)| task.stop());
        let log = self.log.clone();
        let _ = self.tasks.net().spawn_blocking(move || log.close()).await;
    }

    /// Returns the ids of the queues.
    fn announce(&self, queues: &[QueueIdentity]) -> Vec<u64> {
        let (ids, reports) = (self.log.set_queues(queues), self.cluster.calls.reports());
        reports.publish(Some(&QueuesReport(queues.to_vec())));
        ids
    }

    fn queues(&self) -> Vec<Arc<Queue>> {
        self.running.lock().values().map(|(queue, _)| queue.clone()).collect()
    }

    /// The queues of a node, by the ids that they have here.
    fn queues_of(&self, node: &Member) -> Option<Vec<u64>> {
        Some(self.log.ids_of(&self.cluster.calls.reports().get::<QueuesReport>(node)?.0))
    }

    async fn run(self: Arc<Self>, queue: Arc<Queue>) {
        queue.status.set_sender(false);
        loop {
            if self.is_next_sender(queue.id)
                && let Some(mut session) =
                    Session::begin(queue.clone(), self.cluster.clone(), self.log.process()).await
            {
                tracing::info!(queue = queue.status.name, "this node sends a remote write queue");
                queue.status.set_sender(true);
                while let Some(pause) = session.step().await {
                    let _ = tokio::time::timeout(pause, self.hurry.notified()).await;
                }
                queue.status.set_sender(false);
                tracing::info!(queue = queue.status.name, "another node has taken over a remote write queue");
            }
            tokio::time::sleep(STANDBY_INTERVAL).await;
        }
    }

    /// Whether this node should try to become the sender. `Session::begin` asks the other nodes before it does.
    fn is_next_sender(&self, queue: u64) -> bool {
        let (view, sender) =
            (self.cluster.gossip.view(), self.log.progress(queue).map(|progress| progress.sender));
        let last = sender.as_ref().map(|sender| (sender.node.as_str(), sender.generation));
        let can_answer = |node: &Member| self.cluster.can_answer(&view, node);
        let has_queue = |node: &Member| self.queues_of(node).map(|all| all.contains(&queue));
        sender.as_ref() == Some(self.log.process()) || takes_over(&view, queue, last, can_answer, has_queue)
    }

    async fn maintain(self: Arc<Self>) {
        loop {
            if let Some(config) = &*self.with_loopback.lock()
                && self.own_entries(config).len() != self.queues().len()
            {
                self.set_queues(config);
            }
            self.head.remember_targets(self.log.is_on(), self.clock.mono_ns());
            if self.log.is_on() {
                let (view, log, head) = (self.cluster.gossip.view(), self.log.clone(), self.head.clone());
                let of_peers =
                    view.living_peers().filter_map(|peer| self.queues_of(peer)).flatten().collect();
                let work = move || {
                    log.maintain(&of_peers, &head);
                    log.file_error()
                };
                let unsaved =
                    self.tasks.net().spawn_blocking(work).await.ok().flatten().map(|error| Trouble {
                        cause: format!("the progress of remote write cannot be saved: {error}"),
                        advice: "make room on the disk, or repair it".to_owned(),
                    });
                let queues = self.queues();
                let troubles =
                    unsaved.into_iter().chain(queues.iter().flat_map(|queue| queue.troubles(&self.log)));
                self.problems.set("remote write", troubles.map(|t| Problem::degraded(&t.cause, &t.advice)));
            }
            next_tick(MAINTENANCE_INTERVAL).await;
        }
    }
}
