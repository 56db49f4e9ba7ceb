//! Changes that compaction makes to some series of a block: the `retention` by selector, and each `rewrite` of labels.
//!
//! An output records in its `meta.json` what was applied to it. A block that turns out to need no change gets a mark
//! instead of being written again. So the `planner` finds what is left from the bucket alone, after any crash.
//! `docs/internals/decisions/series-retention.md` gives the reasons.

mod downsampled;
mod planner;
mod retention;
mod rewrite;

use std::collections::BTreeSet;
use std::sync::Arc;

use koios_block::{BlockMeta, BlockMetaExtras};
use koios_model::{Labels, Matcher, Reloadable};
use koios_tenant::{BLOCK_LABEL, STORED_LABEL, with_external_labels};
use serde::{Deserialize, Serialize};

pub use downsampled::DownsampledSources;
pub use planner::{SeriesPlanner, lacks_samples};
pub use retention::{BlockExpiry, RetentionPlan, RetentionRule, has_expired_samples, level_of};
pub use rewrite::{ChangedSeries, LaterChanges, SeriesChange, SeriesRewrite};

/// Key of `AppliedChanges` in the `thanos` section. It is no extension, because merges drop all of those if one differs.
const RECORD: &str = "koios_applied";
/// A block records the newest rewrites only. No node knows more.
const REWRITES_MAX: usize = 1000;
const CHECK_PREFIX: &str = "checked-";

/// The changes that are wanted. Clones follow the same values.
#[derive(Clone, Debug, Default)]
pub struct SeriesPolicy {
    /// The present retention, then those that may still be returned to. Empty if none of them has a selector.
    pub retention: Reloadable<Vec<Arc<RetentionPlan>>>,
    /// In the order in which they apply.
    pub rewrites: Reloadable<Vec<Arc<SeriesRewrite>>>,
    /// Whether this is a node on a shared bucket, which guards blocks. Everybody else respects those guards.
    pub owns_guards: bool,
}

impl SeriesPolicy {
    /// The present values, which no longer follow.
    #[must_use]
    pub fn pinned(&self) -> Self {
        Self { retention: self.retention.get().into(), rewrites: self.rewrites.get().into(), ..*self }
    }
}

/// The marks of a block that concern these changes.
#[derive(Clone, Debug, Default)]
pub struct SeriesMarks {
    /// File names of the marks that say which changes it does not need.
    pub checks: BTreeSet<String>,
    /// It has a hold mark only to keep it from programs that know no retention by series.
    pub is_guarded: bool,
    /// Such a program has marked it for deletion because of its age.
    pub is_marked_by_age: bool,
}

impl SeriesMarks {
    /// Stands for all changes in the mark of a corrupted block.
    pub const UNREADABLE: &str = "unreadable";

    /// From the names of a block's files.
    pub fn of_files(names: impl Iterator<Item = impl AsRef<str>>) -> Self {
        let checks = names.filter(|name| name.as_ref().starts_with(CHECK_PREFIX));
        Self { checks: checks.map(|name| name.as_ref().to_owned()).collect(), ..Self::default() }
    }

    /// File name of the mark for the id of a rewrite, or for a `BlockExpiry::stage`.
    pub fn file_name(change: &str) -> String {
        format!("{CHECK_PREFIX}{change}-mark.json")
    }

    /// Whether the block has the mark for a change.
    pub fn has(&self, change: &str) -> bool {
        !self.checks.is_empty() && self.checks.contains(&Self::file_name(change))
    }
}

/// What was applied to a block.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AppliedChanges {
    /// The `BlockExpiry::stage` at which it was written.
    pub retention: String,
    /// Before this time it may lack samples that a coarser resolution still has.
    pub coarser_until: Option<i64>,
    /// Ids of rewrites.
    pub rewrites: BTreeSet<String>,
}

impl AppliedChanges {
    /// The record of a block.
    pub fn of(meta: &BlockMeta) -> Self {
        meta.thanos.as_ref().and_then(|t| Self::deserialize(t.other.get(RECORD)?).ok()).unwrap_or_default()
    }

    pub(crate) fn only_rewrites(self) -> Self {
        Self { rewrites: self.rewrites, ..Self::default() }
    }

    pub(crate) fn inherit(mut self, source: Self) -> Self {
        self.coarser_until = self.coarser_until.max(source.coarser_until);
        self.rewrites = self.rewrites.union(&source.rewrites).cloned().collect();
        self.rewrites = self.rewrites.into_iter().rev().take(REWRITES_MAX).collect();
        self
    }

    pub(crate) fn record(&self, extras: &mut BlockMetaExtras) {
        if *self != Self::default() {
            extras.thanos.get_or_insert_default().other.insert(RECORD.to_owned(), serde_json::json!(self));
        }
    }
}

/// The external labels that the cluster had when it wrote a block. Empty for a block of another producer.
fn labels_of_cluster(meta: &BlockMeta) -> Labels {
    if !meta.is_from_koios() || meta.copied_tenant().is_some() {
        return Labels::empty();
    }
    let labels = meta.thanos.iter().flat_map(|thanos| &thanos.labels);
    Labels::from_pairs(labels.filter(|(name, _)| ![meta.slot_label(), BLOCK_LABEL].contains(&name.as_str())))
}

/// The selectors for the stored series of a block that match one of `sets` with the external labels of that block.
pub fn selectors_in_block(meta: &BlockMeta, sets: &[Vec<Matcher>]) -> Vec<Vec<Matcher>> {
    let external = labels_of_cluster(meta);
    let inner = sets.iter().filter_map(|set| inner_matchers(meta, set));
    inner.flat_map(|set| with_external_labels(&set, &external)).collect()
}

/// The matchers that are left for the series of a block; `None` if its tenant or the external labels of another producer
/// rule them out.
fn inner_matchers(meta: &BlockMeta, matchers: &[Matcher]) -> Option<Vec<Matcher>> {
    let external = |name: &str| meta.thanos.as_ref()?.labels.get(name);
    let mut inner = Vec::new();
    for m in matchers {
        let value = if m.name == STORED_LABEL {
            external(BLOCK_LABEL)
        } else {
            external(&m.name).filter(|_| !meta.is_from_koios())
        };
        match value {
            Some(value) if !m.matches(value) => return None,
            Some(_) => {}
            None => inner.push(m.clone()),
        }
    }
    Some(inner)
}
