//! Compares samples and alerts with what a test expects. An error shows both.

use std::sync::Arc;

use koios_model::{CounterReset, Labels, LabelsBuilder};
use koios_promql::promqltest::{read_histogram, read_metric};
use koios_promql::{SampleValue, VectorSample};

use super::test_file::{RawAlert, RawAlertTest, RawSample};
use crate::group_runner::GroupRunner;
use crate::rule::ALERT_NAME;

/// Compares the firing alerts of all rules with the name in `test`.
pub(super) fn alerts(test: &RawAlertTest, runners: &[GroupRunner]) -> Result<(), String> {
    let text = |labels: &Labels, annotations: &Labels| format!("labels {labels} annotations {annotations}");
    let all = runners.iter().flat_map(GroupRunner::status).flat_map(|rule| rule.alerts);
    let firing = all.filter(|(labels, a)| a.fired_at.is_some() && labels.value(ALERT_NAME) == test.alertname);
    let got = firing.map(|(labels, alert)| text(&labels, &alert.content.annotations)).collect();
    let expected = |alert: &RawAlert| {
        let mut labels = LabelsBuilder::from_labels(&Labels::from_pairs(&alert.exp_labels));
        text(&labels.set(ALERT_NAME, &test.alertname).build(), &Labels::from_pairs(&alert.exp_annotations))
    };
    let [want, got] = [test.exp_alerts.iter().map(expected).collect(), got].map(|mut list: Vec<String>| {
        list.sort();
        if list.is_empty() { "nothing".to_owned() } else { list.join("\n            ") }
    });
    if want == got { Ok(()) } else { Err(format!("  expected: {want}\n  got:      {got}")) }
}

/// Compares the result of an expression.
pub(super) fn samples(expected: &[RawSample], got: Vec<VectorSample>, fuzzy: bool) -> Result<(), String> {
    let mut got = Vec::from_iter(got.into_iter().map(|s| (s.labels, bare(s.value))));
    let mut want = Vec::new();
    for s in expected {
        let labels = read_metric(&s.labels).map_err(|e| format!("  labels {:?}: {e}", s.labels))?;
        let value = match s.histogram.as_str() {
            "" => SampleValue::Float(s.value),
            text => SampleValue::Histogram(read_histogram(text).map_err(|e| format!("  {e}"))?),
        };
        want.push((labels, bare(value)));
    }
    got.sort_by(|a, b| a.0.cmp(&b.0));
    want.sort_by(|a, b| a.0.cmp(&b.0));
    let same = got.len() == want.len()
        && got.iter().zip(&want).all(|(a, b)| a.0 == b.0 && is_same(&a.1, &b.1, fuzzy));
    if same { Ok(()) } else { Err(format!("  expected: {}\n  got:      {}", listed(&want), listed(&got))) }
}

/// Whether the values are equal. With `fuzzy`, adjacent floats are equal too.
fn is_same(a: &SampleValue, b: &SampleValue, fuzzy: bool) -> bool {
    match (a, b) {
        (SampleValue::Float(a), SampleValue::Float(b)) => {
            a == b || (a.is_nan() && b.is_nan()) || (fuzzy && (a.next_up() == *b || a.next_down() == *b))
        }
        (SampleValue::Histogram(a), SampleValue::Histogram(b)) => a == b,
        _ => false,
    }
}

/// Removes what the text notation cannot express: empty buckets and the counter reset hint.
fn bare(mut value: SampleValue) -> SampleValue {
    if let SampleValue::Histogram(shared) = &mut value {
        let histogram = Arc::make_mut(shared);
        histogram.compact();
        histogram.reset_hint = CounterReset::Unknown;
    }
    value
}

fn listed(samples: &[(Labels, SampleValue)]) -> String {
    let one = |(l, v): &(Labels, SampleValue)| match v {
        SampleValue::Float(v) => format!("{l} {v}"),
        SampleValue::Histogram(h) => format!("{l} {h}"),
    };
    if samples.is_empty() { "nothing".to_owned() } else { Vec::from_iter(samples.iter().map(one)).join(", ") }
}
