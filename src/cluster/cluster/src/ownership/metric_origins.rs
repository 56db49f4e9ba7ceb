//! Which metrics this process has stored from scrapes, rules and pushes.
//!
//! A node that does not confirm writes lacks only pushed samples. It still answers selects of metrics that it scrapes or records
//! itself. Bounds: `NAMES_MAX` metrics, each with `JOBS_MAX` jobs; beyond them a select counts as one of pushed series.

use std::collections::HashMap;

use koios_model::{Labels, METRIC_NAME, MatchType, Matcher};
use parking_lot::RwLock;

const NAMES_MAX: usize = 200_000;
const JOBS_MAX: usize = 16;
const JOB: &str = "job";

#[derive(Debug, Default)]
struct Origin {
    is_scraped: bool,
    is_recorded: bool,
    /// The jobs of its pushed series. One more than `JOBS_MAX` stands for all.
    pushed_jobs: Vec<Box<str>>,
}

/// By metric name.
#[derive(Debug, Default)]
pub struct MetricOrigins(RwLock<HashMap<Box<str>, Origin>>);

impl MetricOrigins {
    fn record(&self, name: &str, is_known: impl Fn(&Origin) -> bool, change: impl FnOnce(&mut Origin)) {
        let all = self.0.read();
        if all.get(name).map_or(all.len() < NAMES_MAX, |origin| !is_known(origin)) {
            drop(all);
            change(self.0.write().entry(name.into()).or_default());
        }
    }

    /// Takes a series that is scraped or pushed for the first time.
    pub fn record_series(&self, labels: &Labels, is_pushed: bool) {
        if !is_pushed {
            return self.record(labels.metric_name(), |o| o.is_scraped, |o| o.is_scraped = true);
        }
        let job = labels.value(JOB);
        let is_known =
            |o: &Origin| o.pushed_jobs.len() > JOBS_MAX || o.pushed_jobs.iter().any(|j| **j == *job);
        self.record(labels.metric_name(), is_known, |o| o.pushed_jobs.push(job.into()));
    }

    /// Takes the name of a metric that a rule writes.
    pub fn record_rule(&self, name: &str) {
        self.record(name, |o| o.is_recorded, |o| o.is_recorded = true);
    }

    /// Whether a select may have pushed series.
    pub fn may_be_pushed(&self, matchers: &[Matcher]) -> bool {
        let has_job = |job: &str| matchers.iter().all(|m| m.name != JOB || m.matches(job));
        let is_own = |o: &Origin| {
            o.is_recorded
                || o.is_scraped
                    && o.pushed_jobs.len() <= JOBS_MAX
                    && !o.pushed_jobs.iter().any(|job| has_job(job))
        };
        let name = matchers.iter().find(|m| m.name == METRIC_NAME && m.kind == MatchType::Equal);
        !name.is_some_and(|name| self.0.read().get(name.value.as_str()).is_some_and(is_own))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_selects_of_scraped_or_recorded_series_are_known_to_have_no_pushed_ones() {
        let origins = MetricOrigins::default();
        for (name, job, is_pushed) in
            [("up", "own", false), ("up", "agent", true), ("load", "own", false), ("sum", "", true)]
        {
            origins.record_series(&Labels::from_pairs([(METRIC_NAME, name), (JOB, job)]), is_pushed);
        }
        origins.record_rule("sum");
        let asked = [
            ("up", None),
            ("up", Some("agent")),
            ("new", None),
            ("up", Some("own")),
            ("load", None),
            ("sum", None),
        ];
        let found = asked.map(|(name, job)| {
            let job = job.map(|job| Matcher::equal(JOB, job));
            origins.may_be_pushed(&Vec::from_iter(job.into_iter().chain([Matcher::equal(METRIC_NAME, name)])))
        });
        assert_eq!(found, [true, true, true, false, false, false]);
        assert!(origins.may_be_pushed(&[Matcher::equal(JOB, "own")]));
    }
}
