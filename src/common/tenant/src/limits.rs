//! What each tenant may use, and the text of a refusal.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use koios_config::RelabelRule;
use koios_model::duration::format_duration;

use crate::tenant_rules::{BlockedQuery, TenantRules};

/// What a limit applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// Series in the heads of the cluster, without copies.
    HeadSeries,
    /// The same for each metric.
    MetricSeries,
    /// Samples that the cluster receives each second.
    SampleRate,
    /// Samples that may come at once after a pause.
    SampleBurst,
    /// Size of a write request after decompression.
    RequestBytes,
    /// Series of a write request.
    RequestSeries,
    /// Samples of a write request.
    RequestSamples,
    /// Labels of a series.
    Labels,
    /// The same for a metric whose name ends with `_info`.
    InfoLabels,
    /// Length of a label name.
    LabelNameBytes,
    /// Length of a label value.
    LabelValueBytes,
    /// Series that a selector returns.
    QuerySeries,
    /// Size of the chunks that a selector fetches.
    QueryBytes,
    /// Series that a query would read, by its estimate.
    EstimatedSeries,
    /// Samples that a query would read, by its estimate.
    EstimatedSamples,
    /// Bytes that a query would read, by its estimate.
    EstimatedBytes,
    /// The time that a query or a selector covers, milliseconds.
    QueryLength,
    /// Queries that run on one node.
    RunningQueries,
    /// Age at which blocks are deleted, milliseconds.
    Retention,
    /// Stored rule groups.
    RuleGroups,
    /// Rules of a stored group.
    GroupRules,
    /// Nodes that store its pushed series.
    ShardSize,
}

impl Resource {
    /// The limit on the number of labels that applies to a metric.
    pub fn labels_of(metric: &str) -> Self {
        if metric.ends_with("_info") { Self::InfoLabels } else { Self::Labels }
    }

    pub(crate) fn is_duration(self) -> bool {
        matches!(self, Self::QueryLength | Self::Retention)
    }

    /// What is counted, for messages.
    pub fn unit(self) -> &'static str {
        match self {
            Self::HeadSeries => "series in the head",
            Self::MetricSeries => "series of a metric",
            Self::SampleRate => "samples a second",
            Self::SampleBurst => "samples at once",
            Self::RequestBytes => "bytes in a request",
            Self::RequestSeries => "series in a request",
            Self::RequestSamples => "samples in a request",
            Self::Labels => "labels on a series",
            Self::InfoLabels => "labels on an info series",
            Self::LabelNameBytes => "bytes in a label name",
            Self::LabelValueBytes => "bytes in a label value",
            Self::QuerySeries => "series for a selector",
            Self::QueryBytes => "fetched bytes for a selector",
            Self::EstimatedSeries => "series",
            Self::EstimatedSamples => "samples",
            Self::EstimatedBytes => "bytes",
            Self::QueryLength => "for the range of a query",
            Self::RunningQueries => "running queries",
            Self::Retention => "of data",
            Self::RuleGroups => "rule groups",
            Self::GroupRules => "rules in a group",
            Self::ShardSize => "nodes",
        }
    }
}

/// One limit of one tenant. It is displayed as the refusal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limit {
    /// The greatest amount that is allowed. Never 0.
    pub value: u64,
    /// Its name in the file that has set it.
    pub key: &'static str,
    resource: Resource,
    tenant: Arc<str>,
    help: Arc<str>,
}

impl Limit {
    /// Whose limit it is.
    pub fn tenant(&self) -> &str {
        &self.tenant
    }

    /// In base units: seconds for durations.
    pub fn base_value(&self) -> f64 {
        self.value as f64 / if self.resource.is_duration() { 1000.0 } else { 1.0 }
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { value, key, resource, tenant, help } = self;
        let value = if resource.is_duration() { format_duration(*value as i64) } else { value.to_string() };
        write!(f, "tenant {tenant:?} exceeds its limit of {value} {} ({key}). {help}", resource.unit())
    }
}

/// Values with the names that a file has for them. 0 is no limit.
pub(crate) type LimitValues = BTreeMap<Resource, (u64, &'static str)>;

/// Mimir's default for `max_label_names_per_info_series`.
const INFO_LABELS_MIN: u64 = 80;
/// Mimir's default for `ingestion_burst_size`.
const BURST_MIN: u64 = 200_000;
/// A higher rate gets a burst of this many seconds.
const BURST_SECONDS: u64 = 10;

/// Mimir's settings for HA pairs. What is `None` comes from the defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HaOverrides {
    /// `accept_ha_samples`.
    pub is_enabled: Option<bool>,
    /// `ha_cluster_label`.
    pub cluster_label: Option<String>,
    /// `ha_replica_label`.
    pub replica_label: Option<String>,
}

/// The limits of all tenants.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LimitTable {
    pub(crate) defaults: LimitValues,
    pub(crate) tenants: BTreeMap<String, LimitValues>,
    /// By tenant; `None` for the defaults.
    pub(crate) ha: BTreeMap<Option<String>, HaOverrides>,
    /// In the same way.
    pub(crate) rules: BTreeMap<Option<String>, TenantRules>,
    /// How to ask for more.
    pub(crate) help: Arc<str>,
}

impl LimitTable {
    /// No limits yet. Refusals will end with `help`.
    pub fn new(help: &str) -> Self {
        Self { help: help.into(), ..Self::default() }
    }

    /// The limits of a tenant, and the defaults where it has none.
    pub fn of(&self, tenant: &str) -> BTreeMap<Resource, Limit> {
        let mut values = self.defaults.clone();
        values.extend(self.tenants.get(tenant).into_iter().flatten());
        if let Some(&(labels @ 1.., _)) = values.get(&Resource::Labels) {
            let info = (INFO_LABELS_MIN.max(labels), "max_label_names_per_info_series");
            values.entry(Resource::InfoLabels).or_insert(info);
        }
        values.retain(|_, (value, _)| *value > 0);
        if let Some(&(rate, _)) = values.get(&Resource::SampleRate) {
            let burst = BURST_MIN.max(rate.saturating_mul(BURST_SECONDS));
            values.entry(Resource::SampleBurst).or_insert((burst, "ingestion_burst_size"));
        }
        let tenant: Arc<str> = tenant.into();
        let limit = |(resource, (value, key))| {
            (resource, Limit { value, key, resource, tenant: tenant.clone(), help: self.help.clone() })
        };
        values.into_iter().map(limit).collect()
    }

    /// For each resource, the lowest limit of these tenants.
    pub fn lowest<'a>(&self, tenants: impl Iterator<Item = &'a str>) -> BTreeMap<Resource, Limit> {
        lowest(tenants.flat_map(|name| self.of(name)))
    }

    /// The settings for HA pairs that apply to a tenant, its own first.
    pub fn ha_overrides(&self, tenant: &str) -> impl Iterator<Item = &HaOverrides> {
        [Some(tenant.to_owned()), None].into_iter().filter_map(|key| self.ha.get(&key))
    }

    /// A list of a tenant, else that of the defaults.
    fn list<T>(&self, tenant: &str, of: fn(&TenantRules) -> Option<&Vec<T>>) -> &[T] {
        let mut sections = [Some(tenant.to_owned()), None].into_iter().filter_map(|key| self.rules.get(&key));
        sections.find_map(of).map(Vec::as_slice).unwrap_or_default()
    }

    pub(crate) fn blocked_queries(&self, tenant: &str) -> &[BlockedQuery] {
        self.list(tenant, |rules| rules.blocked_queries.as_ref())
    }

    /// The lists of rules that the pushed series of a tenant pass, in their order.
    pub fn relabel_rules(&self, tenant: &str) -> [&[RelabelRule]; 2] {
        [
            self.list(tenant, |rules| rules.relabel.as_ref()),
            self.list(tenant, |rules| rules.drop_labels.as_ref()),
        ]
    }

    /// How the names of a tenant's OTLP metrics are translated, if the file says so.
    pub fn otlp_strategy(&self, tenant: &str) -> Option<&'static str> {
        [Some(tenant.to_owned()), None].into_iter().find_map(|key| self.rules.get(&key)?.otlp_strategy)
    }

    /// Whether some tenant has relabel rules.
    pub fn has_relabel_rules(&self) -> bool {
        self.rules
            .values()
            .flat_map(|rules| [&rules.relabel, &rules.drop_labels])
            .flatten()
            .any(|list| !list.is_empty())
    }

    /// The tenants that have limits of their own.
    pub fn tenants(&self) -> impl Iterator<Item = &String> {
        self.tenants.keys()
    }

    /// Whether some tenant has such a limit.
    pub fn has(&self, resource: Resource) -> bool {
        self.tenants
            .values()
            .chain([&self.defaults])
            .any(|values| values.get(&resource).is_some_and(|v| v.0 > 0))
    }
}

/// For each resource, the lowest of some limits.
pub fn lowest(limits: impl Iterator<Item = (Resource, Limit)>) -> BTreeMap<Resource, Limit> {
    let mut all = Vec::from_iter(limits);
    all.sort_by_key(|(_, limit)| std::cmp::Reverse(limit.value));
    let mut lowest = BTreeMap::new();
    lowest.extend(all);
    lowest
}

/// The retention of each tenant as it is now. The default keeps everything.
#[derive(Clone, Debug, Default)]
pub struct TenantRetention {
    pub(crate) default_tenant: String,
    pub(crate) limits: koios_model::Reloadable<Arc<LimitTable>>,
}

impl TenantRetention {
    /// One that does not follow later changes of the limits.
    pub fn fixed(&self) -> Self {
        Self { default_tenant: self.default_tenant.clone(), limits: self.limits.get().into() }
    }

    /// Whether a block that ended `age_ms` ago is to be deleted. `None` is the default tenant.
    pub fn has_expired(&self, tenant: Option<&str>, age_ms: i64) -> bool {
        (1..age_ms).contains(&self.limit_ms(tenant))
    }

    /// The retention of a tenant, milliseconds; 0 if it has none.
    pub fn limit_ms(&self, tenant: Option<&str>) -> i64 {
        self.limits
            .get()
            .of(self.name(tenant))
            .get(&Resource::Retention)
            .map_or(0, |limit| limit.value as i64)
    }

    /// The name of a tenant, also of the default one.
    pub fn name<'a>(&'a self, tenant: Option<&'a str>) -> &'a str {
        tenant.unwrap_or(&self.default_tenant)
    }
}
