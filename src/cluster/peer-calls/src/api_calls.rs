//! The calls with which the HTTP API collects the parts of its responses from all nodes.
//!
//! They are declared here because their handlers are in crates beside and above the HTTP crate.
//! The handlers of `Configurations`, `Security` and `Jobs` must be registered with `register_blocking`, because the API
//! calls them with `call_blocking`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use crate::api_responses::*;
use crate::finding::Finding;
use crate::{Binary, Json};

/// Begins the names of those `ConfigurationParts` whose texts only nodes may see.
pub const SECRETS_OF: &str = "secrets of";

crate::peer_call! {
    /// Targets of a node, as one JSON object. The dropped ones are not in it, but follow it, a line for each.
    pub SelectedTargets = Read("selected_targets", TargetSelection) -> Binary;
    /// The replica slots that a node scrapes.
    pub Slots = Read("slots", ()) -> Vec<ScrapedSlot>;
    /// Targets that a node knows, no matter which node scrapes them, as a JSON list.
    pub Known = Read("known", KnownRequest) -> Binary;
    /// The labels after each relabel rule of a job. A node without the job has no answer.
    pub RelabelSteps = Read("relabel_steps", RelabelStepsRequest) -> Json<Vec<RelabelStep>>;
    /// The settings of a job, in the form of the configuration. A node without the job has no answer.
    pub JobSettings = Read("job_settings", JobSettingsRequest) -> Json<Value>;
    /// Metadata of metric families for each target, as JSON: `TargetFamilies`.
    pub TargetMetadata = Read("target_metadata", TargetMetadataRequest) -> Binary;
    /// Metadata of scraped and pushed metric families.
    pub Metadata = Read("metadata", MetadataRequest) -> Json<BTreeMap<String, Vec<FamilyMetadata>>>;
    /// Exemplars in the head: an `ExemplarsHeader` and its lines.
    pub Exemplars = Read("exemplars", ExemplarsRequest) -> Binary;
    /// Statistics of the head.
    pub Tsdb = Read("tsdb", TsdbRequest) -> Json<TsdbStatus>;
    /// The Alertmanagers of a node.
    pub Alertmanagers = Read("alertmanagers", ()) -> AlertmanagerList;
    /// By URL, the error of a node's last request to each Alertmanager, or an empty text. Has idle ones checked.
    pub AlertmanagerErrors = Read("alertmanager_errors", ()) -> BTreeMap<String, String>;
    /// The source of a node's configuration, and the nodes with a different one.
    pub Configurations = Read("configurations", ()) -> Json<ConfigurationReport>;
    /// By name, a text for each part of a node's configuration that differs if the part does. None has a secret.
    pub ConfigurationParts = Read("configuration_parts", ()) -> BTreeMap<String, String>;
    /// How a node and its connections are protected.
    pub Security = Read("security", ()) -> Json<SecurityReport>;
    /// Compaction groups of the shared bucket with pending work.
    pub Jobs = Read("jobs", ()) -> Json<Vec<CompactionJob>>;
    /// The text of `/metrics`.
    pub Metrics = Read("metrics", ()) -> Binary;
    /// What `koios doctor` finds on a node.
    pub DoctorChecks = Read("doctor_checks", ()) -> Json<Vec<Finding>>;
    /// Removes deleted samples from the blocks of a node.
    pub CleanTombstones = Action("clean_tombstones", ()) -> ();
}

/// The request of `SelectedTargets`.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct TargetSelection {
    /// Whether active targets are listed.
    pub active: bool,
    /// Whether dropped targets are listed.
    pub dropped: bool,
    /// Only those of this job.
    pub job: Option<String>,
    /// By job, the digest of the dropped targets that the caller has already.
    pub known_digests: BTreeMap<String, u64>,
    /// Whether the discovered labels of active targets may follow the object too, as its first `labelLines` lines.
    pub label_lines: bool,
}

/// The request of `Known`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct KnownRequest {
    /// The targets, as the text of `TargetKeys`.
    pub keys: String,
}

/// The request of `RelabelSteps`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RelabelStepsRequest {
    /// Name of the job.
    pub job: String,
    /// The labels before the first rule.
    pub labels: BTreeMap<String, String>,
}

/// The request of `JobSettings`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct JobSettingsRequest {
    /// Name of the job.
    pub job: String,
}

/// The request of `TargetMetadata`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TargetMetadataRequest {
    /// A selector of targets; `None` for all.
    pub target: Option<String>,
    /// Name of a family; `None` for all.
    pub metric: Option<String>,
    /// Maximum number of entries.
    pub limit: usize,
    /// Always true, and not read. Without it, the previous release answers in another form.
    #[serde(skip_deserializing)]
    pub reads_sets: bool,
}

/// The request of `Metadata`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MetadataRequest {
    /// Name of a family; `None` for all.
    pub metric: Option<String>,
    /// Maximum number of families.
    pub limit: usize,
    /// Maximum number of entries for each family.
    pub per_metric: usize,
    /// The marks of the tenants whose families are wanted, with `None` for families without a mark. `None` for all.
    pub tenants: Option<Vec<Option<String>>>,
}

/// The request of `Exemplars`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ExemplarsRequest {
    /// Selectors of series.
    #[serde(rename = "match")]
    pub selectors: Vec<String>,
    /// Time of the first exemplar, milliseconds.
    pub start: i64,
    /// Time of the last exemplar, milliseconds.
    pub end: i64,
    /// The digests of the series that the caller has already.
    pub known_digests: BTreeSet<u64>,
}

/// The request of `Tsdb`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TsdbRequest {
    /// Maximum number of entries in each list.
    pub limit: usize,
}
