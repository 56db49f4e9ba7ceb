//! The alerts of a group that takes longer than its interval.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use koios_model::ManualClock;
use koios_promql::VectorSample;
use koios_rules::alert_state::Notification;
use koios_rules::assignment::{GroupAssignment, GroupProgress};
use koios_rules::group_runner::GroupRunner;
use koios_rules::group_task::{GroupContext, GroupTask, RuleHost};
use koios_rules::rule_set::GroupDefaults;
use koios_rules::status::GroupStatus;
use koios_rules::unit_test::series_store::SeriesStore;
use koios_rules::{
    LoadedGroup, Rule, RuleAnswer, RuleBackend, RuleFailure, RuleGroup, RuleQuery, read_rules,
};
use tokio::sync::{mpsc, watch};

const MINUTE: i64 = 60_000;
const START: i64 = 1000 * MINUTE;

fn group(name: &str) -> Arc<LoadedGroup> {
    let rules = format!("[{{alert: {name}, expr: vector(1)}}, {{alert: Pending, expr: vector(1), for: 1h}}]");
    let group = read_rules("f", &format!("groups: [{{name: g, rules: {rules}}}]")).unwrap().remove(0);
    Arc::new(LoadedGroup::new(group.into(), GroupDefaults { interval_ms: MINUTE, offset_ms: 0 }))
}

/// Reports notifications and hanging queries. All queries after `START` hang.
#[derive(Clone)]
struct Host(Arc<SeriesStore>, mpsc::Sender<String>);

#[async_trait]
impl RuleBackend for Host {
    async fn query(&self, query: RuleQuery<'_>) -> Result<RuleAnswer, RuleFailure> {
        if query.t_ms > START {
            self.1.try_send("hangs".to_owned()).unwrap();
            return std::future::pending().await;
        }
        self.0.query(query).await
    }

    async fn write(&self, samples: &[VectorSample]) -> Result<(), RuleFailure> {
        let is_refused =
            samples.iter().any(|sample| sample.labels.iter().any(|(_, value)| value == "Refused"));
        if is_refused { Err(RuleFailure::Invalid("too many series".to_owned())) } else { Ok(()) }
    }

    async fn compute(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), RuleFailure> {
        self.0.compute(job).await
    }
}

impl RuleHost for Host {
    fn backend(&self, _: &RuleGroup) -> Box<dyn RuleBackend> {
        Box::new(self.clone())
    }

    fn notify(&self, _: &RuleGroup, rule: &Rule, alerts: Vec<Notification>) {
        self.1.try_send(format!("{} until {}", rule.name, (alerts[0].ends_at_ms - START) / MINUTE)).unwrap();
    }

    fn observe(&self, _: &GroupStatus) {}
}

#[tokio::test]
async fn firing_alerts_are_repeated_unless_the_group_has_gone_on_elsewhere_or_is_removed() {
    let (clock, (sender, mut events)) = (ManualClock::at(START + MINUTE), mpsc::channel(64));
    let host = Arc::new(Host(Arc::new(SeriesStore::new(Vec::new(), MINUTE)), sender));
    let context = GroupContext { host, options: Arc::default(), clock: clock.clone() };
    let progress = |minute| Some(GroupProgress { t_ms: START + minute * MINUTE, schedule_hash: 0 });
    let [_slow, paused, removed] = ["Slow", "Paused", "Removed"].map(|name| {
        let (owner, is_outdated, by_short_key) = Default::default();
        let assigned = GroupAssignment {
            loaded: group(name),
            progress: progress(0),
            owner,
            is_outdated,
            by_short_key,
            is_only_here: false,
        };
        let (sender, assignments) = watch::channel(assigned.clone());
        tokio::spawn(GroupTask::new(context.clone(), &assigned).0.run(assignments));
        sender
    });
    let mut next =
        async || tokio::time::timeout(Duration::from_secs(60), events.recv()).await.unwrap().unwrap();
    // Each group runs its two rules together.
    for _ in 0..6 {
        assert_eq!(next().await, "hangs");
    }
    paused.send_modify(|assigned| assigned.progress = progress(1));
    drop(removed);
    for minute in [6, 7] {
        clock.advance_ms(MINUTE as u64);
        assert_eq!(next().await, format!("Slow until {minute}"));
    }
}

#[tokio::test]
async fn an_alert_is_repeated_although_its_series_was_refused() {
    let (clock, (sender, mut events)) = (ManualClock::at(START), mpsc::channel(64));
    let host = Arc::new(Host(Arc::new(SeriesStore::new(Vec::new(), MINUTE)), sender));
    let context = GroupContext { host, options: Arc::default(), clock: clock.clone() };
    let (owner, is_outdated, by_short_key) = Default::default();
    let progress = Some(GroupProgress { t_ms: START, schedule_hash: 0 });
    let assigned = GroupAssignment {
        loaded: group("Refused"),
        progress,
        owner,
        is_outdated,
        by_short_key,
        is_only_here: false,
    };
    let (sender, assignments) = watch::channel(assigned.clone());
    tokio::spawn(GroupTask::new(context, &assigned).0.run(assignments));
    for event in ["Refused until 4", "hangs", "Refused until 6"] {
        assert_eq!(
            tokio::time::timeout(Duration::from_secs(60), events.recv()).await.unwrap().unwrap(),
            event
        );
        clock.advance_ms(MINUTE as u64);
        sender.send_modify(|_| {});
    }
}

#[tokio::test]
async fn a_late_alert_does_not_arrive_as_resolved() {
    for (takes, ends) in [(MINUTE - 1, 4 * MINUTE), (10 * MINUTE, 13 * MINUTE)] {
        let (clock, mut sent) = (ManualClock::at(START + takes), Vec::new());
        let mut runner = GroupRunner::new(group("A"), Arc::default(), clock);
        assert!(runner.evaluate(&SeriesStore::new(Vec::new(), MINUTE), START).await);
        runner.notify(START, |_, alerts| sent.push(alerts[0].ends_at_ms - START));
        assert_eq!(sent, [ends]);
    }
}
