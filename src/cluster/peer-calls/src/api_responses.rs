//! The responses of `api_calls`. Small parts that the HTTP API shows as they are, are JSON values.
//!
//! Names and order of the fields are those on the wire and in the HTTP API.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use koios_model::Labels;
use koios_model::format::parse_go_float;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::Value;

/// A replica slot that a node scrapes.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ScrapedSlot {
    /// Hash of the target, hexadecimal.
    pub key: String,
    /// Number of the slot.
    pub slot: u64,
    /// Name of the job.
    pub job: String,
    /// The URL that is scraped.
    pub url: String,
    /// Labels of the target.
    pub labels: Value,
    /// `up`, `down` or `unknown`.
    pub health: Value,
    /// Empty after a successful scrape.
    pub last_error: String,
    /// The assigned node, if it declined the slot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub taken_from: Option<String>,
    /// When the slot returns to that node, RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub taken_until: Option<String>,
}

/// The result of one relabel rule.
#[derive(Serialize)]
pub struct RelabelStep {
    /// As in the configuration.
    pub rule: Value,
    /// The labels after the rule.
    pub output: Value,
    /// Whether the target is still kept.
    pub keep: bool,
}

/// Metadata of a metric family.
#[derive(Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct FamilyMetadata {
    /// Its type, e.g. `counter`.
    pub r#type: String,
    /// Its help text.
    pub help: String,
    /// Empty if it has none.
    pub unit: String,
    /// Its name, in a list by target that may have several families.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metric: Option<String>,
}

/// The metric families of targets. Most targets of a job have the same ones, so they share a set.
#[derive(Default, Serialize, Deserialize)]
pub struct TargetFamilies {
    /// The distinct sets.
    pub sets: Vec<Vec<FamilyMetadata>>,
    /// The labels of each target, and the position of its set.
    pub targets: Vec<(Labels, usize)>,
}

impl TargetFamilies {
    /// Each family of each target.
    pub fn entries(&self) -> impl Iterator<Item = TargetFamily<'_>> {
        self.targets.iter().flat_map(|(target, set)| {
            self.sets.get(*set).into_iter().flatten().map(move |family| TargetFamily { target, family })
        })
    }
}

/// An entry of `/api/v1/targets/metadata`. It is written as a `FamilyMetadata` with its target.
pub struct TargetFamily<'a> {
    /// Labels of the target.
    pub target: &'a Labels,
    /// One of its families.
    pub family: &'a FamilyMetadata,
}

impl Serialize for TargetFamily<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut fields = serializer.serialize_map(None)?;
        fields.serialize_entry("type", &self.family.r#type)?;
        fields.serialize_entry("help", &self.family.help)?;
        fields.serialize_entry("unit", &self.family.unit)?;
        fields.serialize_entry("target", self.target)?;
        if let Some(metric) = &self.family.metric {
            fields.serialize_entry("metric", metric)?;
        }
        fields.end()
    }
}

/// The first line of a response of `Exemplars`. For each series, a line with the JSON list of its exemplars follows,
/// as `sort_exemplars` leaves them.
#[derive(Serialize, Deserialize)]
pub struct ExemplarsHeader {
    /// The labels of each series, and a digest of them and its exemplars.
    pub series: Vec<(Labels, u64)>,
}

/// The exemplars of a series.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SeriesExemplars {
    /// Labels of the series.
    pub series_labels: Labels,
    /// In the order of time.
    pub exemplars: Vec<ReportedExemplar>,
}

/// An exemplar.
#[derive(PartialEq, Serialize, Deserialize)]
pub struct ReportedExemplar {
    /// Its own labels.
    pub labels: Labels,
    /// The observed value.
    pub value: String,
    /// Unix seconds.
    pub timestamp: f64,
}

/// Sorts by time, value and labels, and leaves each exemplar once.
pub fn sort_exemplars(exemplars: &mut Vec<ReportedExemplar>) {
    let value = |e: &ReportedExemplar| parse_go_float(&e.value).unwrap_or(f64::NAN);
    exemplars.sort_by(|a, b| {
        let by_value = || if a.value == b.value { Ordering::Equal } else { value(a).total_cmp(&value(b)) };
        a.timestamp.total_cmp(&b.timestamp).then_with(by_value).then_with(|| a.labels.cmp(&b.labels))
    });
    exemplars.dedup();
}

/// Statistics of a head. Each list has the largest entries as `name` and `value`, as in Prometheus.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct TsdbStatus {
    /// Totals and time range.
    pub head_stats: Value,
    /// Series of each metric.
    pub series_count_by_metric_name: Value,
    /// Values of each label.
    pub label_value_count_by_label_name: Value,
    /// Bytes of each label.
    pub memory_in_bytes_by_label_name: Value,
    /// Series of each label pair.
    pub series_count_by_label_value_pair: Value,
}

/// The URLs of a node's Alertmanagers.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct AlertmanagerList {
    /// They get the alerts.
    pub active: BTreeSet<String>,
    /// Dropped by relabelling.
    pub dropped: BTreeSet<String>,
}

/// Where a node's configuration comes from, and how those of its peers differ.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ConfigurationReport {
    /// Parts that the node could not get.
    pub left_out: Value,
    /// Why it does not have the expected configuration.
    pub problem: Option<String>,
    /// The kind of source.
    pub source: &'static str,
    /// The source, for people.
    pub from: String,
    /// Hash of the configuration, hexadecimal.
    pub digest: String,
    /// The peers and their differences.
    pub others: Vec<Value>,
    /// The living nodes, each with the digest of its configuration.
    pub nodes: Vec<Value>,
    /// The last changes on this node, the newest first.
    pub changes: Value,
    /// Messages for `/cluster`.
    pub lines: Vec<String>,
}

/// How a node and its connections are protected.
#[derive(Serialize)]
pub struct SecurityReport {
    /// Whether HTTP uses TLS.
    pub https: bool,
    /// Whether clients must log in.
    pub logins: bool,
    /// Whether roles limit what they may do.
    pub roles: bool,
    /// The certificates in use.
    pub certificates: Value,
    /// Names of the authorities that may sign the certificates of nodes.
    #[serde(rename = "trustedCAs")]
    pub trusted_cas: Vec<String>,
    /// Open connections by peer and transport.
    pub connections: Value,
    /// What an operator should correct.
    pub warnings: Vec<String>,
    /// The whole report, for people.
    pub lines: Vec<String>,
}

/// Status of a compaction group with pending steps, for users.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CompactionJob {
    /// Name of the group in object paths.
    pub group: String,
    /// External labels of the group.
    #[serde(rename = "externalLabels")]
    pub about: String,
    /// Node that holds the lease; empty if there is none.
    #[serde(rename = "leaseHolder")]
    pub leader: String,
    /// Number of the lease.
    #[serde(rename = "leaseNumber")]
    pub term: u64,
    /// Current or last step of that node.
    pub doing: String,
    /// Samples written under this lease.
    pub samples: u64,
    /// Progress of the current step in percent.
    pub percent: Option<u64>,
    /// Estimated remaining time of the current step, milliseconds.
    pub remaining_ms: Option<u64>,
    /// Next step, as this node sees it.
    pub next: String,
    /// Why this node does not work on the group, if no node does.
    #[serde(rename = "waitingReason")]
    pub waits: String,
    /// Holder of the last lease, also if it has released that.
    #[serde(skip)]
    pub last_leader: String,
}
