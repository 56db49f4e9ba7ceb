//! The state that the actors and loops for rules share. It outlives their restarts.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use koios_cluster::{Gossip, NodeProblems};
use koios_config::Config;
use koios_documents::{Documents, Pace, Sources};
use koios_frontend::Frontend;
use koios_heads::write_limits;
use koios_model::Clock;
use koios_node_storage::BlockStorage;
use koios_notifier::Notifier;
use koios_peer_calls::{PeerCalls, PeerClients};
use koios_query::Querier;
use koios_remote_api::WriteBackend;
use koios_rules::assignment::GroupAssignment;
use koios_rules::group_task::GroupContext;
use koios_rules::{RuleOptions, RuleText};
use koios_telemetry::Registry;
use koios_tenant::Tenancy;
use tokio::sync::watch;

use crate::host::NodeRuleHost;
use crate::incomplete::UnrecordedMetrics;
use crate::joined_writes::{GroupWriter, JoinedWrites};
use crate::metrics::RuleMetrics;
use crate::query::RuleStorage;
use crate::running::RunningGroups;
use crate::scope::RuleScope;
use crate::sources::{InvalidRuleFiles, RuleFileOptions, RuleSources};
use crate::stored::RuleStore;

/// The actors of the rules. The next regular assignment makes up for a message that fails.
#[async_trait::async_trait]
pub trait RuleActors: Send + Sync {
    /// Has `NodeRules::assign` run, after the assignments that were requested earlier.
    async fn assign_groups(&self);

    /// Has this node evaluate those of the groups that it owns, and no others.
    async fn run_groups(&self, groups: Arc<BTreeMap<u64, GroupAssignment>>);
}

/// What the rules run on.
pub struct RuleRuntime {
    /// Assign and run the groups.
    pub actors: Box<dyn RuleActors>,
    /// Supervises the loops.
    pub tasks: koios_runtime::Tasks,
    /// Threads for evaluations.
    pub pool: koios_scheduler::ComputePool,
    /// Counts what becomes of the results.
    pub account: koios_remote_api::SampleAccount,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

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
    pub query_apis: Option<Arc<crate::query_apis::QueryApis>>,
    /// Whether they leave out the endpoints.
    pub scope: Arc<RuleScope>,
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
    /// The bucket of this node.
    pub blocks: Arc<BlockStorage>,
    /// Gets the stored rules as a document.
    pub documents: Arc<Documents>,
    /// Ranks the versions of the groups.
    pub registers: Arc<koios_documents::Driver<koios_versions::Registers>>,
    /// Whether the admin API is enabled, and with it changes of stored rules.
    pub accepts_changes: bool,
}

/// The rules of this node, as the HTTP API, peers and reloads use them.
pub struct NodeRules {
    /// The members of the cluster.
    pub gossip: Arc<Gossip>,
    pub(crate) peers: Arc<PeerClients>,
    pub(crate) querier: Arc<Querier>,
    pub(crate) notifier: Arc<Notifier>,
    pub(crate) problems: Arc<NodeProblems>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) options: Arc<RuleOptions>,
    pub(crate) sources: Arc<RuleSources>,
    pub(crate) stored: Arc<RuleStore>,
    pub(crate) accepts_changes: bool,
    pub(crate) scope: Arc<RuleScope>,
    /// The groups that this node evaluates.
    pub running: RunningGroups,
    pub(crate) unrecorded: UnrecordedMetrics,
    /// The result of the last assignment.
    pub(crate) assigned: ArcSwap<BTreeMap<u64, GroupAssignment>>,
    pub(crate) actors: Box<dyn RuleActors>,
    /// What the task of each group needs.
    pub context: GroupContext,
}

impl NodeRules {
    /// Loads the rules. The caller starts the actors, and then calls `register`.
    pub fn open(runtime: RuleRuntime, setup: RuleSetup, config: &Config, registry: &Registry) -> Arc<Self> {
        let (running, unrecorded) = (RunningGroups::default(), UnrecordedMetrics::default());
        let querier = setup.frontend.querier().clone();
        let host = NodeRuleHost {
            gossip: setup.gossip.clone(),
            clock: runtime.clock.clone(),
            storage: RuleStorage {
                frontend: setup.frontend,
                query_apis: setup.query_apis,
                scope: setup.scope.clone(),
                file: String::new(),
                group: String::new(),
                selects: Arc::default(),
                unrecorded: unrecorded.clone(),
                writer: Arc::new(GroupWriter::new(
                    JoinedWrites::new(setup.writer, runtime.clock.clone()).into(),
                )),
                writers: Arc::default(),
                account: runtime.account,
                pool: runtime.pool,
                tenancy: setup.tenancy,
                limits: write_limits(&config.koios.receive),
            },
            notifier: setup.notifier.clone(),
            generator_url: setup.generator_url,
            metrics: RuleMetrics::register(registry, running.clone()),
        };
        let sources = RuleSources::new(
            setup.files,
            config,
            (&setup.storage, setup.registers),
            runtime.clock.clone(),
            registry,
        );
        let peers = if setup.accepts_changes { Pace::Prompt } else { Pace::Never };
        let copies = Sources { peers, mirror: setup.blocks.mirror("rules.json") };
        let stored = RuleStore::open(&setup.documents, copies, sources.clone());
        let options = Arc::new(setup.options);
        let rules = Arc::new(Self {
            gossip: setup.gossip,
            peers: setup.peers,
            querier,
            notifier: setup.notifier,
            problems: setup.problems,
            clock: runtime.clock.clone(),
            context: GroupContext {
                host: Arc::new(host),
                options: options.clone(),
                clock: runtime.clock.clone(),
            },
            options,
            sources,
            stored,
            accepts_changes: setup.accepts_changes,
            scope: setup.scope,
            running,
            unrecorded,
            assigned: ArcSwap::default(),
            actors: runtime.actors,
        });
        rules.load_files(config, setup.followed_files);
        rules.sources.follow_operator(&runtime.tasks, setup.operator_rules);
        rules
    }

    /// Loads the rule files, and the `followed` ones of the cluster's configuration. Blocks while it reads them.
    pub fn load_files(&self, config: &Config, followed: Vec<RuleText>) {
        self.options.external_labels.set(self.notifier.external_labels());
        self.sources.load_files(config, followed);
    }

    /// Number of groups that this node evaluates.
    pub fn group_count(&self) -> usize {
        self.running.load().values().filter(|group| group.stopped_ns.is_none()).count()
    }

    /// The rule files in force.
    pub fn files(&self) -> Vec<RuleText> {
        self.sources.files()
    }

    /// Fails if rule files were refused at the last load.
    pub fn check_files(&self) -> Result<(), InvalidRuleFiles> {
        self.sources.check_files()
    }

    /// Assigns the groups now. If that fails, the next regular assignment follows within a second.
    pub async fn assign_groups(&self) {
        self.actors.assign_groups().await;
    }
}
