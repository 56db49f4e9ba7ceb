//! Which blocks have this cluster's own data, and which external labels their series show.
//!
//! Own data shows none, whatever `external_labels` was when a block was written. So a change of `external_labels` does
//! not split a series. Clients outside the cluster get today's labels instead. A block is own data if Koios cut it
//! from a head and it belongs to this installation (`installations`). Until that is known, it must not name another
//! cluster. All other blocks show the labels in which they differ from this cluster; those of a site have its labels of
//! today. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_block::meta::ThanosMeta;
use koios_model::{BlockId, Labels, Matcher, Reloadable, ReplicaSlot};
use koios_tenant::{BLOCK_LABEL, STORED_LABEL};

use crate::installations::{BlockOwner, BlockOwners};
use crate::slot_naming::SlotNaming;

/// Returns the identity of this cluster; empty while it has none, or where it is not needed.
pub type ClusterIdentity = Arc<dyn Fn() -> String + Send + Sync>;

/// Tells the blocks of this cluster from those of others.
#[derive(Clone)]
pub struct OwnBlocks {
    labels: Reloadable<Labels>,
    cluster: Option<ClusterIdentity>,
    naming: SlotNaming,
    /// By the records of a shared bucket, and by these together with its blocks.
    owners: Reloadable<Option<Arc<[BlockOwners; 2]>>>,
    /// Today's external labels of the clusters that are endpoints, by their identity.
    sites: Reloadable<Arc<BTreeMap<String, Labels>>>,
}

impl std::fmt::Debug for OwnBlocks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "OwnBlocks({}, {:?})", self.labels(), self.cluster())
    }
}

impl OwnBlocks {
    /// No block is own data; only external labels that equal `labels` are hidden. For tools, which have no cluster.
    pub fn none(labels: Labels) -> Self {
        Self {
            labels: labels.into(),
            cluster: None,
            naming: SlotNaming::default(),
            owners: Reloadable::default(),
            sites: Reloadable::default(),
        }
    }

    /// The blocks of a cluster that has these external labels today.
    pub fn of_cluster(labels: impl Into<Reloadable<Labels>>, cluster: ClusterIdentity) -> Self {
        Self { labels: labels.into(), cluster: Some(cluster), ..Self::none(Labels::empty()) }
    }

    /// The same for a node that writes blocks with this slot label.
    #[must_use]
    pub fn with_slot_naming(self, naming: SlotNaming) -> Self {
        Self { naming, ..self }
    }

    /// Completes the description of a new block of own data: its cluster and its slot label. See `SlotNaming::apply`.
    pub fn describe(
        &self,
        thanos: &mut ThanosMeta,
        range: (i64, i64),
        writer: &str,
        bucket: &BTreeMap<BlockId, Arc<BlockMeta>>,
    ) {
        if let Some(cluster) = self.cluster().filter(|id| !id.is_empty()) {
            thanos.set_cluster(&cluster);
        }
        self.naming.apply(thanos, range, writer, bucket.values().map(|meta| &**meta));
    }

    /// Sets the slot label of a block that was not cut from this node's head, and may overlap any other. Its writer is
    /// named after `origin`, its oldest source.
    pub fn name_slot(
        &self,
        thanos: &mut ThanosMeta,
        origin: BlockId,
        bucket: &BTreeMap<BlockId, Arc<BlockMeta>>,
    ) {
        self.naming.apply(thanos, (0, 0), &origin.to_string(), bucket.values().map(|meta| &**meta));
    }

    /// External labels that the cluster has today.
    pub fn labels(&self) -> Labels {
        self.labels.get()
    }

    /// Identity of the cluster, as `ClusterIdentity` returns it; `None` without a cluster.
    pub fn cluster(&self) -> Option<String> {
        self.cluster.as_ref().map(|cluster| cluster())
    }

    /// Says who owns what in a shared bucket with these blocks. It holds for all clones.
    pub fn set_owners<'a>(&self, by_records: BlockOwners, blocks: impl Iterator<Item = &'a BlockMeta>) {
        self.owners.set(Some(Arc::new([by_records.clone(), by_records.with_blocks(blocks)])));
    }

    /// The owners according to the records alone, for work that has listed the blocks itself. `None` unless the
    /// installation in a shared bucket is known.
    pub fn owners_by_records(&self) -> Option<BlockOwners> {
        self.owners.get().map(|owners| owners[0].clone())
    }

    /// Says which external labels other clusters have today, by their identity. It holds for all clones.
    pub fn set_sites(&self, labels: BTreeMap<String, Labels>) {
        self.sites.set(Arc::new(labels));
    }

    /// If a site wrote the block: the external labels with which that shows it today.
    pub fn labels_at_site(&self, meta: &BlockMeta) -> Option<Labels> {
        if !meta.is_from_koios() {
            return None;
        }
        let cluster = meta.cluster()?;
        let labels = self.sites.get().get(cluster)?.clone();
        Some(tenant_of(meta).map_or_else(|| labels.clone(), |tenant| labels.with(BLOCK_LABEL, tenant)))
    }

    /// The external labels of a block that has no own data.
    pub fn external_labels(&self, meta: &BlockMeta) -> Labels {
        self.labels_at_site(meta).unwrap_or_else(|| labels_without_slot(meta))
    }

    /// Whose data a block has.
    pub fn owner(&self, meta: &BlockMeta) -> BlockOwner {
        if let Some(owners) = self.owners.get() {
            return owners[1].of(meta);
        }
        let own = self.cluster().unwrap_or_default();
        match meta.cluster() {
            _ if meta.is_foreign() => BlockOwner::Producer,
            Some(written_by) if !own.is_empty() && written_by != own => BlockOwner::Other,
            _ => BlockOwner::Own,
        }
    }

    /// Whether a block has own data.
    pub fn contains(&self, meta: &BlockMeta) -> bool {
        meta.copied_tenant().is_some()
            || (self.cluster.is_some() && meta.is_from_koios() && self.owner(meta) == BlockOwner::Own)
    }

    /// False if a matcher refuses one of `visible_labels`. Patterns that may take long are left to the reader of the block.
    pub(crate) fn may_match(&self, meta: &BlockMeta, matchers: &[Matcher]) -> bool {
        let refuses = |m: &Matcher| {
            let value =
                meta.thanos.as_ref().and_then(|t| t.labels.get(&m.name)).filter(|value| !value.is_empty());
            value.is_some_and(|value| {
                !m.needs_automaton() && !m.matches(value) && self.labels().value(&m.name) != value
            }) && (m.name != meta.slot_label() || meta.is_foreign())
        };
        if let Some(labels) = self.labels_at_site(meta)
            && !self.contains(meta)
        {
            let shown = different_labels(&labels, &self.labels());
            return matchers
                .iter()
                .all(|m| m.needs_automaton() || shown.get(&m.name).is_none_or(|v| m.matches(v)));
        }
        !matchers.iter().any(refuses) || self.contains(meta)
    }

    /// External labels of the series of a block in answers of this cluster.
    pub fn visible_labels(&self, meta: &BlockMeta) -> Labels {
        if self.contains(meta) {
            with_copied_tenant(Labels::empty(), meta)
        } else {
            different_labels(&self.external_labels(meta), &self.labels())
        }
    }
}

/// Adds the label that pushed series of a tenant are stored with, if the series of this block lack it.
pub(crate) fn with_copied_tenant(external: Labels, meta: &BlockMeta) -> Labels {
    meta.copied_tenant().map(|tenant| external.with(STORED_LABEL, tenant)).unwrap_or(external)
}

/// The tenant that all series of a block belong to. A block of the default tenant names none.
pub fn tenant_of(meta: &BlockMeta) -> Option<&str> {
    meta.thanos.as_ref()?.labels.get(BLOCK_LABEL).map(String::as_str)
}

/// External labels of a block without the replica slot.
pub fn labels_without_slot(meta: &BlockMeta) -> Labels {
    let (labels, slot) = (meta.external_labels(), meta.slot() != ReplicaSlot::FOREIGN);
    Labels::from_pairs(labels.iter().filter(|(n, _)| !(slot && *n == meta.slot_label())))
}

/// The external labels of a block that `own` does not have with the same value.
pub(crate) fn different_labels(of_block: &Labels, own: &Labels) -> Labels {
    Labels::from_pairs(of_block.iter().filter(|(n, v)| own.get(n) != Some(v)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta(source: &str, labels: &[(&str, &str)], cluster: &str) -> BlockMeta {
        let mut meta = crate::testing::meta(1, (0, 1), source, labels);
        if !cluster.is_empty() {
            meta.thanos.as_mut().unwrap().set_cluster(cluster);
        }
        meta
    }

    fn own(cluster: &'static str) -> OwnBlocks {
        let labels = Labels::from_pairs([("cluster", "new"), ("zone", "1")]);
        OwnBlocks::of_cluster(labels, Arc::new(move || cluster.to_owned()))
    }

    #[test]
    fn own_data_shows_no_earlier_labels_and_other_data_shows_what_differs() {
        let earlier = &[("cluster", "old"), ("region", "r"), ("replica", "1")];
        let visible = |own: &OwnBlocks, source, labels: &[_], cluster| {
            own.visible_labels(&meta(source, labels, cluster)).to_string()
        };
        let c1 = own("c1");
        assert_eq!(visible(&c1, "koios", earlier, "c1"), "{}");
        assert_eq!(visible(&c1, "koios", earlier, ""), "{}", "it names no cluster");
        assert_eq!(visible(&own(""), "koios", earlier, "c2"), "{}", "the bucket of one node");
        let shown = r#"{cluster="old", region="r"}"#;
        assert_eq!(visible(&c1, "koios", earlier, "c2"), shown, "another cluster in the same bucket");
        assert_eq!(visible(&c1, "koios", &[("cluster", "new"), ("replica", "0")], "c2"), "{}");
        assert_eq!(visible(&c1, "sidecar", &[("cluster", "old"), ("zone", "1")], ""), r#"{cluster="old"}"#);
        assert_eq!(visible(&c1, "compactor", &[("cluster", "old")], "c1"), r#"{cluster="old"}"#);
        c1.set_sites([("c2".to_owned(), Labels::from_pairs([("cluster", "renamed")]))].into());
        assert_eq!(visible(&c1, "koios", earlier, "c2"), r#"{cluster="renamed"}"#);
        assert_eq!(visible(&OwnBlocks::none(Labels::empty()), "koios", earlier, ""), shown, "a tool");
    }
}
