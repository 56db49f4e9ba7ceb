//! Compares samples and alerts with what a test expects. An error shows both.

use koios_model::{FloatHistogram, Labels, LabelsBuilder};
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
    let mut got: Vec<(Labels, ExpectedValue)> = got.into_iter().map(shown).collect();
    let mut want = Vec::new();
    for s in expected {
        let labels = read_metric(&s.labels).map_err(|e| format!("  labels {:?}: {e}", s.labels))?;
        let value = match s.histogram.as_str() {
            "" => ExpectedValue::Float(s.value),
            text => ExpectedValue::Histogram(bare(&*read_histogram(text).map_err(|e| format!("  {e}"))?)),
        };
        want.push((labels, value));
    }
    got.sort_by(|a, b| a.0.cmp(&b.0));
    want.sort_by(|a, b| a.0.cmp(&b.0));
    let same =
        got.len() == want.len() && got.iter().zip(&want).all(|(a, b)| a.0 == b.0 && a.1.same(&b.1, fuzzy));
    if same { Ok(()) } else { Err(format!("  expected: {}\n  got:      {}", listed(&want), listed(&got))) }
}

#[derive(Debug)]
enum ExpectedValue {
    Float(f64),
    Histogram(FloatHistogram),
}

impl ExpectedValue {
    /// Whether the values are equal. With `fuzzy`, adjacent floats are equal too.
    fn same(&self, other: &Self, fuzzy: bool) -> bool {
        match (self, other) {
            (ExpectedValue::Float(a), ExpectedValue::Float(b)) => {
                a == b || (a.is_nan() && b.is_nan()) || (fuzzy && (a.next_up() == *b || a.next_down() == *b))
            }
            (ExpectedValue::Histogram(a), ExpectedValue::Histogram(b)) => a == b,
            _ => false,
        }
    }
}

/// Removes what the text notation cannot express: empty buckets and the counter reset hint.
fn bare(h: &FloatHistogram) -> FloatHistogram {
    let mut h = h.clone();
    h.compact();
    h.reset_hint = koios_model::CounterReset::Unknown;
    h
}

fn shown(sample: VectorSample) -> (Labels, ExpectedValue) {
    let value = match sample.value {
        SampleValue::Float(v) => ExpectedValue::Float(v),
        SampleValue::Histogram(h) => ExpectedValue::Histogram(bare(&h)),
    };
    (sample.labels, value)
}

fn listed(samples: &[(Labels, ExpectedValue)]) -> String {
    let one = |(l, v): &(Labels, ExpectedValue)| match v {
        ExpectedValue::Float(v) => format!("{l} {v}"),
        ExpectedValue::Histogram(h) => format!("{l} {h}"),
    };
    if samples.is_empty() {
        "nothing".to_owned()
    } else {
        samples.iter().map(one).collect::<Vec<_>>().join(", ")
    }
}
