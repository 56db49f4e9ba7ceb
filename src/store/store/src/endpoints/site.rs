//! What a Koios cluster says of itself to another one, beyond the description that Thanos knows.

use std::collections::BTreeMap;

use koios_cluster::Problem;
use koios_model::Labels;
use serde::{Deserialize, Serialize};

/// Problems travel to all peers.
const PROBLEMS_MAX: usize = 4;

/// Another Koios cluster that can evaluate parts of queries. It travels as JSON, and fields are only ever added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteInfo {
    /// Identity of the cluster.
    pub cluster: String,
    /// Its external labels.
    #[serde(with = "label_map")]
    pub labels: Labels,
    /// The labels that it was told to remove as those of replicas.
    pub replica_labels: Vec<String>,
    /// Identity of its bucket.
    pub bucket: String,
    /// All that it can answer for.
    pub producers: Vec<Producer>,
    /// The gRPC addresses of some of its ready nodes. This and the next three are empty for a client that is no operator.
    pub nodes: Vec<String>,
    /// Those of all its nodes, ready or not, up to `SITE_MEMBERS_MAX`.
    pub members: Vec<String>,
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
    /// The identities of those that are Koios clusters. None of them can get the series from this site.
    pub path: Vec<String>,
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

impl super::EndpointSet {
    /// The sites whose series this node merges or doubles, given its own replica labels.
    pub fn label_problems(&self, replica_labels: &[String]) -> Vec<Problem> {
        let view = self.view();
        let mut first_of = BTreeMap::new();
        let mut problems = Vec::new();
        for (endpoint, site) in view.values().filter_map(|e| Some((e, e.site()?))) {
            let (first, cluster) = first_of.entry(&site.labels).or_insert((endpoint, &site.cluster));
            if **cluster != site.cluster {
                let cause = format!(
                    "{} and {} are different clusters with the same external labels, so their equal series are merged",
                    first.display_name(),
                    endpoint.display_name()
                );
                problems.push(Problem::note(&cause, "give each site its own external label".to_owned()));
            }
            if let Some(name) = site.replica_labels.iter().find(|name| !replica_labels.contains(name)) {
                let cause = format!(
                    "{} has the replica label {name} and this node has not, so its pairs count twice",
                    endpoint.display_name()
                );
                problems.push(Problem::degraded(
                    &cause,
                    &format!("start this node with --query.replica-label={name}"),
                ));
            }
        }
        problems.truncate(PROBLEMS_MAX);
        problems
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
