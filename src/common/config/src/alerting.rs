//! The `alerting:` section: which Alertmanagers get the alerts.

use crate::global::GlobalConfig;
use crate::name_schemes::NameScheme;
use crate::reader::section_reader::Section;
use crate::relabel::{RelabelRule, rules};
use crate::remote::{SigV4, sigv4};
use crate::scrape::{Scheme, ScrapeConfig};

/// A set of Alertmanagers with common settings.
#[derive(Clone, Debug, PartialEq)]
pub struct AlertmanagerConfig {
    /// What a set has in common with a scrape job: service discovery, `relabel_configs`, scheme and HTTP client. As in
    /// Prometheus, the name is `config-N`.
    pub targets: ScrapeConfig,
    /// Prefix of the API path.
    pub path_prefix: String,
    /// Timeout of one request to an Alertmanager, milliseconds.
    pub timeout_ms: i64,
    /// Time between two lookups of an address like `dns+name:port`, milliseconds. Not a key.
    pub lookup_interval_ms: i64,
    /// AWS request signing.
    pub sigv4: Option<SigV4>,
    /// Relabel rules for the alerts sent to this set.
    pub alert_relabel_configs: Vec<RelabelRule>,
}

impl Default for AlertmanagerConfig {
    fn default() -> Self {
        Self {
            targets: ScrapeConfig::named("", &GlobalConfig::default()),
            path_prefix: String::new(),
            timeout_ms: 10_000,
            lookup_interval_ms: 30_000,
            sigv4: None,
            alert_relabel_configs: Vec::new(),
        }
    }
}

impl AlertmanagerConfig {
    /// Reads the fields that Prometheus and Thanos have in common.
    pub(crate) fn read_request(s: &mut Section<'_>) -> Self {
        let mut set = Self { path_prefix: s.string("path_prefix").unwrap_or_default(), ..Self::default() };
        set.targets.scheme = Scheme::read(s);
        set.timeout_ms = s.nonzero_duration("timeout").unwrap_or(set.timeout_ms);
        set
    }
}

/// The `alerting:` section.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AlertingConfig {
    /// Relabel rules for all alerts.
    pub alert_relabel_configs: Vec<RelabelRule>,
    /// Alertmanagers that receive the alerts.
    pub alertmanagers: Vec<AlertmanagerConfig>,
}

impl AlertingConfig {
    pub(crate) fn read(s: &mut Section<'_>, scheme: NameScheme) -> Self {
        let alert_relabel_configs = rules(s, "alert_relabel_configs", scheme);
        let sets = s.sections("alertmanagers").into_iter().enumerate();
        let alertmanagers = sets.map(|(i, set)| set.read(|s| read_one(s, i, scheme))).collect();
        Self { alert_relabel_configs, alertmanagers }
    }
}

fn read_one(s: &mut Section<'_>, number: usize, scheme: NameScheme) -> AlertmanagerConfig {
    let mut out = AlertmanagerConfig::read_request(s);
    (out.targets.job_name, out.targets.name_scheme) = (format!("config-{number}"), scheme);
    out.targets.read_targets(s);
    if let Some(version) = s.text("api_version").filter(|v| v.text != "v2") {
        let cause = format!("`api_version`: {:?} is not supported", version.text);
        s.ctx.error(1204, version.span, cause, "use `v2`; Alertmanager removed v1 in 0.27");
    }
    out.sigv4 = s.nested("sigv4", sigv4);
    out.alert_relabel_configs = rules(s, "alert_relabel_configs", scheme);
    out
}
