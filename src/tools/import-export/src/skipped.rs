//! Counts and lists the samples that a transfer does not pass on.
//!
//! The files of an import, or one window of a server, have a `Batch`. When its samples are stored, it is added to
//! `Skipped`, which the checkpoint keeps. So a window that is read twice counts once.

use std::collections::BTreeMap;

use koios_model::format::counted;
use koios_remote_api::import::{SKIP_REASONS, UnsentSamples};
use koios_remote_api::{DropKind, DropReason, SampleAccount};
use serde::{Deserialize, Serialize};

use crate::one_line;

/// Lines or series that are listed for each reason, and characters of each.
const LISTED_MAX: usize = 100;
const SHOWN_CHARS: usize = 600;

/// An account that keeps more than one example.
#[derive(Default)]
pub(crate) struct Batch {
    pub account: SampleAccount,
    listed: BTreeMap<&'static str, Vec<String>>,
}

impl Batch {
    /// Drops samples that are counted as received. `what` names their line or series, and the fault.
    pub fn skip(
        &mut self,
        reason: DropReason,
        samples: u64,
        times: Option<(i64, i64)>,
        what: impl FnOnce() -> String,
    ) {
        self.account.count_dropped(reason, samples, times, String::new);
        let listed = self.listed.entry(reason.name).or_default();
        if samples > 0 && listed.len() < LISTED_MAX {
            list(listed, what());
        }
    }

    /// Runs a step for one series, so that the example of each of its drops is listed.
    pub fn of_series<T>(&mut self, step: impl FnOnce(&SampleAccount) -> T) -> T {
        let account = SampleAccount::default();
        let (result, totals) = (step(&account), account.totals());
        self.account.count(totals.received, totals.stored, totals.repeated);
        totals.drops.into_values().for_each(|d| self.skip(d.reason, d.total, d.timestamps, || d.example));
        result
    }
}

fn list(listed: &mut Vec<String>, line: String) {
    let line = one_line(&line, SHOWN_CHARS);
    if listed.len() < LISTED_MAX && !line.is_empty() && !listed.contains(&line) {
        listed.push(line);
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct OfReason {
    samples: u64,
    times: Option<(i64, i64)>,
    listed: Vec<String>,
}

/// The selected samples that were not passed on.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Skipped {
    /// Those of replicas, and those that occur again with the same value. Nothing is lost with them.
    pub repeated: u64,
    by_reason: BTreeMap<String, OfReason>,
}

impl Skipped {
    pub(crate) fn add(&mut self, mut batch: Batch) {
        let totals = batch.account.totals();
        debug_assert!(totals.is_balanced(), "BUG: samples without an outcome: {totals:?}");
        self.repeated += totals.repeated;
        for (name, drops) in totals.drops.into_iter().filter(|(_, d)| d.reason.kind != DropKind::Intended) {
            let own = self.by_reason.entry(name.to_owned()).or_default();
            own.samples += drops.total;
            own.times =
                own.times.into_iter().chain(drops.timestamps).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
            let lines = batch.listed.remove(name).into_iter().flatten().chain([drops.example]);
            lines.for_each(|line| list(&mut own.listed, line));
        }
    }

    /// The number of samples that could not be taken. An unreadable line counts as one.
    pub fn samples(&self) -> u64 {
        self.by_reason.values().map(|own| own.samples).sum()
    }

    /// For each reason a line with the number and the fix, and below it the lines or series.
    pub fn paragraphs(&self) -> Vec<String> {
        let paragraph = |DropReason { name, text, advice, .. }| {
            let OfReason { samples, listed, .. } = self.by_reason.get(name)?;
            let more = if listed.len() == LISTED_MAX { "\n  ..." } else { "" };
            Some(format!(
                "skipped {} ({text}): {advice}\n  {}{more}",
                counted(samples, "sample"),
                listed.join("\n  ")
            ))
        };
        SKIP_REASONS.into_iter().filter_map(paragraph).collect()
    }

    pub(crate) fn for_node(&self) -> UnsentSamples {
        (
            self.repeated,
            self.by_reason.iter().map(|(name, own)| (name.clone(), own.samples, own.times)).collect(),
        )
    }
}
