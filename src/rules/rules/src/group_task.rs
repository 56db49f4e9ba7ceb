//! Runs one rule group by its schedule, for as long as this node owns it.

mod alert_repeater;

use std::sync::Arc;
use std::time::Duration;

use koios_model::Clock;
use tokio::sync::watch;

use crate::alert_state::Notification;
use crate::assignment::{GroupAssignment, GroupProgress};
use crate::backend::{RuleBackend, RuleOptions};
use crate::group_runner::GroupRunner;
use crate::retrying_backend::RetryingBackend;
use crate::rule::{Rule, RuleGroup};
use crate::schedule::{EvaluationQueue, Schedule};
use crate::stale_series;
use crate::status::GroupStatus;
use alert_repeater::AlertRepeater;

/// Longest sleep, so that a change of the wall clock is noticed. Milliseconds.
const SLEEP_MAX_MS: i64 = 5_000;
/// How often a group looks whether the clock can be used again.
const CLOCK_PAUSE: Duration = Duration::from_millis(500);
/// Time for another node to continue a group before its series end, besides two intervals. Milliseconds.
const HANDOVER_MS: i64 = 3_000;

/// The node that runs rule groups.
pub trait RuleHost: Send + Sync + 'static {
    /// Queries and writes in the name of a group.
    fn backend(&self, group: &RuleGroup) -> Box<dyn RuleBackend>;
    /// Queues alerts for the Alertmanagers.
    fn notify(&self, group: &RuleGroup, rule: &Rule, alerts: Vec<Notification>);
    /// Called after each evaluation, for metrics.
    fn observe(&self, status: &GroupStatus);
    /// Whether the time of this node can be relied on. No rule is evaluated otherwise.
    fn is_clock_usable(&self) -> bool {
        true
    }
}

/// What all groups of a node share.
#[derive(Clone)]
pub struct GroupContext {
    /// Storage and notifications.
    pub host: Arc<dyn RuleHost>,
    /// Settings.
    pub options: Arc<RuleOptions>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

/// The schedule and the state of one rule group on its owner.
pub struct GroupTask {
    context: GroupContext,
    backend: Box<dyn RuleBackend>,
    runner: GroupRunner,
    /// Evaluates the recording rules for missed times.
    late_runner: Option<GroupRunner>,
    schedule_hash: u64,
    queue: EvaluationQueue,
    /// False while data is missing for longer than a rule waits. A lasting gap then delays nothing.
    waits: bool,
    repeater: AlertRepeater,
    status: watch::Sender<GroupStatus>,
}

impl GroupTask {
    /// Prepares the group, and returns where its state is published.
    pub fn new(context: GroupContext, assigned: &GroupAssignment) -> (Self, watch::Receiver<GroupStatus>) {
        let loaded = &assigned.loaded;
        let schedule = Schedule::of_hash(assigned.schedule_hash(), loaded.interval_ms);
        let (status, published) = watch::channel(GroupStatus::new(loaded.clone()));
        let task = Self {
            backend: context.host.backend(&loaded.group),
            runner: GroupRunner::new(loaded.clone(), context.options.clone(), context.clock.clone()),
            late_runner: None,
            schedule_hash: assigned.schedule_hash(),
            queue: EvaluationQueue::new(schedule, assigned.progress.map(|p| p.t_ms), context.clock.now_ms()),
            waits: true,
            repeater: AlertRepeater::new(context.clone(), published.clone()),
            status,
            context,
        };
        (task, published)
    }

    /// Evaluates until the sender of `assignments` is dropped. Then it ends the series that nobody continues.
    pub async fn run(mut self, mut assignments: watch::Receiver<GroupAssignment>) {
        while assignments.has_changed().is_ok() {
            let now_ms = self.context.clock.now_ms();
            self.apply(&assignments.borrow_and_update(), now_ms);
            if !self.context.host.is_clock_usable() {
                let _ = tokio::time::timeout(CLOCK_PAUSE, assignments.changed()).await;
            } else if let Some((t_ms, skipped)) = self.queue.take_due(now_ms) {
                self.evaluate(t_ms, skipped, &assignments).await;
            } else if let Some(t_ms) = self.queue.take_missed(now_ms) {
                self.evaluate_missed(t_ms, &assignments).await;
            } else {
                self.late_runner = None;
                let start_ms = self.queue.schedule.start_time(self.queue.next_ms);
                let wait = Duration::from_millis((start_ms - now_ms).min(SLEEP_MAX_MS) as u64);
                let _ = tokio::time::timeout(wait, assignments.changed()).await;
            }
            // A group without queries never waits, and must not keep its thread.
            tokio::task::yield_now().await;
        }
        self.end_series().await;
    }

    fn apply(&mut self, assigned: &GroupAssignment, now_ms: i64) {
        let loaded = &assigned.loaded;
        if loaded.digest != self.runner.loaded().digest
            || loaded.group.partial != self.runner.loaded().group.partial
        {
            self.runner.update(loaded.clone());
            self.late_runner = None;
            self.status.send_modify(|s| (s.loaded, s.rules) = (loaded.clone(), self.runner.status()));
        }
        let schedule = Schedule::of_hash(self.schedule_hash, loaded.interval_ms);
        // Another node is ahead if this one was paused.
        let ahead =
            assigned.progress.map(|p| p.t_ms).filter(|t| (self.queue.next_ms + 1..=now_ms).contains(t));
        if schedule != self.queue.schedule || ahead.is_some() {
            self.queue = EvaluationQueue::new(schedule, ahead, now_ms);
        }
    }

    async fn evaluate(&mut self, t_ms: i64, skipped: u64, assignments: &watch::Receiver<GroupAssignment>) {
        let GroupContext { host, clock, .. } = &self.context;
        let (started_ms, start_ns, group) =
            (clock.now_ms(), clock.mono_ns(), self.runner.loaded().group.clone());
        let failed_before = self.runner.errors().count();
        let backend =
            RetryingBackend::new(&*self.backend, &**clock, &group, self.waits.then_some(self.queue.next_ms));
        let is_whole = tokio::select! {
            is_whole = self.runner.evaluate(&backend, t_ms) => is_whole,
            never = self.repeater.run(self.queue.next_ms, assignments) => never,
        };
        self.waits = !backend.gave_up();
        if self.queue.finish(t_ms, is_whole, clock.now_ms()) {
            self.runner.notify(t_ms, |rule, alerts| host.notify(&group, rule, alerts));
        }
        let failed = self.runner.errors().count();
        for rule in group.rules.iter().filter(|_| failed + failed_before > 0) {
            let error = self.runner.errors().find(|(other, _)| other.name == rule.name).map(|(_, why)| why);
            koios_telemetry::log_state!(
                error,
                "rule evaluation failed",
                file = group.file,
                group = group.name,
                rule = rule.name
            );
        }
        self.status.send_modify(|s| {
            s.rules = self.runner.status();
            (s.started_ms, s.seconds) = (Some(started_ms), (clock.mono_ns() - start_ns) as f64 / 1e9);
            s.progress =
                is_whole.then_some(GroupProgress { t_ms, schedule_hash: self.schedule_hash }).or(s.progress);
            s.iterations += 1 + skipped;
            s.iterations_missed += skipped;
            s.evaluations += group.rules.len() as u64;
            s.failures += failed as u64;
            host.observe(s);
        });
    }

    async fn evaluate_missed(&mut self, t_ms: i64, assignments: &watch::Receiver<GroupAssignment>) {
        let GroupContext { options, clock, .. } = &self.context;
        let new = || {
            GroupRunner::new(Arc::new(self.runner.loaded().without_alerts()), options.clone(), clock.clone())
        };
        let backend = RetryingBackend::new(&*self.backend, &**clock, &self.runner.loaded().group, None);
        tokio::select! {
            _ = self.late_runner.get_or_insert_with(new).evaluate(&backend, t_ms) => {}
            never = self.repeater.run(self.queue.next_ms, assignments) => never,
        }
    }

    async fn end_series(self) {
        let (loaded, clock) = (self.runner.loaded().clone(), self.context.clock);
        let (series, ended_ms) = (self.runner.into_series(), clock.now_ms() - loaded.offset_ms);
        tokio::time::sleep(Duration::from_millis((2 * loaded.interval_ms + HANDOVER_MS) as u64)).await;
        if let Err(why) = stale_series::mark_ended(&*self.backend, &series, ended_ms, clock.now_ms()).await {
            tracing::warn!(group = loaded.group.name, err = %why, "cannot mark the series of a removed rule group as stale");
        }
    }
}
