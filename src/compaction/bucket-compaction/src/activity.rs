//! What the compaction of this node does now and has done, for `/cluster`.
//!
//! Bound: `NEWS_MAX` events that nobody has taken.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use koios_compact::bucket_plan::{BlockState, CompactionStep};
use koios_compact::coordination::lease::LeaseHeartbeat;
use koios_model::duration::format_duration;
use koios_model::format::counted;
use koios_status::overview::compaction::{Backlog, CompactionGroup, GroupState};
use koios_status::overview::events::{COMPACTION, Event, EventLevel};
use parking_lot::Mutex;

use crate::work_report::WorkReport;

const NEWS_MAX: usize = 1000;

/// A step in a few words, without the ids of its blocks.
pub(crate) fn step_summary(step: &CompactionStep) -> String {
    match step {
        CompactionStep::Merge { blocks, .. } if blocks.len() == 1 => "rewrite a block".to_owned(),
        CompactionStep::Merge { blocks, .. } => format!("merge {} blocks", blocks.len()),
        CompactionStep::Downsample { to, .. } => format!("downsample a block to {}", format_duration(*to)),
        CompactionStep::ExcludeFromMerge { .. } => "exclude a block from merges".to_owned(),
        CompactionStep::Guard { .. } => "guard a block for the retention by series".to_owned(),
        CompactionStep::Mark { .. } => "mark a block for deletion".to_owned(),
        CompactionStep::Delete { .. } => "delete a block".to_owned(),
    }
}

/// The size of a group, without the blocks that are marked for deletion.
pub(crate) fn backlog<'a>(blocks: impl Iterator<Item = &'a BlockState>) -> Backlog {
    Backlog::of(blocks.filter(|state| state.deletion_ms.is_none()).map(|state| &*state.meta))
}

/// Name of a group of a shared bucket, from the text of its labels.
pub(crate) fn shared_group(labels: &str) -> String {
    labels
        .strip_prefix("{}")
        .map_or(labels.to_owned(), |rest| format!("blocks without external labels{rest}"))
}

/// Name of the group that is the own bucket of a node.
pub fn own_group(node: &str) -> String {
    format!("blocks of {node}")
}

#[derive(Clone, Debug)]
struct BegunStep {
    summary: String,
    /// Approximate number of series to process.
    series: u64,
    /// Monotonic nanoseconds.
    begun_ns: u64,
    backlog: Backlog,
}

/// How far a worker has come with its step.
#[derive(Debug, Default)]
pub(crate) struct StepProgress {
    step: Mutex<Option<BegunStep>>,
    /// Series that the step has processed.
    pub series: AtomicU64,
}

impl StepProgress {
    pub(crate) fn begin(&self, step: &CompactionStep, series: u64, backlog: Backlog, now_ns: u64) {
        self.series.store(0, Ordering::Relaxed);
        *self.step.lock() =
            Some(BegunStep { summary: step_summary(step), series, begun_ns: now_ns, backlog });
    }
}

/// A run of this node on one group.
#[derive(Clone, Debug)]
pub(crate) struct Run {
    pub node: String,
    pub group: String,
    /// `None` for an own bucket.
    pub term: Option<u64>,
}

/// See the module documentation.
#[derive(Debug, Default)]
pub struct CompactionActivity {
    /// A run ends when its worker is dropped.
    runs: Mutex<Vec<(Run, Weak<StepProgress>)>>,
    news: Mutex<VecDeque<Event>>,
}

impl CompactionActivity {
    /// Shows a run for as long as its worker exists.
    pub(crate) fn show(&self, run: &Run, progress: &Arc<StepProgress>) {
        let mut runs = self.runs.lock();
        runs.retain(|(_, progress)| progress.strong_count() > 0);
        runs.push((run.clone(), Arc::downgrade(progress)));
    }

    /// The groups on which a step runs.
    pub fn running(&self, now_ns: u64) -> Vec<CompactionGroup> {
        let group = |(run, progress): &(Run, Weak<StepProgress>)| {
            let progress = progress.upgrade()?;
            let step = progress.step.lock().clone()?;
            let series = (progress.series.load(Ordering::Relaxed), step.series);
            let elapsed_ms = now_ns.saturating_sub(step.begun_ns) / 1_000_000;
            Some(CompactionGroup {
                name: run.group.clone(),
                state: GroupState::Running,
                leader: Some(run.node.clone()),
                term: run.term,
                step: Some(step.summary),
                percent: (series.0 * 100).checked_div(series.1).map(|percent| percent.min(100)),
                remaining_ms: LeaseHeartbeat { series, elapsed_ms, ..LeaseHeartbeat::default() }
                    .remaining_ms(),
                waits: None,
                backlog: step.backlog,
            })
        };
        self.runs.lock().iter().filter_map(group).collect()
    }

    /// The events since the last call.
    pub fn take_news(&self) -> VecDeque<Event> {
        std::mem::take(&mut self.news.lock())
    }

    fn tell(&self, run: &Run, at: i64, level: EventLevel, what: String, why: String) {
        let (observer, node, group) = (run.node.clone(), run.node.clone(), Some(run.group.clone()));
        let mut news = self.news.lock();
        news.push_back(Event {
            at,
            observer,
            kind: COMPACTION.to_owned(),
            level,
            node,
            what,
            why,
            group,
            term: run.term,
        });
        if news.len() > NEWS_MAX {
            news.pop_front();
        }
    }

    /// Records that the lease of a group has come from another node, which has released it or not.
    pub(crate) fn tell_new_leader(&self, run: &Run, at: i64, before: &str, is_released: bool) {
        let what = format!("{} took over the compaction of {} from {before}", run.node, run.group);
        let why = if is_released {
            format!("{before} had released the lease")
        } else {
            format!("the lease of {before} expired")
        };
        self.tell(run, at, EventLevel::Notice, what, why);
    }

    /// Records an error of a run.
    pub(crate) fn tell_failure(&self, run: &Run, at: i64, why: String) {
        self.tell(run, at, EventLevel::Problem, format!("{} could not compact {}", run.node, run.group), why);
    }

    /// Records what a run has done, if anything.
    pub(crate) fn tell_result(&self, run: &Run, at: i64, did: &WorkReport) {
        let blocks = |count: usize| counted(count, "block");
        let done = [
            ("merged", did.merged),
            ("downsampled", did.coarse[0] + did.coarse[1]),
            ("deleted", did.deleted),
        ];
        let done = Vec::from_iter(
            done.iter().filter(|(_, n)| *n > 0).map(|(verb, n)| format!("{verb} {}", blocks(*n))),
        );
        if let Some((block, why)) = did.passed_over.first_key_value() {
            self.tell_failure(
                run,
                at,
                format!("skipped {}, such as {block}: {why}", blocks(did.passed_over.len())),
            );
        }
        if !done.is_empty() {
            self.tell(
                run,
                at,
                EventLevel::Routine,
                format!("{} compacted {}", run.node, run.group),
                done.join(", "),
            );
        }
    }
}
