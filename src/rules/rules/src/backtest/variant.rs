//! One variant of a rule in a backtest: its alerts from evaluation to evaluation, and what is counted of them.

use std::collections::{HashSet, VecDeque};

use koios_model::Labels;
use serde_json::{Value, json};

use super::BacktestRange;
use crate::alert_state::{Alert, AlertResult, AlertSet};
use crate::rule::Rule;
use crate::status::seconds;

/// Parts into which the range is divided for a picture of it.
const TIMELINE_PARTS: i64 = 240;
/// About what an alert takes in a map, without its labels, and what a firing takes as JSON values. Bytes.
pub(super) const ALERT_BYTES: usize = 200;
const FIRING_JSON_BYTES: usize = 2000;

/// The time in which one alert fired. Milliseconds.
struct Firing {
    labels: Labels,
    active_at: i64,
    fired_at: i64,
    /// `None` if it fires at the end of the range.
    resolved_at: Option<i64>,
}

pub(super) struct Variant {
    rule: Rule,
    range: BacktestRange,
    /// Pending and firing alerts.
    alerts: AlertSet,
    count: u64,
    /// Hashes of the labels of the alerts that fired.
    distinct: HashSet<u64>,
    /// The time in which at least one alert fired, and the longest firing. Only within the range.
    firing_ms: i64,
    longest_ms: i64,
    failed_evaluations: u64,
    /// For each part of the range, the most alerts that fired at once.
    timeline: Vec<usize>,
    /// The last `firings_max` that ended.
    firings: VecDeque<Firing>,
    firings_max: usize,
    firings_bytes: usize,
}

impl Variant {
    pub fn new(rule: Rule, range: BacktestRange, firings_max: usize) -> Self {
        Self {
            rule,
            range,
            alerts: AlertSet::default(),
            count: 0,
            distinct: HashSet::new(),
            firing_ms: 0,
            longest_ms: 0,
            failed_evaluations: 0,
            timeline: vec![0; range.evaluations().min(TIMELINE_PARTS) as usize],
            firings: VecDeque::new(),
            firings_max,
            firings_bytes: 0,
        }
    }

    fn labels(&self) -> impl Iterator<Item = &Labels> {
        self.alerts.0.keys().chain(self.firings.iter().map(|firing| &firing.labels))
    }

    /// About how much memory it takes, at most.
    pub fn bytes(&self) -> usize {
        let alerts: usize = self.alerts.0.keys().map(|labels| labels.heap_bytes() + ALERT_BYTES).sum();
        alerts + self.firings_bytes + self.distinct.capacity() * 16
    }

    /// The same for the result of `finish`, as values and as text.
    pub fn response_bytes(&self) -> usize {
        let listed = self.labels().take(self.firings_max.saturating_mul(2));
        listed.map(|labels| 3 * labels.heap_bytes() + FIRING_JSON_BYTES).sum()
    }

    /// Takes one evaluation. `result` is `None` if it failed, and `limit` is that of the group.
    pub fn advance(&mut self, result: Option<AlertResult>, t_ms: i64, limit: u64) {
        let mut has_failed = result.is_none();
        if let Some(result) = result {
            self.alerts.advance(&self.rule, result, t_ms);
        }
        // A rule that exceeds the limit loses all its alerts.
        let is_over_limit = limit > 0 && self.alerts.active().count() as u64 > limit;
        has_failed |= is_over_limit;
        let ended = self.alerts.0.extract_if(.., |_, alert| is_over_limit || alert.resolved_at.is_some());
        for (labels, alert) in Vec::from_iter(ended) {
            self.end(labels, &alert, Some(t_ms));
        }
        let BacktestRange { start_ms, end_ms, step_ms } = self.range;
        if t_ms >= start_ms {
            let firing = self.alerts.0.values().filter(|alert| alert.fired_at.is_some()).count();
            let part = (t_ms - start_ms) / step_ms * self.timeline.len() as i64 / self.range.evaluations();
            self.timeline[part as usize] = firing.max(self.timeline[part as usize]);
            self.firing_ms += if firing > 0 { step_ms.min(end_ms - t_ms) } else { 0 };
            self.failed_evaluations += u64::from(has_failed);
        }
    }

    /// Counts an alert that has fired within the range.
    fn end(&mut self, labels: Labels, alert: &Alert, resolved_at: Option<i64>) {
        let BacktestRange { start_ms, end_ms, .. } = self.range;
        let is_in_range = |fired_at: &i64| resolved_at.is_none_or(|t| t > start_ms.max(*fired_at));
        let Some(fired_at) = alert.fired_at.filter(is_in_range) else { return };
        self.count += 1;
        self.distinct.insert(labels.hash64());
        self.longest_ms = self.longest_ms.max(resolved_at.unwrap_or(end_ms) - fired_at.max(start_ms));
        self.firings_bytes += labels.heap_bytes() + ALERT_BYTES;
        self.firings.push_back(Firing { labels, active_at: alert.active_at, fired_at, resolved_at });
        if self.firings.len() > self.firings_max
            && let Some(oldest) = self.firings.pop_front()
        {
            self.firings_bytes -= oldest.labels.heap_bytes() + ALERT_BYTES;
        }
    }

    /// An element of `variants` in the response.
    pub fn finish(mut self, threshold: Option<f64>) -> Value {
        for (labels, alert) in std::mem::take(&mut self.alerts.0) {
            self.end(labels, &alert, None);
        }
        let mut firings = Vec::from(self.firings);
        firings.sort_by(|a, b| (b.fired_at, &a.labels).cmp(&(a.fired_at, &b.labels)));
        // Of what began before the range, the true start may be earlier than the first evaluation.
        let time = |t_ms: i64| (t_ms >= self.range.start_ms).then(|| seconds(t_ms));
        let firings = firings.iter().map(|firing| {
            json!({
                "labels": Value::from_iter(&firing.labels),
                "activeAt": time(firing.active_at),
                "firedAt": time(firing.fired_at),
                "resolvedAt": firing.resolved_at.map(seconds),
            })
        });
        json!({
            "query": self.rule.query,
            "threshold": threshold,
            "for": seconds(self.rule.for_ms),
            "keepFiringFor": seconds(self.rule.keep_firing_ms),
            "firingCount": self.count,
            "alertCount": self.distinct.len(),
            "firingSeconds": seconds(self.firing_ms),
            "longestSeconds": seconds(self.longest_ms),
            "failedEvaluations": self.failed_evaluations,
            "timeline": self.timeline,
            "firings": Value::from_iter(firings),
        })
    }
}
