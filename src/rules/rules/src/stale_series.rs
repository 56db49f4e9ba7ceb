//! Ends the series of a group that was removed, or that another node continues in a changed version.

use std::collections::{BTreeMap, HashSet};

use koios_model::Labels;

use crate::backend::{RuleBackend, RuleFailure, RuleQuery, stale_marker};
use crate::rule::metric_selector;

/// Writes a staleness marker at `ended_ms` for each series that has no sample from then until `now_ms`. The others
/// are continued by a renamed group or by another node, and a marker would make a gap in them.
pub(crate) async fn mark_ended(
    backend: &dyn RuleBackend,
    series: &[Labels],
    ended_ms: i64,
    now_ms: i64,
) -> Result<(), RuleFailure> {
    let mut by_name: BTreeMap<&str, HashSet<&Labels>> = BTreeMap::new();
    for labels in series {
        by_name.entry(labels.metric_name()).or_default().insert(labels);
    }
    for (name, ended) in by_name {
        let expr = format!("last_over_time({}[{}ms])", metric_selector(name), (now_ms - ended_ms).max(1));
        let continued = backend.query(RuleQuery::whole(&expr, now_ms)).await?.samples;
        let continued: HashSet<&Labels> = continued.iter().map(|s| &s.labels).collect();
        let markers: Vec<_> =
            ended.difference(&continued).map(|labels| stale_marker(labels, ended_ms)).collect();
        backend.write(&markers).await?;
    }
    Ok(())
}
