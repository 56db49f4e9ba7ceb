//! Says whose data a block of a shared bucket has.
//!
//! The cluster that a block names decides, if a record knows it. A cluster without a record
//! belongs where the labels of its newest block do. A block that names no cluster goes by its labels; if
//! nobody has these, it belongs to the first installation. A block of Thanos or Prometheus belongs to the installation
//! whose labels it has among its own. Copied history belongs to the only installation. Invariant: what two installations could claim belongs to neither.

use std::collections::BTreeMap;

use koios_block::BlockMeta;
use koios_block::meta::REPLICA_LABEL;
use koios_objstore::installation::FIRST_INSTALLATION;
use koios_tenant::BLOCK_LABEL;

use super::cluster_record::{ClusterRecord, LabelMap};

/// Whose data a block has, as one installation sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BlockOwner {
    /// This installation's.
    Own,
    /// That of a producer that does not compact: Prometheus, a component of Thanos, or Koios in its place.
    Producer,
    /// Another installation's. It is only read.
    Other,
}

/// The external labels of a cluster without those that its blocks have for other purposes.
pub fn without_slot(labels: &LabelMap) -> LabelMap {
    let mut labels = labels.clone();
    labels.retain(|name, _| name != REPLICA_LABEL && name != BLOCK_LABEL);
    labels
}

/// The same of the cluster that wrote a block.
pub fn stream_labels(meta: &BlockMeta) -> LabelMap {
    let mut labels = without_slot(&meta.external_labels());
    labels.remove(meta.slot_label());
    labels
}

/// The newest block of each cluster, and of those that name none.
pub fn newest_of_clusters<'a>(
    blocks: impl Iterator<Item = &'a BlockMeta>,
) -> BTreeMap<Option<&'a str>, &'a BlockMeta> {
    let mut newest: BTreeMap<_, &BlockMeta> = BTreeMap::new();
    for meta in blocks.filter(|meta| meta.is_from_koios() && meta.copied_tenant().is_none()) {
        let known = newest.entry(meta.cluster()).or_insert(meta);
        if (meta.max_time, meta.ulid) > (known.max_time, known.ulid) {
            *known = meta;
        }
    }
    newest
}

/// The owners of the clusters and label sets of a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BlockOwners {
    clusters: BTreeMap<String, BlockOwner>,
    labels: BTreeMap<LabelMap, BlockOwner>,
    is_first: bool,
}

impl BlockOwners {
    /// The owners for the cluster `own`, according to the records alone.
    pub fn new(own: &ClusterRecord, others: &[ClusterRecord]) -> Self {
        let owner = |record: &ClusterRecord| match record {
            _ if record.cluster == own.cluster || own.is_peer_of(record) => BlockOwner::Own,
            ClusterRecord { replaces_thanos: true, .. } => BlockOwner::Producer,
            _ => BlockOwner::Other,
        };
        let mut records = Vec::from_iter(others.iter().chain([own]).map(|record| (owner(record), record)));
        records.sort_by_key(|(owner, _)| *owner);
        // Later entries win: the present over the past, and then others over this installation.
        let (mut clusters, mut labels) = (BTreeMap::new(), BTreeMap::new());
        for (owner, record) in &records {
            clusters.extend(record.former_clusters.iter().map(|cluster| (cluster.clone(), *owner)));
            labels.extend(record.former_labels.iter().map(|former| (without_slot(former), *owner)));
        }
        for (owner, record) in &records {
            clusters.insert(record.cluster.clone(), *owner);
            labels.insert(without_slot(&record.labels), *owner);
        }
        Self { clusters, labels, is_first: own.installation == FIRST_INSTALLATION }
    }

    /// Adds the clusters that have blocks and no record.
    #[must_use]
    pub fn with_blocks<'a>(mut self, blocks: impl Iterator<Item = &'a BlockMeta>) -> Self {
        for (cluster, newest) in newest_of_clusters(blocks) {
            if let Some(cluster) = cluster.filter(|cluster| !self.clusters.contains_key(*cluster)) {
                let owner = *self.labels.entry(stream_labels(newest)).or_insert(BlockOwner::Other);
                self.clusters.insert(cluster.to_owned(), owner);
            }
        }
        self
    }

    /// Whose data a block has.
    pub fn of(&self, meta: &BlockMeta) -> BlockOwner {
        if let Some(owner) = meta.cluster().and_then(|cluster| self.clusters.get(cluster)) {
            return *owner;
        }
        if meta.copied_tenant().is_some() {
            return if self.has_others() { BlockOwner::Producer } else { BlockOwner::Own };
        }
        let labels = stream_labels(meta);
        if meta.is_foreign() {
            let is_part =
                |set: &LabelMap| !set.is_empty() && set.iter().all(|(n, v)| labels.get(n) == Some(v));
            let closest = self
                .labels
                .iter()
                .filter(|(set, _)| is_part(set))
                .max_by_key(|(set, owner)| (set.len(), **owner));
            return closest.map_or(BlockOwner::Producer, |(_, owner)| *owner);
        }
        match self.labels.get(&labels) {
            Some(owner) => *owner,
            None if self.is_first && meta.cluster().is_none() => BlockOwner::Own,
            None => BlockOwner::Other,
        }
    }

    /// Whether another installation has a record or blocks in the bucket.
    pub fn has_others(&self) -> bool {
        self.clusters.values().any(|owner| *owner != BlockOwner::Own)
    }
}

#[cfg(test)]
mod tests {
    use super::BlockOwner::{Other, Own, Producer};
    use super::*;
    use crate::installations::cluster_record::tests::{record, site};

    /// Block `n` of a site, written by `cluster` unless that is 0.
    fn block(n: u64, source: &str, at: &str, cluster: i64) -> BlockMeta {
        let mut meta = crate::testing::meta(
            n,
            (0, n as i64),
            source,
            &[("site", at), ("replica", "0"), (BLOCK_LABEL, "t")],
        );
        if cluster > 0 {
            meta.thanos.as_mut().unwrap().set_cluster(&record(cluster, "", "").cluster);
        }
        meta
    }

    #[test]
    fn a_block_has_at_most_one_owner() {
        let (mut first, mut second) = (record(1, "", "old"), record(2, "x", "b"));
        first.set_labels(site("a"));
        second.inherit(&record(3, "x", "b"));
        let receiver = ClusterRecord { replaces_thanos: true, ..record(4, "y", "r") };
        let table = [
            (block(1, "koios", "b", 1), [Own, Other], "the cluster decides"),
            (block(2, "koios", "z", 3), [Other, Own], "a replaced cluster"),
            (block(3, "koios", "old", 0), [Own, Other], "earlier labels"),
            (block(4, "koios", "b", 0), [Other, Own], "a recovered WAL"),
            (block(5, "koios", "unknown", 0), [Own, Other], "its cluster has no record"),
            (block(6, "koios", "a", 5), [Other, Own], "goes with the newest block of its cluster"),
            (block(7, "koios", "b", 5), [Other, Own], "a cluster without a record"),
            (block(8, "koios", "c", 6), [Other, Other], "a third one without a record"),
            (block(9, "koios", "c", 0), [Other, Other], "a recovered WAL of that one"),
            (block(10, "koios", "r", 4), [Producer, Producer], "in the place of Thanos Receive"),
            (block(11, "sidecar", "b", 0), [Other, Own], "the history of the second site"),
            (block(12, "sidecar", "p", 0), [Producer, Producer], "a Prometheus elsewhere"),
        ];
        let seen_by = |own: &ClusterRecord, other: &ClusterRecord| {
            BlockOwners::new(own, &[other.clone(), receiver.clone()])
                .with_blocks(table.iter().map(|row| &row.0))
        };
        let owners = [seen_by(&first, &second), seen_by(&second, &first)];
        for (meta, want, why) in &table {
            assert_eq!(owners.each_ref().map(|owners| owners.of(meta)), *want, "{why}");
        }
    }

    #[test]
    fn two_clusters_with_the_same_labels_own_only_what_names_them() {
        let owners = BlockOwners::new(&record(1, "", "a"), &[record(2, "", "a")]);
        assert_eq!([1, 2, 0].map(|cluster| owners.of(&block(1, "koios", "a", cluster))), [Own, Other, Other]);
        let peer = ClusterRecord { cluster: crate::installations::node_key("n", 1), ..record(2, "", "a") };
        let owners = BlockOwners::new(&record(1, "", "a"), &[peer]);
        assert!(owners.of(&block(1, "koios", "a", 0)) == Own && !owners.has_others());
    }
}
