//! Starts the actors and loops for rules, and has the state that they share. That state outlives their restarts.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use koios_cluster::{Gossip, NodeProblems};
use koios_config::Config;
use koios_frontend::Frontend;
use koios_heads::write_limits;
use koios_model::Clock;
use koios_node_storage::NodeStorage;
use koios_node_storage::bucket_mirror::BucketMirror;
use koios_notifier::Notifier;
use koios_peer_calls::{PeerCalls, PeerClients};
use koios_query::Querier;
use koios_remote_api::WriteBackend;
use koios_rules::assignment::GroupAssignment;
use koios_rules::group_task::GroupContext;
use koios_rules::{RuleOptions, RuleText};
use koios_scheduler::Work;
use koios_telemetry::Registry;
use koios_tenant::Tenancy;
use tokio::sync::watch;

use super::api::RuleStatus;
use super::assigner::{self, AssignGroups, RuleAssigner, RuleGroups};
use super::host::NodeRuleHost;
use super::manager::{self, RuleManager, RunningGroups};
use super::metrics::RuleMetrics;
use super::query::RuleStorage;
use super::sources::{InvalidRuleFiles, RuleFileOptions, RuleSources};
use super::stored::{RuleStore, StoreRules};
use crate::actix_ext::{Mailbox, NodeRuntime};

/// Longest wait for an assignment that was requested, including those that were requested earlier.
const ASSIGN_TIMEOUT: Duration = Duration::from_secs(60);

/// Dependencies and settings of the rules.
pub struct RuleSetup {
    /// The members of the cluster.
    pub gossip: Arc<Gossip>,
    /// Calls the other nodes.
    pub peers: Arc<PeerClients>,
    /// The calls that this node answers.
    pub calls: PeerCalls,
    /// Runs the queries of rules.
    pub frontend: Arc<Frontend>,
    /// Other servers that run them instead.
    pub query_apis: Option<Arc<koios_remote_query::query_apis::QueryApis>>,
    /// Stores the results of rules.
    pub writer: Arc<dyn WriteBackend>,
    /// Sends alerts.
    pub notifier: Arc<Notifier>,
    /// `None` without tenants.
    pub tenancy: Option<Arc<Tenancy>>,
    /// The problems that `/cluster` shows.
    pub problems: Arc<NodeProblems>,
    /// Settings of evaluations.
    pub options: RuleOptions,
    /// The link in alerts, with `EXPRESSION` in it.
    pub generator_url: String,
    /// The flags for rule files.
    pub files: RuleFileOptions,
    /// The rule files that came with the cluster's configuration.
    pub followed_files: Vec<RuleText>,
    /// The text of each PrometheusRule object that discovery has read, by name.
    pub operator_rules: watch::Receiver<BTreeMap<String, String>>,
    /// The storage directory.
    pub storage: PathBuf,
    /// The storage of this node, if the nodes share its bucket.
    pub shared_bucket: Option<Arc<NodeStorage>>,
    /// Whether the admin API is enabled, and with it changes of stored rules.
    pub accepts_changes: bool,
}

/// The rules of this node, as the HTTP API, peers and reloads use them.
pub struct NodeRules {
    pub(super) gossip: Arc<Gossip>,
    pub(super) peers: Arc<PeerClients>,
    pub(super) querier: Arc<Querier>,
    pub(super) notifier: Arc<Notifier>,
    pub(super) problems: Arc<NodeProblems>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) options: Arc<RuleOptions>,
    pub(super) sources: Arc<RuleSources>,
    pub(super) stored: Arc<RuleStore>,
    /// The stored rules in a shared bucket.
    pub(super) mirror: Option<Arc<BucketMirror>>,
    pub(super) accepts_changes: bool,
    pub(super) running: RunningGroups,
    /// The result of the last assignment.
    pub(super) assigned: ArcSwap<BTreeMap<u64, GroupAssignment>>,
    assigner: Mailbox<RuleAssigner>,
}

impl NodeRules {
    /// Loads the rules. They are evaluated from when the node is ready until it drains.
    pub fn start(runtime: &NodeRuntime, setup: RuleSetup, config: &Config, registry: &Registry) -> Arc<Self> {
        let running = RunningGroups::default();
        let querier = setup.frontend.querier().clone();
        let host = NodeRuleHost {
            storage: RuleStorage {
                frontend: setup.frontend,
                query_apis: setup.query_apis,
                file: String::new(),
                group: String::new(),
                writer: setup.writer,
                account: runtime.accounts.open("rules", ""),
                pool: runtime.pool.for_work(Work::Query),
                tenancy: setup.tenancy,
                limits: write_limits(&config.koios.receive),
            },
            notifier: setup.notifier.clone(),
            generator_url: setup.generator_url,
            metrics: RuleMetrics::register(registry, running.clone()),
        };
        let sources = RuleSources::new(setup.files, config, runtime.clock.clone(), registry);
        let stored = RuleStore::open(&setup.storage, sources.clone(), runtime.clock.clone());
        let rules = Arc::new(Self {
            gossip: setup.gossip,
            peers: setup.peers,
            querier,
            notifier: setup.notifier,
            problems: setup.problems,
            clock: runtime.clock.clone(),
            options: Arc::new(setup.options),
            sources,
            mirror: setup.shared_bucket.map(|storage| stored.start_mirror(&runtime.tasks, &storage)),
            stored,
            accepts_changes: setup.accepts_changes,
            running,
            assigned: ArcSwap::default(),
            assigner: Mailbox::new("rule-assigner", assigner::BOUND),
        });
        rules.load_files(config, setup.followed_files);
        rules.sources.follow_operator(&runtime.tasks, setup.operator_rules);
        rules.start_actors(runtime, host);
        rules.register(&setup.calls);
        rules
    }

    fn start_actors(self: &Arc<Self>, runtime: &NodeRuntime, host: NodeRuleHost) {
        let context =
            GroupContext { host: Arc::new(host), options: self.options.clone(), clock: self.clock.clone() };
        let manager = Mailbox::new("rules", manager::BOUND);
        let node = self.gossip.view().me.clone();
        let net = runtime.net.clone();
        let running = self.running.clone();
        runtime.start_actor(&manager, "control", move |exit_guard| {
            RuleManager::new(node.clone(), context.clone(), net.clone(), running.clone(), exit_guard)
        });
        let rules = self.clone();
        let net = runtime.net.clone();
        runtime.start_actor(&self.assigner, "control", move |exit_guard| {
            RuleAssigner::new(rules.clone(), manager.clone(), net.clone(), exit_guard)
        });
    }

    fn register(self: &Arc<Self>, calls: &PeerCalls) {
        let rules = self.clone();
        calls.register_blocking::<RuleGroups>(move |request| Ok(rules.groups_report(request)));
        let rules = self.clone();
        calls.reports().publish_from(move || Some(rules.progress_report()));
        let rules = self.clone();
        calls.register_blocking::<RuleStatus>(move |request| Ok(rules.status_page(&request)));
        let rules = self.clone();
        calls.register::<StoreRules, _>(move |change| rules.clone().store_for_peer(change));
    }

    /// Loads the rule files, and the `followed` ones of the cluster's configuration. Blocks while it reads them.
    pub(crate) fn load_files(&self, config: &Config, followed: Vec<RuleText>) {
        self.options.external_labels.set(self.notifier.external_labels());
        self.sources.load_files(config, followed);
    }

    /// The rule files in force.
    pub(crate) fn files(&self) -> Vec<RuleText> {
        self.sources.files()
    }

    /// Fails if rule files were refused at the last load.
    pub(crate) fn check_files(&self) -> Result<(), InvalidRuleFiles> {
        self.sources.check_files()
    }

    /// Assigns the groups now. If that fails, the next regular assignment follows within a second.
    pub(crate) async fn assign_groups(&self) {
        let _ = self.assigner.ask(AssignGroups, ASSIGN_TIMEOUT).await;
    }
}
