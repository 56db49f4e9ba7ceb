//! Reads the alerts of a rule back from `ALERTS_FOR_STATE`, after a restart or when another node has evaluated it.

use std::collections::BTreeMap;
use std::sync::Arc;

use koios_model::Labels;
use koios_model::format::go_quote;
use koios_tenant::names::split_name;

use crate::alert_state::Alert;
use crate::backend::{RuleFailure, RuleQuery, float_value};
use crate::group_runner::Evaluation;
use crate::rule::{ALERT_NAME, ALERTS_FOR_STATE, Rule};

/// An alert that was active at its last stored evaluation. Times are evaluation times in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoredAlert {
    active_at: i64,
    pub seen_at: i64,
}

/// The stored alerts that can be of `rule`, from before this evaluation.
pub(crate) async fn read(
    e: Evaluation<'_>,
    rule: &Rule,
) -> Result<BTreeMap<Labels, StoredAlert>, RuleFailure> {
    let lookback_ms = Some(e.options.outage_tolerance_ms.max(e.schedule.interval_ms));
    // Partial, because a lost range of the last hour must not stop an alert whose own data is whole.
    let query = |expr| RuleQuery { lookback_ms, ..RuleQuery::partial(expr, e.sample_ms() - 1) };
    let selector = format!("{ALERTS_FOR_STATE}{{{ALERT_NAME}={}}}", go_quote(&rule.name));
    let timestamps = format!("timestamp({selector})");
    let values = e.backend.query(query(&selector)).await?.samples;
    if values.is_empty() {
        return Ok(BTreeMap::new());
    }
    // Within the range of 32 bits of seconds, so that arithmetic is safe whatever was stored.
    let millis = |seconds: f64| (seconds.clamp(0.0, f64::from(u32::MAX)) * 1000.0).round() as i64;
    let times = e.backend.query(query(&timestamps)).await?.samples;
    let times: BTreeMap<_, _> = times.iter().map(|s| (&s.labels, millis(float_value(s)))).collect();
    let stored = values.iter().filter(|s| rule.may_produce(&s.labels)).filter_map(|sample| {
        let labels = sample.labels.drop_metric_name();
        let seen_at = times.get(&labels)? + e.loaded.offset_ms;
        // Only the second is stored. The schedule gives the millisecond.
        let second = millis(float_value(sample));
        let active_at = Some(e.schedule.after(second - 1)).filter(|t| t - second < 1000).unwrap_or(second);
        // It is later if the clock was set back.
        Some((labels, StoredAlert { active_at: active_at.min(seen_at), seen_at }))
    });
    Ok(stored.collect())
}

/// Tells whether a stored alert that no result of `rule` has shown can only be of that rule. Many rules may have one name.
pub(crate) fn ownership(e: Evaluation<'_>, rule: &Arc<Rule>) -> impl Fn(&Labels) -> bool + use<> {
    let (own, all) = (&e.loaded.group, e.options.groups.get());
    let others = all.iter().filter(|g| g.key != e.loaded.key).map(|g| &g.group);
    let groups = others.filter(|g| split_name(&g.file).0 == split_name(&own.file).0).chain([own]);
    let same_name = groups.flat_map(|g| &g.rules).filter(|r| r.name == rule.name && !Arc::ptr_eq(r, rule));
    let (rule, same_name) = (rule.clone(), Vec::from_iter(same_name.cloned()));
    move |labels| {
        rule.may_select(labels) && !same_name.iter().any(|r| r.may_produce(labels) && r.may_select(labels))
    }
}

impl StoredAlert {
    /// The alert as it was before this evaluation, without value and annotations. An outage does not count as time in
    /// which it was pending, and leaves it pending for at least the grace period if `for` is that long.
    pub(crate) fn to_alert(self, e: Evaluation<'_>, rule: &Rule) -> Alert {
        let Self { mut active_at, seen_at } = self;
        if seen_at - active_at >= rule.for_ms {
            let fired_at = Some(e.schedule.after(active_at + rule.for_ms - 1).min(seen_at));
            return Alert { active_at, fired_at, ..Alert::default() };
        }
        let outage_ms = (e.previous().t_ms - seen_at).max(0);
        active_at += outage_ms;
        if outage_ms > 0 && rule.for_ms >= e.options.grace_ms {
            active_at = active_at.max(e.t_ms + e.options.grace_ms - rule.for_ms);
        }
        Alert { active_at, ..Alert::default() }
    }
}
