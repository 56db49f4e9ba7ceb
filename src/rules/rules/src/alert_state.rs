//! The alerts of one rule: pending, firing, resolved, and when each is sent. A pure state machine.

use std::collections::BTreeMap;

use koios_model::{Labels, LabelsBuilder, METRIC_NAME};
use koios_promql::VectorSample;

use crate::backend::float_sample;
use crate::rule::{ALERTS, ALERTS_FOR_STATE, Rule};

/// A resolved alert is sent again for this long, in case an Alertmanager missed it. Milliseconds, as in Prometheus.
const RESOLVED_KEPT_MS: i64 = 900_000;

/// The end of a firing alert that is sent at `t_ms`, and then every `period_ms`. Three notifications in a row may be lost.
pub(crate) fn valid_until(t_ms: i64, period_ms: i64) -> i64 {
    t_ms.saturating_add(period_ms.saturating_mul(4))
}

/// What the expression and the templates of a rule say about one alert.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AlertContent {
    /// The value of the expression.
    pub value: f64,
    /// Expanded annotations.
    pub annotations: Labels,
}

/// The result of one evaluation, by the labels of the alerts.
pub type AlertResult = BTreeMap<Labels, AlertContent>;

/// One alert. Times are evaluation times in milliseconds.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Alert {
    /// From the last evaluation that returned it.
    pub content: AlertContent,
    /// Start of the `for` period.
    pub active_at: i64,
    /// `None` while it is pending.
    pub fired_at: Option<i64>,
    /// Start of the `keep_firing_for` period.
    pub keep_firing_since: Option<i64>,
    /// `None` while it is pending or firing.
    pub resolved_at: Option<i64>,
    /// When it was last sent.
    pub sent_at: Option<i64>,
}

impl Alert {
    /// The state of an alert that is not resolved.
    pub fn state(&self) -> &'static str {
        if self.fired_at.is_some() { "firing" } else { "pending" }
    }

    pub(crate) fn times(&mut self) -> impl Iterator<Item = &mut i64> {
        let others =
            [&mut self.fired_at, &mut self.keep_firing_since, &mut self.resolved_at, &mut self.sent_at];
        others.into_iter().flatten().chain([&mut self.active_at])
    }

    /// `None` while it is pending.
    pub(crate) fn notification(&self, labels: &Labels, valid_until: i64) -> Option<Notification> {
        Some(Notification {
            starts_at_ms: self.fired_at?,
            ends_at_ms: self.resolved_at.unwrap_or(valid_until),
            labels: labels.clone(),
            annotations: self.content.annotations.clone(),
        })
    }

    /// The expression no longer returns the alert. Returns whether it is kept.
    fn advance_absent(&mut self, rule: &Rule, t_ms: i64) -> bool {
        if let Some(resolved) = self.resolved_at {
            return t_ms - resolved <= RESOLVED_KEPT_MS;
        }
        if t_ms - *self.keep_firing_since.get_or_insert(t_ms) >= rule.keep_firing_ms {
            self.resolved_at = Some(t_ms);
        }
        self.fired_at.is_some()
    }
}

/// An alert for the Alertmanagers.
#[derive(Clone, Debug, PartialEq)]
pub struct Notification {
    /// Its labels, without external ones.
    pub labels: Labels,
    /// Expanded annotations.
    pub annotations: Labels,
    /// When it began to fire, milliseconds.
    pub starts_at_ms: i64,
    /// When it was resolved, or until when it fires without another notification.
    pub ends_at_ms: i64,
}

/// The alerts of one rule, by their labels.
#[derive(Clone, Debug, Default)]
pub struct AlertSet(pub BTreeMap<Labels, Alert>);

impl AlertSet {
    /// The pending and firing alerts.
    pub fn active(&self) -> impl Iterator<Item = (&Labels, &Alert)> {
        self.0.iter().filter(|(_, alert)| alert.resolved_at.is_none())
    }

    /// Takes the result of the evaluation at `t_ms`.
    pub fn advance(&mut self, rule: &Rule, result: AlertResult, t_ms: i64) {
        self.0.retain(|labels, alert| {
            if result.contains_key(labels) {
                alert.resolved_at.is_none()
            } else {
                alert.advance_absent(rule, t_ms)
            }
        });
        for (labels, content) in result {
            let alert = self.0.entry(labels).or_insert_with(|| Alert { active_at: t_ms, ..Alert::default() });
            (alert.content, alert.keep_firing_since) = (content, None);
            if t_ms - alert.active_at >= rule.for_ms {
                alert.fired_at.get_or_insert(t_ms);
            } else {
                // It was firing if a reload has raised `for`.
                (alert.fired_at, alert.sent_at) = (None, None);
            }
        }
    }

    /// Forgets the resolved alerts that were sent, if there are more than `max` alerts. A label that changes at each
    /// evaluation makes that many.
    pub fn trim(&mut self, max: usize) {
        if self.0.len() > max {
            self.0.retain(|_, alert| alert.resolved_at.is_none() || alert.sent_at < alert.resolved_at);
        }
    }

    /// The samples of `ALERTS` and `ALERTS_FOR_STATE`.
    pub fn samples(&self, t_ms: i64) -> Vec<VectorSample> {
        let both = |(labels, alert): (&Labels, &Alert)| {
            let mut builder = LabelsBuilder::from_labels(labels);
            let since = builder.set(METRIC_NAME, ALERTS_FOR_STATE).build();
            let state = builder.set(METRIC_NAME, ALERTS).set("alertstate", alert.state()).build();
            [
                float_sample(state, t_ms, 1.0),
                float_sample(since, t_ms, alert.active_at.div_euclid(1000) as f64),
            ]
        };
        self.active().flat_map(both).collect()
    }

    /// The alerts that are to be sent at `t_ms`. They count as sent. Resolved ones only `with_resolved`.
    pub fn take_due(
        &mut self,
        t_ms: i64,
        resend_ms: i64,
        valid_until: i64,
        with_resolved: bool,
    ) -> Vec<Notification> {
        let due = |(labels, alert): (&Labels, &mut Alert)| {
            let is_sent = alert.resolved_at <= alert.sent_at
                && alert.sent_at.is_some_and(|sent| t_ms - sent <= resend_ms);
            if is_sent || !with_resolved && alert.resolved_at.is_some() {
                return None;
            }
            alert.notification(labels, valid_until).inspect(|_| alert.sent_at = Some(t_ms))
        };
        self.0.iter_mut().filter_map(due).collect()
    }
}
