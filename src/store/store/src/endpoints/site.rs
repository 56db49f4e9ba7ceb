//! What a Koios cluster says of itself to another one, beyond the description that Thanos knows.

use std::collections::BTreeMap;

use koios_model::Labels;
use serde::{Deserialize, Serialize};

/// Another Koios cluster that can evaluate parts of queries. It travels as JSON, and fields are only ever added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteInfo {
    /// Identity of the cluster.
    pub cluster: String,
    /// Its external labels.
    #[serde(with = "label_map")]
    pub labels: Labels,
    /// Identity of its bucket.
    pub bucket: String,
    /// All that it can answer for.
    pub producers: Vec<Producer>,
    /// The gRPC addresses of some of its ready nodes. This and the next two are empty for a client that is no operator.
    pub nodes: Vec<String>,
    /// Where users reach its pages.
    pub url: String,
    /// `healthy`, `degraded` or `broken`.
    pub health: String,
}

/// The series with the same external labels in one place.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Producer {
    /// External labels, without those of slots and tenants.
    #[serde(with = "label_map")]
    pub labels: Labels,
    /// Identity of the place: a bucket, the nodes of a cluster, or an endpoint of a cluster.
    pub place: String,
    /// Identity of the Koios cluster that wrote them, if that is known.
    pub writer: String,
    /// Through how many further endpoints the site reads them.
    pub hops: u8,
    /// Time of the oldest sample, milliseconds.
    pub mint: i64,
    /// Time of the newest sample, milliseconds; `i64::MAX` while samples still arrive.
    pub maxt: i64,
}

impl SiteInfo {
    /// Its external labels as `region=eu,zone=a`; `None` without any.
    pub fn name(&self) -> Option<String> {
        let pairs = Vec::from_iter(self.labels.iter().map(|(name, value)| format!("{name}={value}")));
        (!pairs.is_empty()).then(|| pairs.join(","))
    }
}

mod label_map {
    use super::{BTreeMap, Deserialize, Labels};

    pub fn serialize<S: serde::Serializer>(labels: &Labels, to: S) -> Result<S::Ok, S::Error> {
        to.collect_map(labels)
    }

    pub fn deserialize<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Labels, D::Error> {
        BTreeMap::<String, String>::deserialize(from).map(Labels::from_pairs)
    }
}
