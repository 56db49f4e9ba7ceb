//! The flags of Prometheus and Thanos Ruler for sending alerts, and the configuration of the notifier that they give
//! together with `alerting:`.

use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use koios_config::{
    AlertmanagerConfig, Config, ConfigErrors, parse_relabel_list, parse_thanos_alertmanagers,
};
use koios_model::duration::parse_duration;
use koios_model::read_text;
use koios_notifier::{NotifierConfig, QueueOptions};

use crate::settings::cli::RunArgs;

/// Flags for sending alerts.
#[derive(Args, Clone, Debug, Default)]
pub struct AlertingArgs {
    /// Maximum number of alerts that wait for one Alertmanager.
    #[arg(long = "alertmanager.notification-queue-capacity", default_value_t = 10_000, value_name = "N")]
    notification_capacity: usize,
    /// Maximum number of alerts in one request.
    #[arg(long = "alertmanager.notification-batch-size", default_value_t = BATCH_SIZE, value_name = "N")]
    notification_batch_size: usize,
    /// Send the waiting alerts when the node stops. Default: true.
    #[arg(long = "alertmanager.drain-notification-queue-on-shutdown", value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    notification_drain: Option<bool>,
    /// An Alertmanager in addition to those of `alerting:`. The URL may start with dns+ or dnssrv+. Repeatable.
    #[arg(long = "alertmanagers.url", value_name = "URL")]
    alertmanager_urls: Vec<String>,
    /// Timeout of a request to an Alertmanager of --alertmanagers.url.
    #[arg(long = "alertmanagers.send-timeout", default_value = "10s", value_name = "DURATION", value_parser = positive_duration)]
    alertmanager_timeout_ms: i64,
    /// Time between two lookups of an Alertmanager address with dns+ or dnssrv+.
    #[arg(long = "alertmanagers.sd-dns-interval", default_value = "30s", value_name = "DURATION", value_parser = positive_duration)]
    alertmanager_lookup_ms: i64,
    /// File with Alertmanagers in the format of Thanos Ruler.
    #[arg(long = "alertmanagers.config-file", value_name = "FILE")]
    alertmanagers_file: Option<PathBuf>,
    /// The same as YAML text instead of a file.
    #[arg(long = "alertmanagers.config", value_name = "YAML", conflicts_with = "alertmanagers_file")]
    alertmanagers: Option<String>,
    /// A label to remove from all alerts before they are sent. Repeatable.
    #[arg(long = "alert.label-drop", value_name = "NAME")]
    alert_label_drop: Vec<String>,
    /// File with relabel rules for all alerts. They follow those of `alerting:`.
    #[arg(long = "alert.relabel-config-file", value_name = "FILE")]
    alert_relabel_file: Option<PathBuf>,
    /// The same as YAML text instead of a file.
    #[arg(long = "alert.relabel-config", value_name = "YAML", conflicts_with = "alert_relabel_file")]
    alert_relabel: Option<String>,
}

/// As in Prometheus, also for a flag of 0.
const BATCH_SIZE: usize = 256;

fn positive_duration(text: &str) -> Result<i64, &'static str> {
    parse_duration(text).ok().filter(|ms| *ms > 0).ok_or("write a duration above zero, like 10s")
}

impl AlertingArgs {
    pub fn queue_options(&self) -> QueueOptions {
        QueueOptions {
            capacity: self.notification_capacity,
            batch_size: Some(self.notification_batch_size).filter(|size| *size > 0).unwrap_or(BATCH_SIZE),
            drain: self.notification_drain.unwrap_or(true),
        }
    }
}

/// Combines a configuration with the flags, whose files are read again.
///
/// # Errors
/// The flag, the cause and the fix.
pub fn notifier_config(args: &RunArgs, config: &Config) -> Result<NotifierConfig, String> {
    let flags = &args.alerting;
    let mut sets = config.alerting.alertmanagers.clone();
    sets.extend(read_yaml(
        "--alertmanagers.config",
        &flags.alertmanagers,
        &flags.alertmanagers_file,
        parse_thanos_alertmanagers,
    )?);
    for (i, url) in flags.alertmanager_urls.iter().enumerate() {
        // The text is not shown: a password cannot be found in an invalid URL.
        sets.push(AlertmanagerConfig::from_url(url, flags.alertmanager_timeout_ms).ok_or_else(|| {
            format!(
                "--alertmanagers.url number {} is not a valid URL. Write http://HOST:9093, \
                 dns+http://NAME:9093 or dnssrv+http://NAME",
                i + 1
            )
        })?);
    }
    for (i, set) in sets.iter_mut().enumerate() {
        set.targets.job_name = format!("config-{i}");
        set.lookup_interval_ms = flags.alertmanager_lookup_ms;
    }
    let relabel = read_yaml(
        "--alert.relabel-config",
        &flags.alert_relabel,
        &flags.alert_relabel_file,
        parse_relabel_list,
    )?;
    // Alertmanager would not deduplicate the alerts of two nodes with different replica labels.
    let external = config.external_labels().without(&koios_query::samples::replica_labels::USUAL_NAMES);
    Ok(NotifierConfig {
        external_labels: external
            .without(&args.query_replica_label)
            .without(&config.koios.query.replica_labels),
        dropped_labels: flags.alert_label_drop.clone(),
        relabel: [config.alerting.alert_relabel_configs.clone(), relabel].concat(),
        sets: sets.into_iter().map(Arc::new).collect(),
        followed_sets: if config.file.is_none() { config.alerting.alertmanagers.len() } else { 0 },
    })
}

/// Warns of an external label with the name of this node or its host. The label is not dropped automatically, because
/// other nodes cannot recognize the same value.
pub fn check_external_labels(config: &NotifierConfig, node: Option<&str>) {
    let labels = koios_config::relabel::process(
        &config.external_labels.without(&config.dropped_labels),
        &config.relabel,
    );
    let (labels, host) = (
        labels.filter(|_| !config.sets.is_empty()).unwrap_or_default(),
        koios_cluster::join::identity::hostname(),
    );
    for (name, _) in labels.iter().filter(|(_, value)| *value == host || Some(*value) == node) {
        tracing::warn!(
            "the external label `{name}` names this node. If other nodes have another value, their alerts count as \
             different ones: set --alert.label-drop={name} on every node"
        );
    }
}

/// Parses the text of `flag`, or the file of the same flag with `-file`.
pub(super) fn read_yaml<T>(
    flag: &str,
    text: &Option<String>,
    file: &Option<PathBuf>,
    parse: fn(&str, &str) -> Result<T, ConfigErrors>,
) -> Result<T, String> {
    let Some(file) = file else {
        return parse(text.as_deref().unwrap_or_default(), flag).map_err(|e| e.to_string());
    };
    let text = read_text(file);
    let text = text.map_err(|why| format!("{flag}-file: cannot read {}: {why}", file.display()))?;
    parse(&text, &file.to_string_lossy()).map_err(|e| e.to_string())
}
