//! An open block with its external labels.
//!
//! Thanos stores the labels of a block's producer in `meta.json`. Series in results carry them, except the replica
//! label of Koios' own blocks (the replica slot is kept separately) and except those of this cluster's own data
//! (`own_blocks`), because a Prometheus never shows its own external labels. Clients outside the cluster need external
//! labels for own data too: `ExternalLabelMode::All`. Matchers on external labels are evaluated here.

use std::borrow::Cow;
use std::sync::Arc;

use koios_block::{Block, BlockError};
use koios_model::{BlockId, Labels, Matcher};
use koios_tenant::{BLOCK_LABEL, STORED_LABEL};

use crate::index_cache::{BlockIndexCache, IndexCache};
use crate::own_blocks::{OwnBlocks, different_labels, labels_without_slot, with_copied_tenant};
use crate::sparse_block::SparseBlock;

pub use koios_block::meta::REPLICA_LABEL;

/// Which external labels the series in a result carry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ExternalLabelMode {
    /// All except those that this cluster gives to its own data.
    #[default]
    WithoutClusterLabels,
    /// All external labels.
    All,
}

/// An open block that queries can read.
#[derive(Debug)]
pub struct ServedBlock {
    block: Block,
    own: Arc<OwnBlocks>,
    /// External labels if this is not own data.
    full: Labels,
    /// The parts that are on disk, if the block is not complete.
    sparse: Option<SparseBlock>,
    index_cache: BlockIndexCache,
}

impl ServedBlock {
    /// Wraps an open block. `own` says whether it has own data; `cache` keeps its postings and prefetch results.
    pub(crate) fn new(
        block: Block,
        sparse: Option<SparseBlock>,
        own: &Arc<OwnBlocks>,
        cache: &Arc<IndexCache>,
    ) -> Self {
        let (index_cache, full) = (cache.for_block(), labels_without_slot(block.meta()));
        let block = block.with_postings_cache(Arc::new(index_cache.clone()));
        Self { block, own: own.clone(), full, sparse, index_cache }
    }

    pub(crate) fn sparse(&self) -> Option<&SparseBlock> {
        self.sparse.as_ref()
    }

    /// Its part of the index cache.
    pub fn index_cache(&self) -> &BlockIndexCache {
        &self.index_cache
    }

    /// Id of the block.
    pub fn id(&self) -> BlockId {
        self.block.meta().ulid
    }

    /// The underlying block.
    pub fn block(&self) -> &Block {
        &self.block
    }

    /// External labels of the series in a result.
    pub fn external_labels(&self, label_mode: ExternalLabelMode) -> Labels {
        // Not decided when the block is opened: the node may join its cluster later, or reload its labels.
        let full = || self.own.labels_at_site(self.block.meta()).unwrap_or_else(|| self.full.clone());
        match (label_mode, self.own.contains(self.block.meta())) {
            (ExternalLabelMode::WithoutClusterLabels, true) => {
                with_copied_tenant(Labels::empty(), self.block.meta())
            }
            (ExternalLabelMode::WithoutClusterLabels, false) => different_labels(&full(), &self.own.labels()),
            (ExternalLabelMode::All, true) => with_copied_tenant(self.own.labels(), self.block.meta()),
            (ExternalLabelMode::All, false) => full(),
        }
    }

    fn visible_labels(&self) -> Labels {
        self.external_labels(ExternalLabelMode::WithoutClusterLabels)
    }

    /// Label names of matching series, including external labels.
    ///
    /// # Errors
    /// When the block is damaged.
    pub fn label_names(
        &self,
        matchers: &[Matcher],
        range: (i64, i64),
        label_mode: ExternalLabelMode,
    ) -> Result<Vec<String>, BlockError> {
        let external = &self.external_labels(label_mode);
        let Some(inner) = match_external_labels(external, matchers) else { return Ok(Vec::new()) };
        let mut names = self.block.label_names(&inner, range.0, range.1)?;
        if !names.is_empty() {
            names.extend(external.iter().map(|(n, _)| n.to_owned()));
        }
        Ok(names)
    }

    /// Values of one label among matching series.
    ///
    /// # Errors
    /// When the block is damaged.
    pub fn label_values(
        &self,
        name: &str,
        matchers: &[Matcher],
        label_mode: ExternalLabelMode,
    ) -> Result<Vec<String>, BlockError> {
        let external = &self.external_labels(label_mode);
        let Some(inner) = match_external_labels(external, matchers) else { return Ok(Vec::new()) };
        match external.get(name) {
            Some(v) if self.block.has_series(&inner)? => Ok(vec![v.to_owned()]),
            Some(_) => Ok(Vec::new()),
            None => self.block.label_values(name, &inner),
        }
    }

    /// Matchers for the block itself, after those on external labels were evaluated without the labels of this cluster;
    /// `None` when one of them does not match.
    pub fn split_matchers(&self, matchers: &[Matcher]) -> Option<Vec<Matcher>> {
        match_external_labels(&self.visible_labels(), matchers).map(Vec::from)
    }
}

/// The matchers that remain after those on external labels were evaluated; `None` when one of them does not match.
pub fn match_external_labels<'m>(external: &Labels, matchers: &'m [Matcher]) -> Option<Cow<'m, [Matcher]>> {
    // The tenant of what Thanos Receive has written is in the external labels only.
    let value = |m: &Matcher| {
        external.get(&m.name).or_else(|| (m.name == STORED_LABEL).then(|| external.get(BLOCK_LABEL))?)
    };
    if matchers.iter().all(|m| value(m).is_none()) {
        return Some(matchers.into());
    }
    let is_matching = matchers.iter().all(|m| value(m).is_none_or(|v| m.matches(v)));
    is_matching.then(|| matchers.iter().filter(|m| value(m).is_none()).cloned().collect())
}

/// Adds external labels to the labels of a series. External labels win.
pub fn override_external_labels(external: &Labels, labels: Labels) -> Labels {
    if external.is_empty() {
        return labels;
    }
    let (mut own, mut added) = (labels.iter().peekable(), external.iter().peekable());
    Labels::from_sorted(std::iter::from_fn(|| {
        let Some(&(name, _)) = added.peek() else { return own.next() };
        own.next_if(|label| label.0 < name).or_else(|| {
            own.next_if(|label| label.0 == name);
            added.next()
        })
    }))
}

/// An open block shared by readers.
pub type SharedBlock = Arc<ServedBlock>;

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn external_labels_win(
            own in proptest::collection::vec(("[a-f]", "[xy]"), 0..5),
            external in proptest::collection::vec(("[a-f]", "[yz]"), 0..4),
        ) {
            let expected = Labels::from_pairs(own.iter().chain(&external).cloned());
            let merged = override_external_labels(&Labels::from_pairs(external), Labels::from_pairs(own));
            prop_assert_eq!(merged, expected);
        }
    }
}
