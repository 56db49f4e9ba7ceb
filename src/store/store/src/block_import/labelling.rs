//! The rules by which an imported block gets its `thanos` section. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_block::BlockMeta;
use koios_block::meta::{COPIED_LABELS, FileEntry, KOIOS_SOURCE, REPLICA_LABEL, ThanosMeta};
use koios_model::BlockId;
use koios_objstore::block_transfer::META;
use koios_tenant::BLOCK_LABEL;

use crate::block_visibility::TOMBSTONES;
use crate::own_blocks::OwnBlocks;

/// Whose data an imported block has afterwards.
#[derive(Clone, Copy)]
pub enum Labelling<'a> {
    /// Its `meta.json` stays as it is.
    Keep,
    /// It has the external labels of this section, and all of the section if it had none.
    Producer(&'a ThanosMeta),
    /// A block of Mimir or Cortex becomes own data of this tenant (`BlockMeta::copied_tenant`). It also becomes its own source: their shards of a
    /// range have the same sources, and without the label of the shard all but one would count as replaced.
    Tenant(&'a str),
    /// A block without external labels gets those of this cluster. In a shared bucket a block of Koios also gets the
    /// slot label that is used there.
    Cluster {
        /// The labels and the identity of the cluster.
        own: &'a OwnBlocks,
        /// The blocks that are in the bucket.
        bucket: &'a BTreeMap<BlockId, Arc<BlockMeta>>,
        /// The tenant of a block without labels; `None` for the default one.
        tenant: Option<&'a str>,
        /// Whether a block of Koios becomes one of this cluster, whichever it names.
        claims: bool,
    },
}

impl Labelling<'_> {
    /// Changes the description of a block with these files. `is_shared` says whether other programs may read the target.
    pub(super) fn apply(self, meta: &mut BlockMeta, files: &[(String, u64)], is_shared: bool) {
        match self {
            Self::Keep => {}
            Self::Producer(section) => {
                let thanos = meta.thanos.get_or_insert_with(|| with_files(section.clone(), files));
                thanos.labels.clone_from(&section.labels);
            }
            Self::Tenant(tenant) => {
                let thanos = meta.thanos.get_or_insert_with(|| with_files(ThanosMeta::default(), files));
                thanos.labels = COPIED_LABELS.map(|name| (name.to_owned(), tenant.to_owned())).into();
                meta.compaction.sources = vec![meta.ulid];
                meta.compaction.parents.clear();
            }
            Self::Cluster { own, bucket, tenant, claims } => {
                if meta.external_labels().is_empty() {
                    let thanos = meta.thanos.get_or_insert_with(|| with_files(ThanosMeta::default(), files));
                    thanos.labels = cluster_labels(own, tenant);
                    KOIOS_SOURCE.clone_into(&mut thanos.source);
                }
                if is_shared && meta.is_from_koios() {
                    let origin = meta.compaction.sources.first().copied().unwrap_or(meta.ulid);
                    let thanos = meta.thanos.get_or_insert_default();
                    own.name_slot(thanos, origin, bucket);
                    if let Some(cluster) = own.cluster().filter(|id| claims && !id.is_empty()) {
                        thanos.set_cluster(&cluster);
                    }
                }
            }
        }
    }
}

/// The external labels that a block of this tenant gets if it has none.
pub fn cluster_labels(own: &OwnBlocks, tenant: Option<&str>) -> BTreeMap<String, String> {
    let external = own.labels();
    let labels = external.iter().chain([(REPLICA_LABEL, "0")]).chain(tenant.map(|t| (BLOCK_LABEL, t)));
    labels.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// Adds the list of files, by which readers know that a block is complete. Tombstones change, so they are not in it.
fn with_files(section: ThanosMeta, files: &[(String, u64)]) -> ThanosMeta {
    let entry =
        |name: &str, size_bytes| FileEntry { rel_path: name.to_owned(), size_bytes, ..FileEntry::default() };
    let fixed = files.iter().filter(|(name, _)| name != TOMBSTONES).map(|(name, bytes)| entry(name, *bytes));
    let segments = files.iter().filter_map(|(name, _)| name.strip_prefix("chunks/")).map(str::to_owned);
    ThanosMeta {
        files: fixed.chain([entry(META, 0)]).collect(),
        segment_files: segments.collect(),
        ..section
    }
}
