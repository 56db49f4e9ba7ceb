//! Block descriptions for unit tests.

use koios_block::meta::ThanosMeta;
use koios_block::{BlockMeta, BlockMetaExtras};
use koios_model::BlockId;

pub(crate) fn id(n: u64) -> BlockId {
    BlockId::from_parts(n, 0)
}

/// The description of block `n`, which `source` wrote with these external labels.
pub(crate) fn meta(n: u64, range: (i64, i64), source: &str, labels: &[(&str, &str)]) -> BlockMeta {
    let thanos = Some(ThanosMeta::new(source, labels.iter().copied()));
    BlockMeta::new(id(n), range.0, range.1, BlockMetaExtras { thanos, ..BlockMetaExtras::default() })
}

/// The same description with other sources and another resolution.
pub(crate) fn derived(mut meta: BlockMeta, sources: &[u64], resolution: i64) -> std::sync::Arc<BlockMeta> {
    meta.compaction.sources = sources.iter().copied().map(id).collect();
    meta.thanos.get_or_insert_default().downsample.resolution = resolution;
    meta.into()
}
