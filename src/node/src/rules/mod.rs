//! Rules on this node.
//!
//! `sources` has the groups that the node knows. `exchange` learns those of the peers and decides which ones it
//! evaluates. `query` and `host` connect them to storage and Alertmanagers, and `problems` tells `/cluster` what
//! fails. `api`, `stored` and `backfill` answer HTTP
//! requests; `file_commands` and `backfill_command` are subcommands.

mod api;
pub mod args;
mod backfill;
pub mod backfill_command;
mod exchange;
pub mod file_commands;
mod host;
mod problems;
mod query;
pub mod sources;
mod stored;

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use koios_actors::actix_ext::Mailbox;
use koios_actors::rules::{RuleManager, RuleMetrics, RunningGroups, manager};
use koios_actors::store::bucket_mirror::BucketMirror;
use koios_cluster::Gossip;
use koios_config::Config;
use koios_frontend::Frontend;
use koios_query::Querier;
use koios_remote::WriteBackend;
use koios_rules::RuleOptions;
use koios_rules::assignment::{ClusterGroups, GroupAssignment};
use koios_rules::group_task::GroupContext;
use koios_telemetry::Registry;
use serde_json::Value;

use crate::backfill::BlockImporter;
use crate::components::NodeComponents;
use crate::configuration::NodeConfiguration;
use crate::settings::Settings;
use sources::RuleSources;
pub use stored::STORED_FILE;

/// The reports that `NodeRules::report` answers.
pub const REPORTS: [&str; 2] = [exchange::REPORT, api::REPORT];

/// See the module documentation.
pub struct NodeRules {
    pub sources: Arc<RuleSources>,
    components: Arc<NodeComponents>,
    gossip: Arc<Gossip>,
    querier: Arc<Querier>,
    configuration: Arc<NodeConfiguration>,
    options: Arc<RuleOptions>,
    stored: Arc<stored::RuleStore>,
    /// The stored rules in a shared bucket.
    mirror: Option<Arc<BucketMirror>>,
    /// Whether the admin API is enabled, and with it changes of stored rules.
    admin: bool,
    manager: Mailbox<RuleManager>,
    running: RunningGroups,
    /// Locked for a whole exchange.
    cluster: tokio::sync::Mutex<ClusterGroups>,
    /// The result of the last exchange.
    assigned: ArcSwap<BTreeMap<u64, GroupAssignment>>,
    /// Locked for a whole part of a backfill.
    importer: tokio::sync::Mutex<BlockImporter>,
}

impl NodeRules {
    /// Loads the rules. They are evaluated from when the node is ready until it drains.
    pub fn start(
        settings: &Settings,
        components: &Arc<NodeComponents>,
        gossip: &Arc<Gossip>,
        (frontend, writer): (&Arc<Frontend>, Arc<dyn WriteBackend>),
        registry: &Registry,
    ) -> Arc<Self> {
        let (runtime, me, running) =
            (&components.runtime, gossip.view().me.clone(), RunningGroups::default());
        let url = settings.url(gossip.record().http);
        let options = Arc::new(settings.args.rules.options(&url, settings.features.concurrent_rules));
        let host = host::NodeRuleHost {
            storage: query::RuleStorage::new(
                components,
                frontend,
                writer,
                crate::remote_write::limits(&settings.config.koios.receive),
            ),
            notifier: components.notifier.clone(),
            generator_url: settings.args.rules.generator_url(&url),
            metrics: RuleMetrics::register(registry, running.clone()),
        };
        let context =
            GroupContext { host: Arc::new(host), options: options.clone(), clock: runtime.clock.clone() };
        let manager = Mailbox::new("rules", manager::BOUND);
        let (node, net, published) = (me.clone(), runtime.net.clone(), running.clone());
        runtime.start_actor(&manager, "control", move |exit_guard| {
            RuleManager::new(node.clone(), context.clone(), net.clone(), published.clone(), exit_guard)
        });
        let sources = RuleSources::new(settings, runtime.clock.clone(), registry);
        let stored =
            stored::RuleStore::open(&settings.args.storage_path, sources.clone(), runtime.clock.clone());
        let rules = Arc::new(Self {
            mirror: (!settings.own_bucket).then(|| stored.start_mirror(components)),
            stored,
            sources,
            components: components.clone(),
            gossip: gossip.clone(),
            querier: frontend.querier().clone(),
            configuration: settings.configuration.clone(),
            options,
            admin: settings.args.web_enable_admin_api,
            manager,
            running,
            cluster: Default::default(),
            assigned: ArcSwap::default(),
            importer: BlockImporter::new(settings, components, &me, "rule-backfill").into(),
        });
        rules.load(&settings.config);
        let objects = components.ingest.operator_rules.subscribe();
        runtime.net.spawn(crate::operator_objects::load_rules(objects, rules.sources.clone()));
        runtime.net.spawn(rules.clone().exchange_forever());
        rules
    }

    /// Blocks while it reads the files.
    fn load(&self, config: &Config) {
        self.options.external_labels.set(self.components.notifier.external_labels());
        let own = self.sources.load_files(config, self.configuration.followed_rules());
        self.configuration.offer_rules(own);
    }

    /// Loads the rule files again, or takes those of the cluster's configuration. Invalid files are in
    /// `RuleSources::file_errors`.
    pub async fn reload(self: &Arc<Self>, config: &Config) {
        let (rules, config, net) = (self.clone(), config.clone(), &self.components.runtime.net);
        let _ = net.spawn_blocking(move || rules.load(&config)).await;
        let rules = self.clone();
        let _ = net.spawn(async move { rules.exchange().await }).await;
    }

    /// Answers one of `REPORTS`.
    pub fn report(&self, word: &str, ask: &Value) -> Option<String> {
        if word == api::REPORT { self.status_report(ask) } else { self.exchange_report(ask) }
    }
}
