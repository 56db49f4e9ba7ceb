//! What fails in the compaction of this node: which steps wait for another attempt, and what `/cluster` says.
//!
//! A step that has failed is repeated in the next round, and then after growing pauses, because it may be expensive. All other
//! steps go on meanwhile. Bound: two steps for each block.

use std::collections::BTreeMap;

use koios_compact::bucket_plan::{BlockState, CompactionStep};
use koios_model::BlockId;
use koios_node_storage::StorageError;
use koios_store::BucketNotice;
use parking_lot::Mutex;

/// The longest pause, in rounds.
const PAUSE_MAX: u32 = 15;

#[derive(Debug, Default)]
struct Failure {
    why: String,
    /// Rounds in which it has failed.
    attempts: u32,
    is_counted: bool,
    steps: Vec<CompactionStep>,
    /// Further rounds in which the steps are left out.
    pause: u32,
}

/// The failures by the name of their group, or of other work.
#[derive(Debug, Default)]
pub(crate) struct CompactionFailures(Mutex<BTreeMap<String, Failure>>);

impl CompactionFailures {
    /// Releases the steps whose pause is over.
    pub(crate) fn begin_round(&self) {
        for failure in self.0.lock().values_mut() {
            if failure.pause == 0 {
                failure.steps.clear();
            }
            (failure.pause, failure.is_counted) = (failure.pause.saturating_sub(1), false);
        }
    }

    /// Has the plan of a group leave out the steps that wait.
    pub(crate) fn postpone(&self, name: &str, blocks: &mut BTreeMap<BlockId, BlockState>) {
        self.0.lock().get(name).into_iter().flat_map(|f| &f.steps).for_each(|step| step.postpone(blocks));
    }

    /// Records an error, and the steps that have failed.
    pub(crate) fn add(&self, name: &str, why: &StorageError, steps: Vec<CompactionStep>) {
        log(name, Some(why));
        let mut all = self.0.lock();
        let failure = all.entry(name.to_owned()).or_default();
        if !std::mem::replace(&mut failure.is_counted, true) {
            // A running pause is not extended, or steps that fail later would keep the earlier ones waiting.
            if failure.steps.is_empty() {
                failure.pause = (2u32.saturating_pow(failure.attempts) - 1).min(PAUSE_MAX);
            }
            (failure.why, failure.attempts) = (why.to_string(), failure.attempts + 1);
        }
        failure.steps.extend(steps);
    }

    /// Ends the failures of the work that has nothing left to do, unless that is because steps wait.
    pub(crate) fn end(&self, is_done: impl Fn(&str) -> bool) {
        let mut all = self.0.lock();
        all.extract_if(.., |name, f| f.steps.is_empty() && is_done(name))
            .for_each(|(name, _)| log(&name, None));
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.0.lock().contains_key(name)
    }

    /// Takes the outcome of work without steps.
    pub(crate) fn set(&self, name: &str, error: Option<&StorageError>) {
        match error {
            Some(why) => self.add(name, why, Vec::new()),
            None => self.end(|other| other == name),
        }
    }

    /// The problem for `/cluster`, if something has failed twice.
    pub(crate) fn notice(&self, node: &str) -> Option<BucketNotice> {
        let all = self.0.lock();
        let mut lasting = all.iter().filter(|(_, failure)| failure.attempts > 1);
        let (name, Failure { why, .. }) = lasting.next()?;
        let more = match lasting.count() {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        Some(BucketNotice {
            cause: format!("compaction keeps failing on {node} for {name}{more}: {why}"),
            advice: "remove that cause. The node goes on trying".to_owned(),
        })
    }
}

fn log(name: &str, error: Option<&StorageError>) {
    koios_telemetry::log_state!(error, "compaction failed, will retry", group = name);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_repeated_after_growing_pauses_and_reported_until_it_succeeds() {
        let (failures, mut tried, mut reported) = (CompactionFailures::default(), Vec::new(), Vec::new());
        for round in 0..70 {
            failures.begin_round();
            if round < 50 && failures.0.lock().get("g").is_none_or(|failure| failure.steps.is_empty()) {
                for block in [1, 2].map(|n| BlockId::from_parts(n, 0)) {
                    failures.add("g", &"denied".into(), vec![CompactionStep::Delete { block }]);
                }
                tried.push(round);
            }
            failures.end(|_| true);
            reported.extend(failures.notice("n").map(|_| round));
        }
        assert_eq!(tried, [0, 1, 3, 7, 15, 31, 47]);
        assert_eq!(reported, Vec::from_iter(1..63));
    }
}
