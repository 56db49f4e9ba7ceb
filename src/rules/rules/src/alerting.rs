//! One evaluation of an alerting rule.
//!
//! If the evaluation before was not made here, the state is first taken from the storage. That one mechanism serves a
//! restart, a takeover from another node, and the end of a partition. A rule that lacks data takes the firing alerts
//! from there too, so that they are still sent.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use koios_model::Labels;
use koios_promql::VectorSample;

use crate::alert_restore::{self, StoredAlert};
use crate::alert_state::{Alert, AlertResult, AlertSet};
use crate::alert_templates;
use crate::backend::{RuleAnswer, RuleFailure, RuleQuery};
use crate::group_runner::Evaluation;
use crate::rule::Rule;

/// Most earlier evaluations that are repeated to find the start of `keep_firing_for`.
const REPEATS_MAX: i64 = 1_000;

/// What an alerting rule remembers between evaluations.
#[derive(Default)]
pub(crate) struct AlertingState {
    pub alerts: AlertSet,
    /// Time of the last successful evaluation.
    pub evaluated_at: Option<i64>,
    /// While the rule lacks data: the time of the last successful evaluation on any node.
    held_since: Option<i64>,
    /// Whether the result of that evaluation was written.
    pub is_stored: bool,
    /// Alerts from before an outage. They may return one evaluation later, when there are new samples.
    interrupted: BTreeMap<Labels, StoredAlert>,
    /// The sites that its result lacks, and the evaluation at which the last of them was lost. Later alerts are not theirs.
    lost_sites: (Vec<String>, i64),
    /// Duration of the last restoration, nanoseconds.
    pub restore_ns: u64,
}

/// The alerts of an evaluation that was made before. Its data may be incomplete by now.
async fn earlier_alerts(e: Evaluation<'_>, rule: &Arc<Rule>) -> Result<AlertResult, RuleFailure> {
    to_alerts(e, rule, e.backend.query(RuleQuery::partial(&rule.expr, e.sample_ms())).await?.samples).await
}

async fn to_alerts(
    e: Evaluation<'_>,
    rule: &Arc<Rule>,
    result: Vec<VectorSample>,
) -> Result<AlertResult, RuleFailure> {
    check_alerts(result.len(), e.options.alerts_max)?;
    alert_templates::expand(e, rule, result).await
}

fn check_alerts(alerts: usize, max: usize) -> Result<(), RuleFailure> {
    if alerts > max {
        return Err(RuleFailure::Invalid(format!(
            "the rule has {alerts} alerts, and the limit is {max}. Aggregate over more labels, or raise \
             --rules.max-alerts"
        )));
    }
    Ok(())
}

impl AlertingState {
    /// Takes the result of the query, and returns the samples to write. Series that another node has written for this
    /// rule are added to `series`.
    pub(crate) async fn evaluate(
        &mut self,
        e: Evaluation<'_>,
        rule: &Arc<Rule>,
        answer: RuleAnswer,
        series: &mut HashSet<Labels>,
    ) -> Result<Vec<VectorSample>, RuleFailure> {
        let mut result = to_alerts(e, rule, answer.samples).await?;
        let restores = self.evaluated_at != Some(e.previous().t_ms);
        if restores {
            let start_ns = e.clock.mono_ns();
            self.restore(e, rule, &result).await?;
            self.restore_ns = e.clock.mono_ns() - start_ns;
            series.extend(self.alerts.samples(0).into_iter().map(|s| s.labels));
        }
        let is_new = restores || answer.lost_sites.iter().any(|site| !self.lost_sites.0.contains(site));
        self.lost_sites = (answer.lost_sites, if is_new { e.t_ms } else { self.lost_sites.1 });
        let pending = self.keep_unknown(e, rule, &answer.unknown, &mut result);
        for (labels, stored) in self.interrupted.extract_if(.., |labels, _| result.contains_key(labels)) {
            self.alerts.0.insert(labels, stored.to_alert(e, rule));
        }
        if !restores {
            self.interrupted.clear();
        }
        self.alerts.trim(e.options.alerts_max);
        self.alerts.advance(rule, result, e.t_ms);
        for labels in pending {
            // Only a result can make it fire.
            self.alerts.0.entry(labels).and_modify(|alert| alert.fired_at = None);
        }
        (self.evaluated_at, self.held_since, self.is_stored) = (Some(e.t_ms), None, false);
        let (active, limit) = (self.alerts.active().count(), e.loaded.group.limit);
        let checked = if limit > 0 && active as u64 > limit {
            Err(RuleFailure::Invalid(format!("exceeded limit of {limit} with {active} alerts")))
        } else {
            check_alerts(active, e.options.alerts_max)
        };
        checked.inspect_err(|_| self.alerts.0.clear())?;
        Ok(self.alerts.samples(e.sample_ms()))
    }

    /// Adds the alerts of lost sites to a result, and returns the pending ones.
    fn keep_unknown(
        &self,
        e: Evaluation<'_>,
        rule: &Arc<Rule>,
        unknown: &[Labels],
        result: &mut AlertResult,
    ) -> Vec<Labels> {
        let is_unknown = |labels: &Labels| rule.may_come_from(labels, unknown);
        let active = self
            .alerts
            .active()
            .filter(|(labels, alert)| is_unknown(labels) && alert.active_at < self.lost_sites.1)
            .map(|(labels, alert)| (labels, alert.clone()));
        let stored = self
            .interrupted
            .iter()
            .filter(|(labels, _)| is_unknown(labels))
            .map(|(labels, stored)| (labels, stored.to_alert(e, rule)));
        let mut pending = Vec::new();
        for (labels, alert) in active.chain(stored.filter(|(_, alert)| alert.fired_at.is_some())) {
            if !result.contains_key(labels) {
                pending.extend(alert.fired_at.is_none().then(|| labels.clone()));
                result.insert(labels.clone(), alert.content);
            }
        }
        pending
    }

    /// The rule lacks data. Finds the alerts that were firing when it was last evaluated, here or on another node.
    pub(crate) async fn hold(&mut self, e: Evaluation<'_>, rule: &Arc<Rule>) {
        if self.held_since.is_some() || !e.loaded.group.partial.keeps_sending(e.t_ms, e.t_ms) {
            return;
        }
        let Ok(stored) = alert_restore::read(e, rule).await else { return };
        let newest = stored.values().map(|alert| alert.seen_at).max();
        self.held_since = newest.max(self.evaluated_at);
        let Some(t_ms) = newest.filter(|t| Some(*t) > self.evaluated_at) else { return };
        let mut contents = earlier_alerts(Evaluation { t_ms, ..e }, rule).await.unwrap_or_default();
        // An alert that the last evaluations lack has ended, although this node may have missed its staleness marker.
        let recent =
            stored.into_iter().filter(|(_, stored)| t_ms - stored.seen_at <= 2 * e.schedule.interval_ms);
        let firing = recent.map(|(labels, stored)| (labels, stored.to_alert(e, rule)));
        let firing = firing.filter(|(_, alert)| alert.fired_at.is_some()).take(e.options.alerts_max);
        let with_content = |(labels, alert)| {
            let content = contents.remove(&labels).unwrap_or_default();
            (labels, Alert { content, ..alert })
        };
        self.alerts.0 = firing.map(with_content).collect();
    }

    /// The time of the evaluation that gave the alerts.
    pub(crate) fn known_at(&self) -> Option<i64> {
        self.held_since.or(self.evaluated_at)
    }

    async fn restore(
        &mut self,
        e: Evaluation<'_>,
        rule: &Arc<Rule>,
        result: &AlertResult,
    ) -> Result<(), RuleFailure> {
        let stored = alert_restore::read(e, rule).await?;
        if self.is_stored && self.held_since.is_none() {
            // Another node has resolved and sent these.
            self.alerts.0.retain(|labels, alert| {
                alert.resolved_at.is_some() || stored.contains_key(labels) || result.contains_key(labels)
            });
        }
        let mut absent = BTreeMap::new();
        self.interrupted.clear();
        for (labels, stored) in stored.into_iter().filter(|(_, s)| Some(s.seen_at) > self.evaluated_at) {
            if stored.seen_at != e.previous().t_ms {
                self.interrupted.insert(labels, stored);
            } else if result.contains_key(&labels) {
                self.alerts.0.insert(labels, stored.to_alert(e, rule));
            } else {
                absent.insert(labels, stored.to_alert(e, rule));
            }
        }
        self.restore_absent(e, rule, absent).await;
        Ok(())
    }

    /// Restores alerts that the expression no longer returns. The last evaluation that did gives their annotations and
    /// the start of `keep_firing_for`, which are not stored.
    async fn restore_absent(
        &mut self,
        e: Evaluation<'_>,
        rule: &Arc<Rule>,
        mut absent: BTreeMap<Labels, Alert>,
    ) {
        let mut later = e;
        for _ in 0..(rule.keep_firing_ms / e.schedule.interval_ms + 2).min(REPEATS_MAX) {
            if absent.is_empty() {
                return;
            }
            let Ok(earlier) = earlier_alerts(later.previous(), rule).await else { break };
            for (labels, content) in earlier {
                if let Some(alert) = absent.remove(&labels) {
                    let alert = Alert { content, keep_firing_since: Some(later.t_ms), ..alert };
                    self.alerts.0.insert(labels, alert);
                }
            }
            later = later.previous();
        }
        // The rule was changed, unless these are the alerts of another rule with the same name.
        let others = || e.loaded.group.rules.iter().filter(|other| !Arc::ptr_eq(other, rule));
        absent.retain(|labels, _| !others().any(|r| r.may_produce(labels)));
        self.alerts.0.extend(absent);
    }
}
