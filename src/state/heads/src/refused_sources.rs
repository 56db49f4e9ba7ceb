//! Says whose new series a node refuses, and which relabel rule would stop them. Pure.

use koios_cluster::Problem;
use koios_model::METRIC_NAME;
use koios_model::format::go_quote;
use koios_telemetry::MetricWriter;
use koios_tenant::STORED_LABEL;
use koios_tsdb::{RefusedSource, RejectReason, SeriesLimit};

/// Each reason with its value of the label `reason`.
const REASONS: [(RejectReason, &str); 3] = [
    (RejectReason::NoMemory, "memory"),
    (RejectReason::MetricLimit, "metric_limit"),
    (RejectReason::SeriesLimit, "series_limit"),
];
/// The labels that name a source, their words, and the labels of the metric for them.
const NAMES: [(&str, &str, &str); 4] = [
    (METRIC_NAME, "the metric", "metric"),
    ("instance", "the target", "target"),
    ("job", "the job", "source_job"),
    (STORED_LABEL, "the tenant", "tenant"),
];

/// What the source is, and which label has the many values.
fn describe(source: &RefusedSource) -> String {
    let names = NAMES
        .iter()
        .filter_map(|(label, words, _)| Some(format!("{words} {:.200}", source.labels.get(label)?)));
    let names = names.reduce(|a, b| format!("{a} of {b}")).unwrap_or_else(|| "a sender".to_owned());
    let budget = source.budget.as_ref().map(|selector| format!("the budget of {selector:.200} is used up"));
    let why = match source.why {
        _ if let Some(budget) = &budget => budget,
        RejectReason::NoMemory => "there is no memory for more",
        RejectReason::MetricLimit => "the metric has its maximum number",
        _ => "the node has its maximum number",
    };
    let label = match source.label.as_deref() {
        Some(METRIC_NAME) => ". They differ in their metric name".to_owned(),
        Some(label) => format!(". They differ in the label {label:.200}"),
        None => String::new(),
    };
    format!("new series of {names}, because {why}{label}")
}

/// A rule that drops the series of the source that have the label with the many values.
fn relabel_rule(source: &RefusedSource) -> Option<String> {
    let label = source.label.as_deref().filter(|label| *label != METRIC_NAME)?;
    let escaped = |c: char| if "\\.+*?()|[]{}^$".contains(c) { format!("\\{c}") } else { c.to_string() };
    let (name, value) =
        [METRIC_NAME, "job"].into_iter().find_map(|name| Some((name, source.labels.get(name)?)))?;
    let regex = go_quote(&format!("{};.+", String::from_iter(value.chars().map(escaped))));
    Some(format!("{{source_labels: [{name}, {}], regex: {regex}, action: drop}}", go_quote(label)))
        .filter(|rule| rule.len() < 600)
}

/// What `/cluster` shows of a source that the node `me` refuses.
pub fn problem(me: &str, source: &RefusedSource) -> Problem {
    let stop = match relabel_rule(source) {
        Some(rule) => format!(
            "remove that label where it is made, or add {rule} to metric_relabel_configs of the job or to \
             write_relabel_configs of the sender"
        ),
        None => "drop these series where they are made".to_owned(),
    };
    let allow = match source.why {
        _ if source.budget.is_some() => "raise the budget in koios.storage.series_budgets",
        RejectReason::NoMemory => "give the node more memory, or add nodes",
        RejectReason::MetricLimit => {
            "raise koios.storage.max_series_per_metric, or max_global_series_per_metric of the tenant"
        }
        _ => "raise koios.storage.max_head_series",
    };
    Problem {
        // A budget is meant to be reached without harm to the others.
        is_failing: source.budget.is_none(),
        cause: format!("{me} refuses {}", describe(source)),
        advice: format!("{stop}. If they are wanted, {allow}"),
    }
}

/// Writes the metrics of the limits on series.
pub fn export_series_limits(e: &mut MetricWriter, limit: &SeriesLimit) {
    e.gauge("koios_head_series_max", "Maximum number of series in the head.", &[], limit.max() as f64);
    let help = "Total number of samples refused because the head had its maximum number of series.";
    e.counter(
        "koios_head_series_limit_refused_samples_total",
        help,
        &[],
        limit.refused(RejectReason::SeriesLimit) as f64,
    );
    let help = "Estimated number of further series that the memory of the node holds.";
    e.gauge("koios_head_series_room", help, &[], limit.room() as f64);
    for (why, reason) in REASONS {
        let help = "Total number of samples refused because their series was new.";
        e.counter("koios_head_refused_samples_total", help, &[("reason", reason)], limit.refused(why) as f64);
    }
    for (budget, used) in limit.budget_usage() {
        let labels =
            [("selector", budget.selector.as_deref().unwrap_or_default()), ("tenant", &budget.tenant)];
        let help = "Number of series in the head that count for a budget.";
        e.gauge("koios_series_budget_used", help, &labels, used as f64);
        e.gauge(
            "koios_series_budget_max",
            "The share of this node in a budget of series.",
            &labels,
            budget.max as f64,
        );
    }
    let mut written = std::collections::BTreeSet::new();
    for source in limit.refused_sources() {
        let mut labels = Vec::from_iter(NAMES.map(|(label, _, shown)| (shown, source.labels.value(label))));
        labels.push(("label", source.label.as_deref().unwrap_or_default()));
        labels.extend(
            REASONS.iter().filter(|(why, _)| *why == source.why).map(|(_, reason)| ("reason", *reason)),
        );
        // Two sources may have the same names.
        if written.insert(format!("{labels:?}")) {
            let help = "Samples of new series refused from a source, until two minutes after the last one.";
            e.gauge("koios_head_refused_source_samples", help, &labels, source.samples as f64);
        }
    }
}

#[cfg(test)]
mod tests {
    use koios_model::Labels;
    use koios_tsdb::SourceKind;

    use super::*;

    #[test]
    fn the_advice_has_a_rule_that_a_configuration_takes() {
        let source = RefusedSource {
            why: RejectReason::NoMemory,
            kind: SourceKind::MetricOfTarget,
            labels: Labels::from_pairs([
                (METRIC_NAME, "http.requests"),
                ("job", "shop"),
                ("instance", "a:1"),
            ]),
            label: Some("user.id".to_owned()),
            budget: None,
            samples: 1,
        };
        let Problem { cause, advice, .. } = problem("n1", &source);
        assert_eq!(
            cause,
            "n1 refuses new series of the metric http.requests of the target a:1 of the job shop, because there is no \
             memory for more. They differ in the label user.id"
        );
        let rule = r#"{source_labels: [__name__, "user.id"], regex: "http\\.requests;.+", action: drop}"#;
        assert!(advice.contains(rule), "{advice}");
        koios_config::parse(
            &format!("scrape_configs: [{{job_name: a, metric_relabel_configs: [{rule}]}}]"),
            "p.yml",
        )
        .unwrap();
    }
}
