//! Runs rule unit-test files like `promtool test rules`.
//!
//! For each test, all groups are evaluated every `evaluation_interval` from the start to the latest evaluation time.
//! Alerts are compared after the last evaluation that is not later than their `eval_time`, expressions at the end.

mod compare;
pub mod series_store;
mod test_file;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use futures::executor::block_on;
use koios_model::duration::format_duration;
use koios_model::{Labels, ManualClock, read_text};
use koios_promql::promqltest::read_series;

use crate::backend::{RuleBackend, RuleOptions, RuleQuery};
use crate::group_runner::GroupRunner;
use crate::rule::RuleGroup;
use crate::rule_file::{ignored_documents, read_rules};
use crate::rule_set::{GroupDefaults, LoadedGroup, RuleText};
use crate::yaml::from_yaml;
use series_store::SeriesStore;
use test_file::{RawFile, RawTest};

/// Maximum number of evaluations of one test's groups.
const EVALUATIONS_MAX: i64 = 1_000_000;
/// Default of `evaluation_interval`, milliseconds.
const MINUTE_MS: i64 = 60_000;

/// Results of a test file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnitReport {
    /// Number of expectations that were met.
    pub passed: usize,
    /// Messages for unmet expectations, and for errors that kept a test from running.
    pub failed: Vec<String>,
    /// Likely mistakes for which promtool fails no test either.
    pub warnings: Vec<String>,
}

/// Runs the tests of a file whose names are selected. Paths of rule files are relative to the file.
pub fn run_selected(path: &Path, is_selected: &dyn Fn(&str) -> bool) -> UnitReport {
    let mut report = UnitReport::default();
    if let Err(why) = run(path, is_selected, &mut report) {
        report.failed.push(why);
    }
    report
}

/// The groups of the rule files in the order of their evaluation.
fn read_groups(path: &Path, raw: &RawFile, warnings: &mut Vec<String>) -> Result<Vec<RuleGroup>, String> {
    let (mut files, mut groups) = (BTreeSet::new(), Vec::new());
    for pattern in &raw.rule_files {
        let mut found = koios_config::expand_globs(&[path.with_file_name("").join(pattern)]);
        found.retain(|file| file.try_exists().unwrap_or(true) && !file.is_dir());
        warnings.extend(found.is_empty().then(|| format!("rule_files: no file matches {pattern:?}")));
        files.extend(found);
    }
    for file in files {
        let RuleText { file, text, .. } = RuleText::read(&file).map_err(|e| e.to_string())?;
        warnings.extend(ignored_documents(&text).map(|why| format!("{file}: {why}")));
        groups.extend(read_rules(&file, &text).map_err(|e| e.to_string())?);
    }
    for (at, name) in raw.group_eval_order.iter().enumerate() {
        if raw.group_eval_order[..at].contains(name) {
            return Err(format!("group_eval_order names {name:?} twice. Remove one"));
        } else if !groups.iter().any(|group| group.name == *name) {
            warnings.push(format!("group_eval_order names {name:?}, and no rule file has such a group"));
        }
    }
    // As in promtool, a group that is not named comes before the second one that is.
    groups.sort_by_cached_key(|group| {
        let position = raw.group_eval_order.iter().position(|name| *name == group.name);
        (position.unwrap_or(0), position.is_none(), group.file.clone(), group.name.clone())
    });
    Ok(groups)
}

fn run(path: &Path, is_selected: &dyn Fn(&str) -> bool, report: &mut UnitReport) -> Result<(), String> {
    let text = read_text(path)?;
    let raw = from_yaml::<RawFile>(&text)?;
    let groups = read_groups(path, &raw, &mut report.warnings)?;
    let interval_ms = raw.evaluation_interval.map(|i| i.0).filter(|ms| *ms > 0).unwrap_or(MINUTE_MS);
    let load = |group| {
        let group = Arc::new(RuleGroup { interval_ms: None, ..group });
        Arc::new(LoadedGroup::new(group, GroupDefaults { interval_ms, offset_ms: 0 }))
    };
    let groups: Vec<_> = groups.into_iter().map(load).collect();
    for (n, test) in raw.tests.iter().enumerate().filter(|(_, test)| is_selected(&test.name)) {
        let name =
            if test.name.is_empty() { format!("test {}", n + 1) } else { format!("test {:?}", test.name) };
        for outcome in
            run_test(test, &groups, interval_ms, raw.fuzzy_compare).unwrap_or_else(|e| vec![Err(e)])
        {
            match outcome {
                Ok(()) => report.passed += 1,
                Err(why) => report.failed.push(format!("{name}: {why}")),
            }
        }
    }
    Ok(())
}

/// The outcome of each expectation.
fn run_test(
    test: &RawTest,
    groups: &[Arc<LoadedGroup>],
    interval: i64,
    fuzzy: bool,
) -> Result<Vec<Result<(), String>>, String> {
    let start = match &test.start_timestamp {
        None => 0,
        Some(t) => koios_model::timestamp::parse_time(t)
            .ok_or_else(|| format!("start_timestamp {t:?} is neither seconds nor RFC 3339"))?,
    };
    if let Some(nameless) = test.alert_rule_test.iter().find(|a| a.alertname.is_empty()) {
        return Err(format!(
            "the alert_rule_test at {} has no alertname",
            format_duration(nameless.eval_time.0)
        ));
    }
    let times = test.alert_rule_test.iter().map(|a| a.eval_time.0);
    let last = times.chain(test.promql_expr_test.iter().map(|e| e.eval_time.0)).max().unwrap_or(0);
    let given = test.input_series.iter().filter(|s| !s.series.is_empty() || !s.values.is_empty());
    let pairs = Vec::from_iter(given.map(|s| (s.series.clone(), s.values.clone())));
    let step_ms = test.interval.map(|i| i.0).filter(|ms| *ms > 0).unwrap_or(interval);
    // Test files write a huge count for "for ever". No query sees a sample after the last evaluation time.
    let mut store =
        SeriesStore::new(read_series(&pairs, start, step_ms, (last / step_ms) as usize + 1)?, interval);
    if last / interval > EVALUATIONS_MAX {
        return Err(format!(
            "needs more than {EVALUATIONS_MAX} evaluations; use a longer evaluation_interval"
        ));
    }
    let options = Arc::new(RuleOptions {
        external_labels: Labels::from_pairs(&test.external_labels).into(),
        external_url: test.external_url.clone(),
        ..RuleOptions::default()
    });
    let runner =
        |group: &Arc<LoadedGroup>| GroupRunner::new(group.clone(), options.clone(), ManualClock::at(0));
    let (mut runners, mut outcomes) = (Vec::from_iter(groups.iter().map(runner)), Vec::new());
    for t in (0..=last).step_by(interval as usize) {
        store.until_ms = start + t;
        for runner in &mut runners {
            block_on(runner.evaluate(&store, start + t));
            if let Some((rule, why)) = runner.errors().next() {
                let (group, at) = (&runner.loaded().group.name, format_duration(t));
                return Err(format!("group {group:?}: rule {:?} at {at}: {why}", rule.name));
            }
        }
        for a in test.alert_rule_test.iter().filter(|a| (t..t + interval).contains(&a.eval_time.0)) {
            let locate =
                |why| format!("alertname {:?} at {}:\n{why}", a.alertname, format_duration(a.eval_time.0));
            outcomes.push(compare::alerts(a, &runners).map_err(locate));
        }
    }
    store.until_ms = start + last;
    for e in &test.promql_expr_test {
        let got = block_on(store.query(RuleQuery::whole(&e.expr, start + e.eval_time.0)));
        let got = got.map_err(|why| format!("  {why}"));
        let locate = |why| format!("expr {:?} at {}:\n{why}", e.expr, format_duration(e.eval_time.0));
        outcomes
            .push(got.and_then(|got| compare::samples(&e.exp_samples, got.samples, fuzzy)).map_err(locate));
    }
    Ok(outcomes)
}
