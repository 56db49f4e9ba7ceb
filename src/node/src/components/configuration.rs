//! Gives each component its part of a configuration that was reloaded or came from the cluster.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use koios_actors::actix_ext::Mailbox;
use koios_actors::cluster::configuration::ConfigLoaderHandle;
use koios_actors::ingest::remote_write::RemoteWriteQueues;
use koios_actors::ingest::scrape::{ApplyConfig, Discovery};
use koios_bucket_compaction::policy::switched_off;
use koios_bucket_compaction::series_retention::SeriesRetention;
use koios_cluster::{ConfigurationIssue, EventLog, KeyRing, NodeRole, Problem};
use koios_cluster_config::{
    ApplyError, ConfigLoaderSetup, ConfigurableNode, NodeConfiguration, jobs, reload_secrets,
};
use koios_compact::retention::Retention;
use koios_config::Config;
use koios_frontend::Frontend;
use koios_model::{Labels, Reloadable};
use koios_notifier::Notifier;
use koios_ruler::NodeRules;
use koios_security::NodeSecurity;
use koios_targets::scrape_jobs::ScrapeJobs;
use koios_tools::unsupported_settings;

use super::{IngestComponents, Wiring};
use crate::settings::Settings;
use crate::settings::cli::RunArgs;
use crate::settings::features::Features;

const APPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// Starts the actor that applies configurations, and the follower of the cluster's configuration.
pub fn start_loader(
    wiring: Wiring<'_>,
    rules: &Arc<NodeRules>,
    discovery: &Mailbox<Discovery>,
    queues: &Arc<RemoteWriteQueues>,
) -> ConfigLoaderHandle {
    let Wiring { settings, components, gossip, peers, frontend, .. } = wiring;
    let events = &components.events;
    let compacts = settings.own_bucket || settings.roles.has(NodeRole::Compact);
    let off = if compacts { switched_off(&settings.config, settings.own_bucket) } else { None };
    let off = off.map(|cause| Problem::degraded(&cause, "correct these settings, and restart the node"));
    components.queries.problems.set_configuration(
        ConfigurationIssue::SwitchedOff,
        "compaction settings",
        off,
    );
    let setup = ConfigLoaderSetup {
        configuration: settings.configuration.clone(),
        node: Box::new(ConfiguredComponents {
            node: gossip.view().me.clone(),
            args: settings.args.clone(),
            scrapes_nodes: settings.scrapes_nodes(),
            features: settings.features.clone(),
            ring: settings.ring.clone(),
            ingest: components.ingest.clone(),
            security: components.cluster.security.clone(),
            notifier: components.notifier.clone(),
            frontend: frontend.clone(),
            external_labels: components.blocks.storage.external.clone(),
            retention: components.blocks.retention.clone(),
            series_retention: components.blocks.series_retention.clone(),
            subquery_step_ms: components.queries.subquery_step_ms.clone(),
            otlp: components.otlp.clone(),
            remote_reads: components.queries.open_remote_reads(settings, components, gossip),
            discovery: discovery.clone(),
            queues: queues.clone(),
            events: events.clone(),
        }),
        rules: rules.clone(),
        gossip: gossip.clone(),
        peers: peers.clone(),
        calls: components.cluster.calls.clone(),
        events: events.clone(),
        problems: components.queries.problems.clone(),
        catalogue: components.blocks.storage.catalogue.view.clone(),
        own_bucket: settings.own_bucket,
        hold: components.blocks.hold.clone(),
        is_bucket_confirmed: components.blocks.is_bucket_confirmed.clone(),
        clock: components.runtime.clock.clone(),
    };
    let loader = ConfigLoaderHandle::start(&components.runtime, setup, &settings.config);
    if let Some(files) = settings.auto_reload.clone() {
        files.start(&components.runtime.tasks, loader.clone(), events.clone());
    }
    loader
}

/// The components whose settings can change while the node runs.
struct ConfiguredComponents {
    node: String,
    args: RunArgs,
    scrapes_nodes: bool,
    features: Features,
    ring: Arc<KeyRing>,
    ingest: Arc<IngestComponents>,
    security: Arc<NodeSecurity>,
    notifier: Arc<Notifier>,
    frontend: Arc<Frontend>,
    external_labels: Reloadable<Labels>,
    retention: Reloadable<Retention>,
    series_retention: Arc<SeriesRetention>,
    subquery_step_ms: Reloadable<i64>,
    otlp: Reloadable<koios_config::OtlpConfig>,
    remote_reads: koios_remote_query::remote_reads::RemoteReads,
    discovery: Mailbox<Discovery>,
    queues: Arc<RemoteWriteQueues>,
    events: Arc<EventLog>,
}

impl ConfiguredComponents {
    /// Selectors come first, because they may keep what a shorter retention would delete.
    /// It takes the limits of tenants as they are at this moment.
    fn set_retention(&self, config: &Config, retention: Retention) {
        self.series_retention.configure(config, retention.time_ms);
        self.retention.set(retention);
    }

    async fn apply_jobs(&self, jobs: ScrapeJobs) -> Result<(), ApplyError> {
        Ok(self.discovery.ask(ApplyConfig(jobs), APPLY_TIMEOUT).await?)
    }

    /// Applies the part of a configuration that belongs to the cluster.
    async fn apply_shared(&self, config: &Config) -> Result<(), ApplyError> {
        self.args.tenants.check(config)?;
        self.security.apply(config);
        self.notifier.apply(crate::settings::alerting::notifier_config(&self.args, config)?);
        self.queues.apply(config);
        self.apply_jobs(jobs::configured(config)).await?;
        self.external_labels.set(config.external_labels().clone());
        let step_ms = self.args.subquery_step_or(config.global.evaluation_interval_ms);
        self.subquery_step_ms.set(step_ms);
        self.otlp.set(self.args.otlp.apply(&config.otlp));
        self.args.tracing.apply(config);
        self.remote_reads.apply(config);
        Ok(())
    }

    /// Applies this node's file. The components that can refuse a value come first.
    async fn apply_file(&self, settings: &Settings) -> Result<(), ApplyError> {
        self.security.check(&settings.config)?;
        self.ingest.reload_head_limits(&settings.config).await?;
        self.apply_shared(&settings.config).await?;
        self.set_retention(&settings.config, settings.retention);
        self.frontend.set_query_log(settings.config.global.query_log_file.as_deref());
        self.features.apply_float_encoding(&settings.config);
        Ok(())
    }
}

#[async_trait]
impl ConfigurableNode for ConfiguredComponents {
    async fn reload_files(&self) -> Result<(Config, Arc<NodeConfiguration>), ApplyError> {
        let settings = Settings::read(self.args.clone())?;
        settings.configuration.check_discovery()?;
        if let Some(file) = &settings.secret_file {
            reload_secrets(&self.ring, file, &self.node, &self.events)?;
        }
        if let Some((running, reloaded)) = self.ingest.tenancy.as_ref().zip(settings.tenancy.as_ref()) {
            running.limits.set(reloaded.limits.get());
        }
        if settings.config.file.is_some() {
            self.apply_file(&settings).await?;
        } else {
            self.notifier.apply(settings.notifier.clone());
            self.args.tracing.apply(&settings.config);
        }
        koios_telemetry::set_log_level(settings.log_level()).map_err(|e| e.to_string())?;
        log_unsupported(&settings.config);
        Ok((settings.config, settings.configuration))
    }

    fn check_start(&self) -> Result<(), ApplyError> {
        Ok(Settings::read(self.args.clone()).map(drop)?)
    }

    async fn apply_cluster_config(&self, config: &mut Config) -> Result<(), ApplyError> {
        self.args.overrides.apply(config)?;
        self.apply_shared(config).await?;
        log_unsupported(config);
        Ok(())
    }

    async fn apply_settings(&self, config: &Config) -> Result<(), ApplyError> {
        let files = self.args.tenants.limit_files();
        if let Some(tenancy) = self.ingest.tenancy.as_ref().filter(|_| files.paths.is_empty()) {
            tenancy.limits.set(files.table(&config.tenant_limits)?);
        }
        self.set_retention(config, crate::settings::storage::retention(&self.args, config)?);
        Ok(self.ingest.reload_head_limits(config).await?)
    }

    async fn scrape_own_nodes(&self) -> Result<(), ApplyError> {
        // The queues of flags stay.
        let mut config = Config::default();
        self.args.overrides.apply(&mut config)?;
        self.queues.apply(&config);
        self.apply_jobs(jobs::built_in(self.scrapes_nodes)).await
    }
}

fn log_unsupported(config: &Config) {
    unsupported_settings(config).iter().for_each(|note| tracing::warn!("{note}"));
}
