//! Rewrites of labels: what one would do to a list of series, and those of the log for compaction.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_block::Interval;
use koios_compact::series_changes::SeriesRewrite;
use koios_config::{RelabelRule, parse_relabel_list, relabel};
use koios_model::Labels;
use koios_placement::KnownDeletion;
use koios_placement::deletion_log::KEPT_MS;

use crate::{AdminError, Deletions};

/// What relabel rules do to some series.
#[derive(Debug, Default)]
pub struct RewriteEffect {
    /// For each new label set, the series that get it, and itself if it exists and stays.
    pub sources: BTreeMap<Labels, Vec<Labels>>,
    /// The series that are dropped, or lose their name.
    pub dropped: Vec<Labels>,
    /// The series that get other labels, with these.
    pub changed: BTreeMap<Labels, Labels>,
}

impl RewriteEffect {
    /// The effect on the selected series.
    pub fn of(rules: &[RelabelRule], selected: Vec<Labels>) -> Self {
        let mut effect = Self::default();
        for old in selected {
            match relabel::process(&old, rules) {
                Some(new) if new == old => {}
                Some(new) if !new.metric_name().is_empty() => {
                    effect.sources.entry(new.clone()).or_default().push(old.clone());
                    effect.changed.insert(old, new);
                }
                _ => effect.dropped.push(old),
            }
        }
        effect
    }

    /// Takes the stored series that may have the new labels already.
    pub fn add_existing(&mut self, existing: Vec<Labels>) {
        for stays in existing.into_iter().filter(|labels| !self.changed.contains_key(labels)) {
            if let Some(sources) = self.sources.get_mut(&stays) {
                sources.push(stays);
            }
        }
    }

    /// The label sets that several series get, with these series.
    pub fn collisions(&self) -> impl Iterator<Item = (&Labels, &Vec<Labels>)> {
        self.sources.iter().filter(|(_, sources)| sources.len() > 1)
    }
}

fn compile(known: &KnownDeletion) -> Result<SeriesRewrite, AdminError> {
    let selectors = known.rewrite.iter().flat_map(|rewrite| &rewrite.selectors);
    let rules = known.rewrite.as_ref().map_or("", |rewrite| &rewrite.rules);
    Ok(SeriesRewrite {
        id: known.id.clone(),
        selectors: koios_promql::parse_selectors(selectors.map(String::as_str))?,
        range: Interval { mint: known.mint, maxt: known.maxt },
        rules: parse_relabel_list(rules, "relabel_configs").map_err(AdminError::storage)?,
        deletions: Vec::new(),
        blocks: None,
    })
}

impl Deletions {
    /// Gives compaction the rewrites of the log.
    pub(crate) fn publish_rewrites(&self) {
        let (log, now_ms, published) =
            (self.log.lock(), self.storage.clock.now_ms(), &self.setup.retention.policy.rewrites);
        let before = published.get();
        let compiled = |known: &KnownDeletion| match before.iter().find(|old| old.id == known.id) {
            Some(old) => Some(old.clone()),
            None => {
                let rewrite = compile(known);
                koios_telemetry::log_state!(
                    rewrite.as_ref().err(),
                    "cannot read a rewrite, so it is not applied"
                );
                rewrite.ok().map(Arc::new)
            }
        };
        // Later ones may depend on one that cannot be read.
        published.set(
            log.all()
                .filter(|known| known.rewrite.is_some() && now_ms - known.at < KEPT_MS)
                .map_while(compiled)
                .collect(),
        );
    }
}
