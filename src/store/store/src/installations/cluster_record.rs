//! What a cluster writes about itself into its bucket, and what follows from the records of the others.
//!
//! Only its own nodes write a record, so no write is lost to another cluster. Nodes with only static peers have no
//! cluster identity, and each keeps a record for itself. Bounds: `FORMER_MAX` earlier label sets and clusters.

use std::collections::BTreeMap;

use koios_cluster::{ClusterId, KeyRing, Protections};
use koios_model::Labels;
use serde::{Deserialize, Serialize};

/// External labels.
pub type LabelMap = BTreeMap<String, String>;

/// Most node names in a record.
pub const NODES_MAX: usize = 16;
const FORMER_MAX: usize = 100;

/// The name of the record of a node without a cluster identity. `born` differs for each of its disks.
pub fn node_key(node: &str, born: u64) -> String {
    format!("node-{node}-{born}")
}

/// The record of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterRecord {
    /// Identity of the cluster, or a `node_key`.
    pub cluster: String,
    /// Id of its installation; empty for the first one of the bucket.
    pub installation: String,
    /// Its external labels.
    pub labels: LabelMap,
    /// Those that the installation had before, oldest first.
    pub former_labels: Vec<LabelMap>,
    /// The clusters that it has replaced, oldest first.
    pub former_clusters: Vec<String>,
    /// Names of its ready nodes.
    pub nodes: Vec<String>,
    /// Whether it runs with the command line of a Thanos component, and so leaves its blocks to a compactor.
    pub replaces_thanos: bool,
    /// When it was written, milliseconds by the clock of the writer. It changes while the cluster lives.
    pub written_ms: i64,
    /// What every node that reads its data must have, as `Protections` writes it.
    pub protections: String,
    /// Can only be made with its cluster secret. Empty without one.
    pub secret_proof: String,
    /// Whether it has replaced a cluster without showing that it may. It then deletes nothing by age.
    pub is_unconfirmed: bool,
}

/// Whether a cluster may replace one that is gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Succession {
    /// It has the secret of the other one, or has had the data before it.
    Proved,
    /// The other one had no secret, so nothing tells its successor from a trial.
    Unconfirmed,
    /// It lacks the secret of the other one.
    Refused,
}

const SECRET_PURPOSE: &[u8] = b"cluster record";

/// The value of `ClusterRecord::secret_proof` for a cluster with these keys.
pub fn secret_proof(ring: &KeyRing) -> String {
    if ring.has_secret() && !ring.is_random() { ring.proof(&[SECRET_PURPOSE]) } else { String::new() }
}

fn remember<T: PartialEq>(list: &mut Vec<T>, item: T) {
    list.retain(|known| *known != item);
    list.push(item);
    list.drain(..list.len().saturating_sub(FORMER_MAX));
}

impl ClusterRecord {
    fn id(&self) -> Option<ClusterId> {
        self.cluster.parse().ok()
    }

    /// Whether the record is that of a single node without a cluster identity.
    pub fn is_of_node(&self) -> bool {
        self.id().is_none()
    }

    /// Whether `other` may be the record of a static peer, which belongs to this cluster.
    pub fn is_peer_of(&self, other: &Self) -> bool {
        self.installation == other.installation && (self.is_of_node() || other.is_of_node())
    }

    /// Whether the living cluster `other` is certainly not the one that `node` of this cluster is meant to be in. With
    /// the same seeds it may be that one behind a partition, unless it has a node of this name already.
    pub fn is_apart_from(&self, other: &Self, node: &str) -> bool {
        let has_name = other.nodes.iter().any(|name| name == node);
        match (self.id(), other.id()) {
            (Some(own), Some(other)) => has_name || !own.has_seeds_of(&other),
            (None, None) => has_name,
            _ => false,
        }
    }

    /// The records of `others` with the labels of this cluster, the newest first.
    pub fn with_same_labels<'a>(&self, others: &'a [Self]) -> Vec<&'a Self> {
        let mut same = Vec::from_iter(others.iter().filter(|other| other.labels == self.labels));
        same.sort_by_key(|record| std::cmp::Reverse(record.written_ms));
        same
    }

    /// Makes this cluster a further installation. The id comes from the labels, so that a new cluster finds the objects
    /// also where a clean-up has deleted the records.
    pub fn become_separate(&mut self, others: &[Self]) {
        let id = format!("{:016x}", Labels::from_pairs(&self.labels).hash64());
        let is_taken = id == self.installation || others.iter().any(|o| o.installation == id);
        self.installation = if is_taken { self.cluster.clone() } else { id };
    }

    /// Changes the external labels.
    pub fn set_labels(&mut self, labels: LabelMap) {
        let former = std::mem::replace(&mut self.labels, labels);
        remember(&mut self.former_labels, former);
        self.former_labels.retain(|former| *former != self.labels);
    }

    /// Whether this cluster, which has the keys `ring`, may replace `other`.
    pub fn succession(&self, other: &Self, ring: &KeyRing) -> Succession {
        if other.former_clusters.contains(&self.cluster) {
            Succession::Proved
        } else if other.secret_proof.is_empty() {
            Succession::Unconfirmed
        } else if !ring.verify_proof(&[SECRET_PURPOSE], &other.secret_proof) {
            Succession::Refused
        } else if other.is_unconfirmed {
            Succession::Unconfirmed
        } else {
            Succession::Proved
        }
    }

    /// Makes the data of `other`, and of those that it has replaced, data of this cluster.
    pub fn inherit(&mut self, other: &Self) {
        let both = [&self.protections, &other.protections].map(|text| Protections::from_stored(text));
        self.protections = Protections::from_iter(both).to_string();
        for labels in other.former_labels.iter().chain([&other.labels]).filter(|l| **l != self.labels) {
            remember(&mut self.former_labels, labels.clone());
        }
        let clusters = other.former_clusters.iter().chain(other.id().map(|_| &other.cluster));
        for cluster in clusters.filter(|cluster| **cluster != self.cluster) {
            remember(&mut self.former_clusters, cluster.clone());
        }
    }

    /// The labels as users write them in a query.
    pub fn labels_text(&self) -> String {
        Labels::from_pairs(&self.labels).to_string()
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::installations) fn site(name: &str) -> LabelMap {
        [("site".to_owned(), name.to_owned())].into()
    }

    /// The record of cluster `n`, without seeds.
    pub(in crate::installations) fn record(n: i64, installation: &str, at: &str) -> ClusterRecord {
        let (cluster, installation) = (format!("{n:x}-00000001-00000000"), installation.to_owned());
        ClusterRecord { cluster, installation, labels: site(at), written_ms: n, ..ClusterRecord::default() }
    }

    #[test]
    fn only_the_labels_of_today_lead_to_an_installation() {
        let mut renamed = record(2, "", "a");
        renamed.set_labels(site("b"));
        let others = [renamed, record(3, "x", "c"), record(4, "x", "c")];
        let found =
            |at| Vec::from_iter(record(9, "", at).with_same_labels(&others).iter().map(|r| r.written_ms));
        assert_eq!([found("a"), found("b"), found("c"), found("d")], [vec![], vec![2], vec![4, 3], vec![]]);
    }

    #[test]
    fn the_same_seeds_mean_one_cluster_unless_a_name_is_there_twice() {
        let of = |cluster: &str| ClusterRecord {
            cluster: cluster.into(),
            nodes: vec!["n0".into()],
            ..record(1, "", "a")
        };
        let is_apart = |own, other| ["n0", "n1"].map(|node| of(own).is_apart_from(&of(other), node));
        assert_eq!(is_apart("1-1-0", "2-2-0"), [true, true]);
        assert_eq!(is_apart("1-1-7", "2-2-8"), [true, true]);
        assert_eq!(is_apart("1-1-7", "2-2-7"), [true, false]);
        assert_eq!(is_apart("node-n1-5", "node-n0-4"), [true, false]);
        assert_eq!(is_apart("node-n1-5", "2-2-7"), [false, false]);
    }

    #[test]
    fn a_cluster_is_replaced_by_one_with_its_secret() {
        let ring =
            |secrets: &[&str]| KeyRing::new("c", &Vec::from_iter(secrets.iter().map(|s| s.repeat(16))));
        let (own, mut gone) = (record(2, "", "a"), record(1, "", "a"));
        let all = |gone: &ClusterRecord| {
            [&[][..], &["x"], &["x", "s"]].map(|secrets| own.succession(gone, &ring(secrets)))
        };
        assert_eq!(all(&gone), [Succession::Unconfirmed; 3]);
        gone.secret_proof = secret_proof(&ring(&["s"]));
        assert_eq!(all(&gone), [Succession::Refused, Succession::Refused, Succession::Proved]);
        gone.is_unconfirmed = true;
        assert_eq!(all(&gone)[2], Succession::Unconfirmed);
        gone.inherit(&own);
        assert_eq!(all(&gone), [Succession::Proved; 3]);
    }

    #[test]
    fn a_separate_installation_never_gets_the_id_of_another() {
        let (mut first, mut second) = (record(1, "", "a"), record(2, "", "a"));
        first.become_separate(&[]);
        first.set_labels(site("b"));
        second.become_separate(std::slice::from_ref(&first));
        assert!(!first.installation.is_empty() && second.installation == second.cluster);
        second.inherit(&first);
        assert_eq!((second.former_labels, second.former_clusters), (vec![site("b")], vec![first.cluster]));
    }
}
