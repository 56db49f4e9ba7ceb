//! Evaluates all rules of a group for one time, writes their results, and marks series that ended as stale.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use koios_model::{Clock, Labels};
use koios_promql::VectorSample;

use crate::alert_state::{Notification, valid_until};
use crate::alerting::AlertingState;
use crate::backend::{RuleAnswer, RuleBackend, RuleFailure, RuleOptions, RuleQuery, stale_marker};
use crate::partial_response::PartialStrategy;
use crate::recording;
use crate::rule::Rule;
use crate::rule_set::LoadedGroup;
use crate::schedule::Schedule;
use crate::shared_series::SharedSeries;
use crate::status::{RuleOutcome, RuleStatus};

/// Results wait for those of further rules until they have this many samples, or are this old.
const BATCH_SAMPLES: usize = 10_000;
const BATCH_NS: u64 = 500_000_000;
/// Rules whose last evaluation took less than this many seconds run together, so that their requests to a peer are one batch.
const LIGHT_SECONDS: f64 = 0.05;
/// Rules that ran together have waited for each other, so up to this many of them share the time that they took.
const SHARING_RULES_MAX: usize = 4;
/// A rule with fewer samples is light whatever it took. It was slow for a busy or distant peer, and then batches help most.
const LIGHT_SAMPLES: u64 = 10_000;
const LIGHT_RULES_MAX: usize = 16;

/// A group at one evaluation time.
#[derive(Clone, Copy)]
pub(crate) struct Evaluation<'a> {
    pub loaded: &'a LoadedGroup,
    pub schedule: Schedule,
    pub t_ms: i64,
    pub options: &'a RuleOptions,
    pub backend: &'a dyn RuleBackend,
    pub clock: &'a dyn Clock,
}

impl Evaluation<'_> {
    /// The time of queries and of written samples.
    pub(crate) fn sample_ms(&self) -> i64 {
        self.t_ms - self.loaded.offset_ms
    }

    pub(crate) fn previous(self) -> Self {
        Self { t_ms: self.t_ms - self.schedule.interval_ms, ..self }
    }
}

struct RuleRunner {
    rule: Arc<Rule>,
    /// The series that have no staleness marker after their last sample.
    series: HashSet<Labels>,
    alerting: AlertingState,
    outcome: Option<RuleOutcome>,
    /// Number of the other rules that ran together with its last evaluation.
    ran_beside: usize,
    has_few_samples: bool,
}

impl RuleRunner {
    fn is_light(&self) -> bool {
        let seconds_max = LIGHT_SECONDS * SHARING_RULES_MAX.min(1 + self.ran_beside) as f64;
        self.outcome
            .as_ref()
            .is_some_and(|o| o.error.is_none() && (self.has_few_samples || o.seconds < seconds_max))
    }

    /// Returns the samples and staleness markers to write. A rule that fails has none.
    async fn evaluate(&mut self, e: Evaluation<'_>) -> Vec<VectorSample> {
        let (started_ms, start_ns) = (e.clock.now_ms(), e.clock.mono_ns());
        let query =
            RuleQuery { is_alert: self.rule.alert, ..RuleQuery::whole(&self.rule.expr, e.sample_ms()) };
        let (mut answer, failure) = match e.backend.query(query).await {
            Ok(answer) => (answer, None),
            Err(why @ RuleFailure::Unavailable(_)) => (RuleAnswer::of_failure(), Some(why)),
            Err(why) => (RuleAnswer::default(), Some(why)),
        };
        let unknown = if self.rule.alert { Vec::new() } else { answer.unknown.clone() };
        let (warning, hops) = (answer.warning.take(), answer.hops);
        self.has_few_samples = answer.samples_used.is_some_and(|n| n < LIGHT_SAMPLES);
        let keeps_alerts =
            self.rule.alert && answer.is_all_unknown() && e.loaded.group.partial != PartialStrategy::Abort;
        let result = match (&failure, &warning) {
            (Some(why), _) if !keeps_alerts => Err(why.clone()),
            _ if self.rule.alert => self.alerting.evaluate(e, &self.rule, answer, &mut self.series).await,
            (_, Some(warning)) if answer.is_all_unknown() => Err(RuleFailure::incomplete(warning)),
            _ => recording::evaluate(e, &self.rule, answer.samples).await,
        };
        self.outcome = Some(RuleOutcome {
            started_ms,
            sample_ms: e.sample_ms(),
            seconds: (e.clock.mono_ns() - start_ns) as f64 / 1e9,
            samples: result.as_ref().map_or(0, Vec::len),
            has_result: result.is_ok(),
            error: failure.or(result.as_ref().err().cloned()),
            warning: warning.filter(|_| result.is_ok()),
            unknown: unknown.clone(),
            hops,
        });
        let Ok(mut samples) = result else { return Vec::new() };
        let before = std::mem::replace(&mut self.series, samples.iter().map(|s| s.labels.clone()).collect());
        let kept = before.iter().filter(|labels| self.rule.may_come_from(labels, &unknown));
        self.series.extend(kept.take(e.options.series_max.saturating_sub(samples.len())).cloned());
        samples.extend(before.difference(&self.series).map(|labels| stale_marker(labels, e.sample_ms())));
        samples
    }

    /// Takes the result of writing what `evaluate` returned.
    fn record_write(
        &mut self,
        samples: &[VectorSample],
        result: &Result<(), RuleFailure>,
        series_max: usize,
    ) {
        let Some(outcome) = self.outcome.as_mut().filter(|_| !samples.is_empty()) else { return };
        self.alerting.is_stored = result.is_ok();
        if let Err(why) = result {
            outcome.error = Some(why.clone());
            if !self.rule.alert && matches!(why, RuleFailure::Unavailable(_)) {
                (outcome.unknown, outcome.hops) = (vec![Labels::empty()], 0);
            }
            // Their markers are tried again.
            self.series.extend(samples[outcome.samples..].iter().take(series_max).map(|s| s.labels.clone()));
        }
    }
}

/// A rule group with what it remembers between evaluations.
pub struct GroupRunner {
    loaded: Arc<LoadedGroup>,
    options: Arc<RuleOptions>,
    clock: Arc<dyn Clock>,
    rules: Vec<RuleRunner>,
    stages: Vec<Range<usize>>,
    /// Series of rules that a reload has removed.
    removed: Vec<Labels>,
}

impl GroupRunner {
    /// Creates the runner before its first evaluation.
    pub fn new(loaded: Arc<LoadedGroup>, options: Arc<RuleOptions>, clock: Arc<dyn Clock>) -> Self {
        let (rules, stages, removed) = Default::default();
        let mut runner = Self { loaded: loaded.clone(), options, clock, rules, stages, removed };
        runner.update(loaded);
        runner
    }

    /// The group that it evaluates.
    pub fn loaded(&self) -> &Arc<LoadedGroup> {
        &self.loaded
    }

    /// Takes a new version of the group. Rules with the same name and labels keep their state.
    pub fn update(&mut self, loaded: Arc<LoadedGroup>) {
        // Reversed, so that rules in their old order are found and removed at the end.
        let mut old: Vec<_> = self.rules.drain(..).rev().collect();
        for rule in loaded.group.rules.iter().cloned() {
            self.rules.push(match old.iter().rposition(|o| o.rule.has_identity_of(&rule)) {
                Some(at) => RuleRunner { rule, ..old.remove(at) },
                None => RuleRunner {
                    rule,
                    series: HashSet::new(),
                    alerting: AlertingState::default(),
                    ran_beside: 0,
                    has_few_samples: false,
                    outcome: None,
                },
            });
        }
        self.removed.extend(old.into_iter().flat_map(|o| o.series));
        (self.stages, self.loaded) = (loaded.group.stages(), loaded);
    }

    /// Evaluates the rules for `t_ms`. A rule that fails writes nothing, and the others still run. Returns whether
    /// all data could be read and written.
    pub async fn evaluate(&mut self, backend: &dyn RuleBackend, t_ms: i64) -> bool {
        let schedule = Schedule::through(t_ms, self.loaded.interval_ms);
        let (loaded, options, clock) = (&self.loaded, &self.options, &*self.clock);
        let e = Evaluation { loaded, schedule, t_ms, options, backend, clock };
        let mut shared = SharedSeries::new(&self.loaded.group);
        for stage in &self.stages {
            let mut next = stage.start;
            while next < stage.end {
                next += evaluate_batch(e, &mut self.rules[next..stage.end], &mut shared).await;
            }
        }
        self.removed.retain(|labels| !self.rules.iter().any(|r| r.series.contains(labels)));
        let markers: Vec<_> = self.removed.iter().map(|labels| stale_marker(labels, e.sample_ms())).collect();
        if !markers.is_empty() && !matches!(backend.write(&markers).await, Err(RuleFailure::Unavailable(_))) {
            self.removed.clear();
        }
        !self.errors().any(|(_, why)| matches!(why, RuleFailure::Unavailable(_)))
    }

    /// The rules that failed at their last evaluation.
    pub fn errors(&self) -> impl Iterator<Item = (&Rule, &RuleFailure)> {
        self.rules.iter().filter_map(|r| Some((&*r.rule, r.outcome.as_ref()?.error.as_ref()?)))
    }

    /// Passes the alerts that are due after the evaluation for `t_ms` to `send`, rule by rule.
    pub fn notify(&mut self, t_ms: i64, mut send: impl FnMut(&Rule, Vec<Notification>)) {
        let (resend_ms, interval_ms) = (self.options.resend_ms, self.loaded.interval_ms);
        // Counted from the time of a slow evaluation, the end could have passed. That would resolve the alerts.
        let ends_ms = valid_until(t_ms.max(self.clock.now_ms() - interval_ms), resend_ms.max(interval_ms));
        for r in &mut self.rules {
            let sends = |o: &&RuleOutcome| o.sends_alerts(self.loaded.group.partial);
            let Some(outcome) = r.outcome.as_ref().filter(sends) else { continue };
            // A rule without data resolves nothing: this node may be cut off, and the alert firing again elsewhere.
            let due = r.alerting.alerts.take_due(t_ms, resend_ms, ends_ms, outcome.has_result);
            if !due.is_empty() {
                send(&r.rule, due);
            }
        }
    }

    /// The state of each rule.
    pub fn status(&self) -> Vec<RuleStatus> {
        let status = |r: &RuleRunner| RuleStatus {
            outcome: r.outcome.clone(),
            alerts: Vec::from_iter(r.alerting.alerts.active().map(|(l, alert)| (l.clone(), alert.clone()))),
            known_at: r.alerting.evaluated_at,
            restore_seconds: r.alerting.restore_ns as f64 / 1e9,
        };
        self.rules.iter().map(status).collect()
    }

    /// The series that end if nobody continues this group.
    pub fn into_series(self) -> Vec<Labels> {
        self.rules.into_iter().flat_map(|r| r.series).chain(self.removed).collect()
    }
}

/// Evaluates the first of some independent rules and stores their results in one write. Returns their number.
async fn evaluate_batch(e: Evaluation<'_>, rules: &mut [RuleRunner], shared: &mut SharedSeries<'_>) -> usize {
    let (mut batch, mut parts, start_ns) = (Vec::new(), Vec::new(), e.clock.mono_ns());
    while parts.len() < rules.len() {
        let rest = &mut rules[parts.len()..];
        let light = rest.iter().take(LIGHT_RULES_MAX).take_while(|r| r.is_light()).count();
        let count = light.max(e.options.concurrency).clamp(1, rest.len());
        rest[..count].iter_mut().for_each(|rule| rule.ran_beside = count - 1);
        for samples in futures::future::join_all(rest[..count].iter_mut().map(|r| r.evaluate(e))).await {
            parts.push(batch.len()..batch.len() + samples.len());
            batch.extend(samples);
        }
        if batch.len() >= BATCH_SAMPLES || e.clock.mono_ns() - start_ns >= BATCH_NS {
            break;
        }
    }
    let result = if batch.is_empty() { Ok(()) } else { e.backend.write(&batch).await };
    for (rule, part) in rules.iter_mut().zip(&parts) {
        if let (Some(why), Some(outcome)) = (shared.add(&rule.rule, &batch[part.clone()]), &mut rule.outcome)
        {
            outcome.error = Some(why);
        }
        rule.record_write(&batch[part.clone()], &result, e.options.series_max);
    }
    parts.len()
}
