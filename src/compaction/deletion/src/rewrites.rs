//! Rewrites of labels: what one would do to a list of series, and those of the log for compaction.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use koios_block::Interval;
use koios_compact::series_changes::{LaterChanges, SeriesRewrite};
use koios_config::{RelabelRule, parse_relabel_list};
use koios_model::Labels;
use koios_placement::KnownDeletion;
use koios_placement::deletion_log::{KEPT_MS, KnownRewrite};

use crate::deletions::matcher_sets;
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
    /// The effect on the selected series of a cluster with these external labels.
    pub fn of(rules: &[RelabelRule], external: &Labels, selected: Vec<Labels>) -> Self {
        let mut effect = Self::default();
        for old in selected {
            match SeriesRewrite::relabel_with(rules, &old, external) {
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

fn compile(known: &KnownDeletion, rewrite: &KnownRewrite) -> Result<SeriesRewrite, AdminError> {
    Ok(SeriesRewrite {
        id: known.id.clone(),
        selectors: koios_promql::parse_selectors(rewrite.selectors.iter().map(String::as_str))?,
        range: Interval { mint: known.mint, maxt: known.maxt },
        rules: parse_relabel_list(&rewrite.rules, "relabel_configs").map_err(AdminError::storage)?,
        external_labels: Labels::from_pairs(&rewrite.external_labels),
        later: LaterChanges::default(),
        blocks: None,
    })
}

/// The rewrites of a log, each with what follows it. What was undone selects nothing.
fn compile_all(log: &[KnownDeletion]) -> Vec<Arc<SeriesRewrite>> {
    let undone = BTreeSet::from_iter(log.iter().filter_map(KnownDeletion::undoes));
    let mut rewrites = Vec::new();
    let mut later = LaterChanges::default();
    for known in log.iter().rev().filter(|known| known.undoes().is_none()) {
        let is_undone = undone.contains(&*known.id);
        let Some(rewrite) = &known.rewrite else {
            let range = Interval { mint: known.mint, maxt: known.maxt.min(known.at) };
            if !is_undone {
                let sets = matcher_sets(known).unwrap_or_default();
                later.deletions.extend(sets.into_iter().map(|set| (set, range)));
            }
            continue;
        };
        let compiled = compile(known, rewrite);
        koios_telemetry::log_state!(compiled.as_ref().err(), "cannot read a rewrite, so it is not applied");
        let following = std::mem::take(&mut later);
        match compiled {
            Ok(compiled) => {
                let selectors = if is_undone { Vec::new() } else { compiled.selectors };
                later.rewrite = Some(Arc::new(SeriesRewrite { selectors, later: following, ..compiled }));
                rewrites.extend(later.rewrite.clone());
            }
            // Later ones may depend on it.
            Err(_) => rewrites.clear(),
        }
    }
    rewrites.reverse();
    rewrites
}

impl Deletions {
    /// Gives compaction the rewrites of the log.
    pub(crate) fn publish_rewrites(&self) {
        let log = self.log.read();
        let now_ms = self.storage.clock.now_ms();
        let is_needless = |known: &&KnownDeletion| known.rewrite.is_none() || now_ms - known.at >= KEPT_MS;
        let needed = Vec::from_iter(log.all().skip_while(is_needless));
        let mut published = self.published.lock();
        if !published.iter().eq(needed.iter().map(|known| &known.id)) {
            *published = needed.iter().map(|known| known.id.clone()).collect();
            self.setup
                .retention
                .policy
                .rewrites
                .set(compile_all(&Vec::from_iter(needed.into_iter().cloned())));
        }
    }

    /// The external labels of other producers, which no rewrite can change.
    pub fn labels_of_producers(&self) -> BTreeSet<Labels> {
        let view = self.storage.view();
        let shown = view.active_blocks().map(|meta| self.storage.own_blocks().visible_labels(meta));
        shown.map(|labels| labels.without(&[koios_tenant::STORED_LABEL])).collect()
    }
}
