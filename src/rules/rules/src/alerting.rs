//! One evaluation of an alerting rule.
//!
//! If the evaluation before was not made here, the state is first taken from the storage. That one mechanism serves a
//! restart, a takeover from another node, and the end of a partition. Alerts that missing data may hide stay as they are,
//! whether a site, the bucket, a disk or nodes are missing, or the query has failed.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::sync::Arc;

use koios_model::Labels;
use koios_promql::VectorSample;

use crate::alert_restore::{self, StoredAlert};
use crate::alert_state::{Alert, AlertContent, AlertResult, AlertSet};
use crate::alert_templates;
use crate::backend::{RuleAnswer, RuleFailure, RuleQuery, float_sample};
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
    /// Whether the result of that evaluation was written.
    pub is_stored: bool,
    /// Time of the last one that had all data.
    complete_at: Option<i64>,
    /// Alerts from before an outage. They may return one evaluation later, when there are new samples.
    interrupted: BTreeMap<Labels, StoredAlert>,
    /// `RuleAnswer::causes`, and the evaluation at which the last of them appeared. A later alert has come from the data that is
    /// there, and ends with it.
    missing: (BTreeSet<(String, bool)>, i64),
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
        self.follow_clock(e);
        let is_complete = answer.unknown.is_empty();
        if is_complete && !self.is_stored {
            // This node may have been cut off, while another one evaluated the rule.
            self.evaluated_at = self.complete_at;
        }
        // The stored alerts may be incomplete too.
        self.is_stored &= is_complete;
        let restores = self.evaluated_at != Some(e.previous().t_ms);
        if restores {
            let start_ns = e.clock.mono_ns();
            self.restore(e, rule, &result).await?;
            self.restore_ns = e.clock.mono_ns() - start_ns;
            series.extend(self.alerts.samples(0).into_iter().map(|s| s.labels));
        }
        let is_new = restores || !answer.causes.is_subset(&self.missing.0);
        self.missing = (answer.causes, if is_new { e.t_ms } else { self.missing.1 });
        let pending = self.keep_unknown(e, rule, &answer.unknown, &mut result).await;
        for (labels, stored) in self.interrupted.extract_if(.., |labels, _| result.contains_key(labels)) {
            self.alerts.0.insert(labels, stored.to_alert(e, rule));
        }
        if !restores {
            self.interrupted.clear();
        }
        // Without all data an end is not repeated: this node may be cut off, and the alert firing again elsewhere.
        self.alerts.trim(if is_complete { e.options.alerts_max } else { 0 });
        self.alerts.advance(rule, result, e.t_ms);
        for labels in pending {
            // Only a result can make it fire.
            self.alerts.0.entry(labels).and_modify(|alert| alert.fired_at = None);
        }
        (self.evaluated_at, self.is_stored) = (Some(e.t_ms), false);
        self.complete_at = if is_complete { self.evaluated_at } else { self.complete_at };
        let (active, limit) = (self.alerts.active().count(), e.loaded.group.limit);
        let checked = if limit > 0 && active as u64 > limit {
            Err(RuleFailure::Invalid(format!("exceeded limit of {limit} with {active} alerts")))
        } else {
            check_alerts(active, e.options.alerts_max)
        };
        checked.inspect_err(|_| self.alerts.0.clear())?;
        Ok(self.alerts.samples(e.sample_ms()))
    }

    /// If the clock was set back, moves all times with it. No alert would be due otherwise, until they are reached again.
    fn follow_clock(&mut self, e: Evaluation<'_>) {
        let Some(last_ms) = self.evaluated_at.filter(|last_ms| *last_ms > e.t_ms) else { return };
        let times = self.alerts.0.values_mut().flat_map(Alert::times);
        let own = self.evaluated_at.iter_mut().chain(&mut self.complete_at).chain([&mut self.missing.1]);
        times.chain(own).for_each(|t_ms| *t_ms -= last_ms - e.previous().t_ms);
        self.interrupted.clear();
    }

    /// Adds to a result the alerts that missing data may hide, and returns the pending ones.
    async fn keep_unknown(
        &self,
        e: Evaluation<'_>,
        rule: &Arc<Rule>,
        unknown: &[Labels],
        result: &mut AlertResult,
    ) -> Vec<Labels> {
        let is_hidden = |labels: &Labels| rule.may_come_from(labels, unknown) && !result.contains_key(labels);
        let (mut kept, mut pending) = (AlertResult::new(), Vec::new());
        for (labels, alert) in
            self.alerts.active().filter(|(l, a)| is_hidden(l) && a.active_at <= self.missing.1)
        {
            pending.extend(alert.fired_at.is_none().then(|| labels.clone()));
            kept.insert(labels.clone(), alert.content.clone());
        }
        // An alert that the last evaluations lack has ended, although this node may have missed its staleness marker.
        let last_ms = self.interrupted.values().map(|stored| stored.seen_at).max().unwrap_or(e.t_ms);
        let was_firing = |stored: &StoredAlert| {
            last_ms - stored.seen_at <= 2 * e.schedule.interval_ms
                && stored.to_alert(e, rule).fired_at.is_some()
        };
        let stored =
            self.interrupted.iter().filter(|(labels, stored)| is_hidden(labels) && was_firing(stored));
        let stored = BTreeSet::from_iter(stored.map(|(labels, _)| labels.clone()));
        if !stored.is_empty() {
            let mut earlier =
                earlier_alerts(Evaluation { t_ms: last_ms, ..e }, rule).await.unwrap_or_default();
            let is_own = alert_restore::ownership(e, rule);
            pending.retain(|labels| !stored.contains(labels));
            for labels in stored {
                if let Some(content) = earlier.remove(&labels) {
                    kept.insert(labels, content);
                } else if is_own(&labels) {
                    kept.entry(labels).or_default();
                }
            }
        }
        // Annotations are not stored. Without the earlier result they are made from the labels.
        let bare = kept
            .iter()
            .filter(|(_, content)| !rule.annotations.is_empty() && **content == AlertContent::default());
        let bare =
            Vec::from_iter(bare.map(|(labels, _)| float_sample(labels.clone(), e.sample_ms(), f64::NAN)));
        for (labels, content) in to_alerts(e, rule, bare).await.unwrap_or_default() {
            kept.entry(labels).and_modify(|bare| *bare = content);
        }
        result.append(&mut kept);
        pending
    }

    async fn restore(
        &mut self,
        e: Evaluation<'_>,
        rule: &Arc<Rule>,
        result: &AlertResult,
    ) -> Result<(), RuleFailure> {
        let stored = alert_restore::read(e, rule).await?;
        if self.is_stored {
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
        let is_own = alert_restore::ownership(e, rule);
        absent.retain(|labels, _| is_own(labels));
        self.alerts.0.extend(absent);
    }
}
