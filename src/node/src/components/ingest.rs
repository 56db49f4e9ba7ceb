//! Ingestion: the shards of the head, and the targets that this node scrapes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use koios_actors::actix_ext::Mailbox;
use koios_actors::ingest::scrape::discovery::{self, Discovery, DiscoverySetup};
use koios_actors::ingest::scrape::pool_setup::PoolSetup;
use koios_actors::ingest::{SetHeadLimits, ShardActor, ShardRouter, snapshots};
use koios_block_upload::head_start;
use koios_cluster::join::identity::hostname;
use koios_cluster::{Gossip, TimeRange};
use koios_cluster_config::jobs;
use koios_config::Config;
use koios_distributor::series_budgets::{self, NodeBudgets};
use koios_heads::HeadViews;
use koios_heads::shard_routing::ShardCount;
use koios_model::Reloadable;
use koios_node_storage::NodeStorage;
use koios_scheduler::Work;
use koios_targets::first_scrapes::FirstScrapes;
use koios_targets::job_versions::{JobVersions, VersionsSetup};
use koios_targets::scrape_exchange::{ExchangeSetup, ScrapeExchange};
use koios_targets::scrape_jobs::ScrapeJobs;
use koios_targets::scrape_writer::WriterSetup;
use koios_targets::{
    PeerNotifier, ScrapeLoad, SharedSources, SourcesSetup, TargetKnowledge, TargetRegistry, head_reports,
    job_reports,
};
use koios_tsdb::{SeriesLimit, Shard, ShardOptions, WalOptions};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::runtime::NodeRuntime;
use super::{ClusterComponents, Wiring};
use crate::settings::Settings;

/// Scrapers fetch, decompress and parse on their threads. There is one for two processors, and at least this many.
const SCRAPE_ARBITERS_MIN: usize = 2;
const RELOAD_TIMEOUT: Duration = Duration::from_secs(30);

/// Head and scraping of a node.
pub struct IngestComponents {
    pub runtime: Arc<NodeRuntime>,
    pub heads: Arc<HeadViews>,
    /// `None` without tenants.
    pub tenancy: Option<Arc<koios_tenant::Tenancy>>,
    pub pending_copies: Arc<koios_heads::PendingCopies>,
    /// Number of damaged WAL segments that the replay has found.
    pub wal_corruptions: Arc<AtomicU64>,
    /// The limit on the number of series, shared by all shards.
    pub series_limit: Arc<SeriesLimit>,
    /// The limits after the last reload, for a shard that restarts.
    head_limits: Reloadable<SetHeadLimits>,
    budgets: Reloadable<Arc<[koios_tsdb::SeriesBudget]>>,
    pub router: ShardRouter,
    pub target_registry: Arc<TargetRegistry>,
    pub applied: Arc<Mutex<ScrapeJobs>>,
    /// The text of each PrometheusRule object that discovery has read, by name.
    pub operator_rules: watch::Sender<BTreeMap<String, String>>,
    /// Scrape load of this node.
    pub scrape_load: Arc<ScrapeLoad>,
}

impl IngestComponents {
    /// Creates the components: shards without a WAL, and no targets.
    pub fn open(settings: &Settings, runtime: Arc<NodeRuntime>) -> Self {
        let cores = super::cores();
        let series_max = match settings.config.koios.storage.max_head_series {
            0 => SeriesLimit::default().max() * cores as u64,
            n => n,
        };
        let count = shard_count(settings);
        let shards = (0..count).map(|_| Mailbox::new("shard", koios_actors::ingest::shard::BOUND)).collect();
        Self {
            tenancy: settings.tenancy.clone(),
            pending_copies: Arc::default(),
            wal_corruptions: Arc::default(),
            heads: Arc::new(HeadViews::new(count)),
            series_limit: Arc::new(SeriesLimit::new(series_max)),
            head_limits: head_limits(&settings.config, count).into(),
            budgets: series_budgets::of_config(&settings.config).into(),
            router: ShardRouter::new(shards)
                .with_start_timestamps(settings.features.encodings.reads_starts()),
            target_registry: Arc::default(),
            applied: Arc::default(),
            operator_rules: watch::Sender::default(),
            scrape_load: Arc::new(ScrapeLoad::new(runtime.clock.clone())),
            runtime,
        }
    }

    /// Options of a shard that receives samples.
    fn live_shard_options(&self, settings: &Settings, number: usize) -> ShardOptions {
        ShardOptions { series_limit: self.series_limit.clone(), ..shard_options(settings, number) }
    }

    /// Applies the budgets of series.
    pub fn apply_budgets(&self, storage: &NodeStorage, gossip: &Gossip) {
        let (configured, external) = (self.budgets.clone(), storage.external.clone());
        let (tenancy, views, heads) = (self.tenancy.clone(), gossip.subscribe(), self.heads.clone());
        self.series_limit.set_budgets(Arc::new(NodeBudgets { configured, external, tenancy, views, heads }));
    }

    /// Replays the WAL of all shards in parallel and starts the shards.
    ///
    /// # Errors
    /// The first shard that cannot be opened.
    pub async fn open_shards(
        &self,
        settings: &Settings,
        storage: &Arc<NodeStorage>,
        cluster: &ClusterComponents,
    ) -> Result<(), String> {
        let options =
            (0..self.heads.shards()).map(|number| self.live_shard_options(settings, number)).collect();
        let opened = head_start::open(&storage.blocks, options, &self.runtime.memory)
            .await
            .map_err(|e| e.to_string())?;
        let mut lost = Vec::new();
        for (number, (shard, report)) in opened.into_iter().enumerate() {
            self.wal_corruptions.fetch_add(report.damaged.len() as u64, Ordering::Relaxed);
            for d in &report.damaged {
                tracing::error!(
                    shard = number,
                    file = d.file,
                    offset = d.offset,
                    problem = d.what,
                    bytes = d.bytes,
                    "the WAL is damaged. Everything that can be read is kept; damaged files are in quarantine/"
                );
            }
            lost.extend(report.lost.map(|(from, until)| TimeRange { from: from.max(0), until }));
            tracing::info!(
                shard = number,
                series = report.series,
                samples = report.samples,
                truncated_bytes = report.torn_bytes,
                "WAL replay completed"
            );
            // The node may be ready before the thread of the actor has run.
            self.heads.publish(number, shard.view());
            let first = Arc::new(Mutex::new(Some(shard)));
            let (heads, clock, options) =
                (self.heads.clone(), self.runtime.clock.clone(), self.live_shard_options(settings, number));
            let (mailbox, limits) = (self.router.shards()[number].clone(), self.head_limits.clone());
            let tasks = self.runtime.tasks.clone();
            self.runtime.start_actor(&mailbox, &format!("ingest-{number}"), move |exit_guard| {
                let taken = first.lock().take();
                let open = || match taken {
                    Some(shard) => Ok(shard),
                    None => {
                        let SetHeadLimits { out_of_order_window_ms, exemplars_max } = limits.get();
                        let options =
                            ShardOptions { out_of_order_window_ms, exemplars_max, ..options.clone() };
                        Shard::open(options, clock.clone()).map(|(shard, _)| shard)
                    }
                };
                ShardActor::new(number, open, &heads, tasks.clone(), exit_guard)
            });
        }
        snapshots::start(&self.runtime.tasks, &self.router, &self.runtime.pool);
        if !lost.is_empty() {
            // It is unknown which samples of this time the lost part contained. Other nodes have copies,
            // unless they are down too.
            let unreplicated = cluster.ledger.lock().declared().node;
            let event = koios_ledger::Event::Lost { all: &lost, unreplicated: &unreplicated };
            cluster.ledger.record(event).map_err(|e| e.to_string())?;
            // The archive may still have that part.
            koios_wal_archive::archive_state::ArchiveState::discard(&storage.head_dir());
        }
        Ok(())
    }

    /// Applies the out-of-order window and the number of exemplars of a reloaded configuration.
    ///
    /// # Errors
    /// A value is out of range, or a shard does not run.
    pub async fn reload_head_limits(&self, config: &Config) -> Result<(), String> {
        self.budgets.set(series_budgets::of_config(config));
        let limits = head_limits(config, self.heads.shards());
        if limits != self.head_limits.get() {
            for shard in self.router.shards() {
                shard
                    .ask(limits, RELOAD_TIMEOUT)
                    .await
                    .map_err(|e| e.to_string())?
                    .map_err(|e| e.to_string())?;
            }
            self.head_limits.set(limits);
        }
        Ok(())
    }

    /// Starts discovery with the configured jobs, and answers the calls of peers about targets and the head.
    pub fn open_discovery(&self, wiring: Wiring<'_>, sources: &Arc<SharedSources>) -> Mailbox<Discovery> {
        let Wiring { settings, me, components, gossip, peers, .. } = wiring;
        *self.applied.lock() =
            jobs::initial(&settings.configuration, &settings.config, settings.scrapes_nodes());
        let net = &self.runtime.net;
        let clock = &self.runtime.clock;
        let knowledge = TargetKnowledge::new(gossip.clone(), peers.clone(), net.clone(), clock.clone());
        let peer_notifier = PeerNotifier { gossip: gossip.clone(), peers: peers.clone(), net: net.clone() };
        let calls = &components.cluster.calls;
        knowledge.register(calls);
        sources.register(calls);
        self.scrape_load.register(calls, peer_notifier.clone());
        let (registry, notifier) = (&self.target_registry, components.notifier.clone());
        job_reports::register(calls, registry, self.scrape_load.clone());
        koios_targets::loopback_servers::connect(&notifier.relay, calls, gossip.clone(), peers.clone());
        koios_ruler::alertmanager_discovery::register_calls(calls, notifier);
        head_reports::register(calls, &self.heads, self.target_registry.clone());
        let writer = Arc::new(self.writer_setup());
        let exchange = self.exchange(wiring, &peer_notifier, &writer);
        exchange.register(calls);
        let setup = DiscoverySetup {
            pool: PoolSetup {
                versions: self.open_versions(wiring, &peer_notifier, &writer),
                writer,
                exchange,
                tasks: self.runtime.tasks.clone(),
                views: components.cluster.ownership_view.subscribe(),
                replicas: settings.config.koios.scrape.replicas,
                extra_scrape_metrics: settings.features.extra_scrape_metrics,
                type_and_unit_labels: settings.features.engine.type_and_unit_labels,
                router: self.router.clone(),
                memory: self.runtime.memory.clone(),
                clock: clock.clone(),
                net: net.clone(),
                direct: koios_security::own_scrape::fetcher(
                    self.applied.clone(),
                    gossip.clone(),
                    peers.clone(),
                    calls.clone(),
                ),
                arbiters: (0..SCRAPE_ARBITERS_MIN.max(self.runtime.pool.processors() / 2))
                    .map(|i| self.runtime.arbiters.arbiter(&format!("scrape-{i}")))
                    .collect(),
                target_registry: self.target_registry.clone(),
                external_host: hostname(),
                scrape_load: self.scrape_load.clone(),
                peers: peer_notifier,
                first_scrapes: FirstScrapes::new(!me.generation.restarted, components.cluster.ledger.clone()),
            },
            arbiter: self.runtime.arbiters.arbiter("control"),
            applied: self.applied.clone(),
            sources: sources.clone(),
            operator: settings.args.operator.options(),
            rule_files: self.operator_rules.clone(),
            knowledge,
            notifier: components.notifier.clone(),
            problems: components.queries.problems.clone(),
            loopback: koios_targets::loopback_targets::LoopbackTargets::open(wiring.documents),
        };
        let mailbox = Mailbox::new("discovery", discovery::BOUND);
        // A thread of its own, because relabelling a large job takes seconds.
        self.runtime
            .start_actor(&mailbox, "discovery", move |exit_guard| Discovery::new(setup.clone(), exit_guard));
        mailbox
    }

    fn open_versions(
        &self,
        wiring: Wiring<'_>,
        peers: &PeerNotifier,
        writer: &Arc<WriterSetup>,
    ) -> Arc<JobVersions> {
        let setup = VersionsSetup {
            file: wiring.settings.args.storage_path.join("cluster/targets.json"),
            registers: wiring.registers.clone(),
            peers: peers.clone(),
            writer: writer.clone(),
            problems: wiring.components.queries.problems.clone(),
            clock: self.runtime.clock.clone(),
        };
        JobVersions::open(setup, &wiring.components.cluster.calls)
    }

    fn exchange(
        &self,
        wiring: Wiring<'_>,
        peers: &PeerNotifier,
        writer: &Arc<WriterSetup>,
    ) -> Arc<ScrapeExchange> {
        ScrapeExchange::new(ExchangeSetup {
            peers: peers.clone(),
            registry: self.target_registry.clone(),
            writer: writer.clone(),
            ledger: wiring.components.cluster.ledger.clone(),
            memory: self.runtime.memory.clone(),
            clock: self.runtime.clock.clone(),
        })
    }

    fn writer_setup(&self) -> WriterSetup {
        WriterSetup {
            router: Box::new(self.router.clone()),
            account: self.runtime.accounts.open("scrape", ""),
            series_limit: self.series_limit.clone(),
            heads: self.heads.clone(),
            unfinished: Arc::default(),
            pool: self.runtime.pool.for_work(Work::Scrape),
        }
    }

    /// Service discovery over the network. One node sends the requests.
    pub fn sources(&self, wiring: Wiring<'_>) -> Arc<SharedSources> {
        let Wiring { settings, gossip, peers, .. } = wiring;
        SharedSources::new(SourcesSetup {
            views: gossip.subscribe(),
            peers: peers.clone(),
            dir: settings.args.storage_path.join("discovery"),
            tasks: self.runtime.tasks.clone(),
            clock: self.runtime.clock.clone(),
        })
    }
}

fn shard_dir(settings: &Settings, number: usize) -> std::path::PathBuf {
    settings.args.storage_path.join("head").join(format!("shard-{number}"))
}

/// A storage directory keeps the number with which it began, because that decides in which shard a series lives.
fn shard_count(settings: &Settings) -> usize {
    let entries = settings.args.storage_path.join("head").read_dir().into_iter().flatten().flatten();
    let numbers =
        entries.filter_map(|entry| entry.file_name().to_str()?.strip_prefix("shard-")?.parse::<u16>().ok());
    numbers.max().map_or_else(|| ShardCount::for_processors(super::cores()).0, |last| usize::from(last) + 1)
}

/// Options of shard `number`, with a limit on series of its own.
pub fn shard_options(settings: &Settings, number: usize) -> ShardOptions {
    let defaults = ShardOptions::new(shard_dir(settings, number), number as u16);
    ShardOptions {
        block_range_ms: settings.config.koios.storage.block_range_ms,
        out_of_order_window_ms: settings.config.out_of_order_window_ms(),
        backlog_ms: koios_block_upload::backlog_cut::BACKLOG_MS,
        wal: WalOptions { sync: settings.wal_sync, ..WalOptions::default() },
        exemplars_max: head_limits(&settings.config, shard_count(settings)).exemplars_max,
        encodings: settings.features.encodings.clone(),
        records_arrivals: true,
        ..defaults
    }
}

/// The limits of the node, for one of its `shards`.
fn head_limits(config: &Config, shards: usize) -> SetHeadLimits {
    let exemplars_max =
        u32::try_from(config.storage.max_exemplars.div_ceil(shards as u64)).unwrap_or(u32::MAX);
    SetHeadLimits { out_of_order_window_ms: config.out_of_order_window_ms(), exemplars_max }
}
