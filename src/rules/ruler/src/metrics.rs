//! Prometheus' `prometheus_rule_*` metrics. A group appears on the node that evaluates it.

use koios_rules::status::GroupStatus;
use koios_telemetry::{Histogram, MetricWriter, Registry, Summary};

use crate::running::RunningGroups;

/// Name after `prometheus_rule_`, help text and value. A name that ends in `_total` is that of a counter.
type GroupMetric = (&'static str, &'static str, fn(&GroupStatus) -> f64);

const OF_GROUPS: [GroupMetric; 11] = [
    ("evaluations_total", "Total number of evaluations of rules.", |s| s.evaluations as f64),
    ("evaluation_failures_total", "Total number of evaluations of rules that failed.", |s| s.failures as f64),
    ("group_iterations_total", "Total number of evaluation times, skipped ones included.", |s| {
        s.iterations as f64
    }),
    ("group_iterations_missed_total", "Total number of evaluation times that were skipped.", |s| {
        s.iterations_missed as f64
    }),
    ("group_interval_seconds", "Time between two evaluations.", |s| s.loaded.interval_ms as f64 / 1e3),
    ("group_rules", "Number of rules in the group.", |s| s.rules.len() as f64),
    ("group_last_evaluation_timestamp_seconds", "Start of the last evaluation.", |s| {
        s.started_ms.unwrap_or(0) as f64 / 1e3
    }),
    ("group_last_duration_seconds", "Duration of the last evaluation.", |s| s.seconds),
    ("group_last_rule_duration_sum_seconds", "Sum of the last durations of the rules.", |s| {
        s.outcomes().fold(0.0, |sum, o| sum + o.seconds)
    }),
    ("group_last_evaluation_samples", "Number of samples from the last evaluation.", |s| {
        s.outcomes().map(|o| o.samples).sum::<usize>() as f64
    }),
    ("group_last_restore_duration_seconds", "Time taken to restore the state of alerts.", |s| {
        s.rules.iter().fold(0.0, |sum, r| sum + r.restore_seconds)
    }),
];

/// Durations of the evaluations of all groups.
pub struct RuleMetrics {
    rules: (Summary, Histogram),
    groups: (Summary, Histogram),
}

impl RuleMetrics {
    /// Adds all metrics to the registry.
    pub fn register(registry: &Registry, running: RunningGroups) -> Self {
        let durations = |name: &str, help: &'static str, quantiles: &'static [f64]| {
            let histogram = registry.histogram_vec(
                &format!("{name}_histogram_seconds"),
                help,
                &[],
                &[0.01, 0.1, 1.0, 10.0],
            );
            let (summary, name) = (Summary::default(), format!("{name}_seconds"));
            let values = summary.clone();
            registry.collector(move |e| e.summary(&name, help, &[], quantiles, &values));
            (summary, histogram.with(&[]))
        };
        registry.collector(move |e| export_groups(e, &running));
        Self {
            rules: durations(
                "prometheus_rule_evaluation_duration",
                "Time to evaluate a rule.",
                &[0.5, 0.9, 0.99],
            ),
            groups: durations(
                "prometheus_rule_group_duration",
                "Time to evaluate a group and store its results.",
                &[0.01, 0.05, 0.5, 0.9, 0.99],
            ),
        }
    }

    /// Records an evaluation of a group.
    pub fn observe(&self, status: &GroupStatus) {
        let of_rules = status.outcomes().map(|o| (&self.rules, o.seconds));
        for ((summary, histogram), seconds) in of_rules.chain([(&self.groups, status.seconds)]) {
            summary.observe(seconds);
            histogram.observe(seconds);
        }
    }
}

fn export_groups(e: &mut MetricWriter, running: &RunningGroups) {
    let read = |s: &GroupStatus| {
        (format!("{};{}", s.loaded.group.file, s.loaded.group.name), OF_GROUPS.map(|(_, _, value)| value(s)))
    };
    let groups: Vec<_> = running
        .load()
        .values()
        .filter(|g| g.stopped_ns.is_none())
        .map(|g| read(&g.status.borrow()))
        .collect();
    for (at, (name, help, _)) in OF_GROUPS.iter().enumerate() {
        let name = format!("prometheus_rule_{name}");
        let write = if name.ends_with("_total") { MetricWriter::counter } else { MetricWriter::gauge };
        groups.iter().for_each(|(group, values)| write(e, &name, help, &[("rule_group", group)], values[at]));
    }
}
