//! Writes samples with timestamps as Prometheus text 0.0.4, OpenMetrics 1.0 or protobuf.
//!
//! Floats are untyped. Native histograms with custom buckets become classic ones; the others exist only in protobuf.
//! Formats: Prometheus documentation, "Exposition formats"; the OpenMetrics specification, 1.0.

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use koios_model::format::{escape_label_value, float_g, float_om};
use koios_model::labels::{is_legacy_label_name, is_legacy_metric_name};
use koios_model::{FloatHistogram, Labels, METRIC_NAME};

use super::exposition_format::{ExpositionOptions, Format};
use super::exposition_protobuf::{metric_type, write_family};

/// The escaped name of a label, and its value.
pub(super) type LabelPair<'a> = (&'a str, &'a str);

/// One sample of one series.
#[derive(Clone, Debug, PartialEq)]
pub struct ExposedSample {
    /// Labels of the series.
    pub labels: Labels,
    /// Timestamp, Unix milliseconds.
    pub t: i64,
    /// Value, unless it is a histogram.
    pub v: f64,
    /// Value of a native histogram.
    pub histogram: Option<Arc<FloatHistogram>>,
}

/// Writes an exposition.
#[derive(Debug)]
pub struct Exposition {
    form: ExpositionOptions,
    added: Vec<(String, String)>,
}

impl Exposition {
    /// Creates a writer. Series get the `external` labels that they do not have, and an empty `instance`
    /// if they have none, so that the Prometheus that scrapes the text does not add its own.
    pub fn new(form: ExpositionOptions, external: &Labels) -> Self {
        let external = &escaped(form, external).unwrap_or_else(|| external.clone());
        let mut added: Vec<(String, String)> =
            external.iter().map(|(n, v)| (n.to_owned(), v.to_owned())).collect();
        if external.get("instance").is_none() {
            added.push(("instance".to_owned(), String::new()));
        }
        added.sort();
        Self { form, added }
    }

    /// Writes the samples, sorted by metric name. Samples without a metric name are skipped.
    pub fn write(&self, mut points: Vec<ExposedSample>) -> Vec<u8> {
        fn family_of(p: &ExposedSample) -> (&str, u32) {
            (p.labels.metric_name(), metric_type(p))
        }
        let (mut out, is_protobuf) = (Vec::new(), self.form.format == Format::Protobuf);
        points.retain(|p| {
            let has_form = is_protobuf || p.histogram.as_ref().is_none_or(|h| h.uses_custom_buckets());
            has_form && !p.labels.metric_name().is_empty()
        });
        self.escape(&mut points);
        points.sort_by(|a, b| family_of(a).cmp(&family_of(b)));
        for family in points.chunk_by(|a, b| family_of(a) == family_of(b)) {
            let (name, kind) = family_of(&family[0]);
            if is_protobuf {
                write_family(&mut out, name, kind, family.iter().map(|p| (self.labels(p).collect(), p)))
            } else {
                self.text_family(&mut out, name, family)
            }
        }
        if self.form.format == Format::OpenMetrics {
            out.extend(b"# EOF\n");
        }
        out
    }

    /// Of series that become equal, as an old and a new name of one metric do, the newest sample stays.
    fn escape(&self, points: &mut Vec<ExposedSample>) {
        let mut has_changed = false;
        for point in points.iter_mut() {
            if let Some(labels) = escaped(self.form, &point.labels) {
                (point.labels, has_changed) = (labels, true);
            }
        }
        if has_changed {
            points.sort_by(|a, b| (&a.labels, Reverse(a.t)).cmp(&(&b.labels, Reverse(b.t))));
            points.dedup_by(|a, b| a.labels == b.labels);
        }
    }

    fn labels<'a>(&'a self, point: &'a ExposedSample) -> impl Iterator<Item = LabelPair<'a>> {
        let own = point.labels.iter().filter(|(n, _)| *n != METRIC_NAME);
        let added = self.added.iter().map(|(n, v)| (n.as_str(), v.as_str()));
        own.chain(added.filter(|(n, _)| point.labels.get(n).is_none()))
    }

    fn text_family(&self, out: &mut Vec<u8>, name: &str, family: &[ExposedSample]) {
        let kind = match (&family[0].histogram, self.form.format) {
            (Some(_), _) => "histogram",
            (None, Format::OpenMetrics) => "unknown",
            (None, _) => "untyped",
        };
        out.extend(b"# TYPE ");
        push_text(out, name, !is_legacy_metric_name(name));
        out.extend(format!(" {kind}\n").bytes());
        for point in family {
            let Some(h) = &point.histogram else {
                self.line(out, name, point, None, point.v);
                continue;
            };
            for (bound, count) in cumulative_buckets(h) {
                self.line(out, &format!("{name}_bucket"), point, Some(bound), count);
            }
            self.line(out, &format!("{name}_sum"), point, None, h.sum);
            self.line(out, &format!("{name}_count"), point, None, h.count);
        }
    }

    fn line(&self, out: &mut Vec<u8>, name: &str, point: &ExposedSample, bound: Option<f64>, v: f64) {
        let (number, t): (fn(f64) -> String, _) = match self.form.format {
            Format::OpenMetrics => (float_om, float_om(point.t as f64 / 1000.0)),
            _ => (float_g, point.t.to_string()),
        };
        if is_legacy_metric_name(name) {
            out.extend(name.as_bytes());
            out.push(b'{');
        } else {
            out.push(b'{');
            push_text(out, name, true);
            out.push(b',');
        }
        let bound = bound.map(number);
        for (name, value) in self.labels(point).chain(bound.as_deref().map(|le| ("le", le))) {
            push_text(out, name, !is_legacy_label_name(name));
            out.push(b'=');
            push_text(out, value, true);
            out.push(b',');
        }
        out.pop_if(|last| *last == b',');
        ["} ", &number(v), " ", &t, "\n"].iter().for_each(|text| out.extend(text.as_bytes()));
    }
}

/// The labels with the names that the client takes; `None` if they stay. The different values of labels that get one name
/// are joined by `;`, as in the translation of OTLP.
fn escaped(form: ExpositionOptions, labels: &Labels) -> Option<Labels> {
    let pairs = || {
        labels.iter().map(|(name, value)| match name {
            METRIC_NAME => (name.into(), form.escape(value, true)),
            _ => (form.escape(name, false), value.into()),
        })
    };
    pairs().find(|pair| !matches!(pair, (Cow::Borrowed(_), Cow::Borrowed(_))))?;
    let mut joined: BTreeMap<Cow<'_, str>, Cow<'_, str>> = BTreeMap::new();
    for (name, value) in pairs() {
        let kept = joined.entry(name).or_insert_with(|| value.clone());
        if *kept != value {
            *kept = format!("{kept};{value}").into();
        }
    }
    Some(Labels::from_pairs(joined.iter().map(|(name, value)| (&**name, &**value))))
}

/// The classic buckets of a histogram with custom bounds: upper bound and cumulative count, `+Inf` last.
pub(super) fn cumulative_buckets(h: &FloatHistogram) -> impl Iterator<Item = (f64, f64)> {
    let (mut counts, mut total) = (h.positive.indexed().into_iter().peekable(), 0.0);
    let finite = h.custom_values.iter().zip(0..).map(move |(bound, index)| {
        total += counts.next_if(|(at, _)| *at == index).map_or(0.0, |(_, count)| count);
        (*bound, total)
    });
    finite.chain([(f64::INFINITY, h.count)])
}

/// Appends a text. In quotes, only `\`, `"` and line breaks are escaped.
fn push_text(out: &mut Vec<u8>, text: &str, is_quoted: bool) {
    if is_quoted {
        out.push(b'"');
        out.extend(escape_label_value(text).as_bytes());
        out.push(b'"');
    } else {
        out.extend(text.as_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::exposition_format::negotiate;

    fn point(pairs: &[(&str, &str)], t: i64, v: f64) -> ExposedSample {
        ExposedSample { labels: Labels::from_pairs(pairs.iter().copied()), t, v, histogram: None }
    }

    fn text(accept: &str, external: &[(&str, &str)], points: Vec<ExposedSample>) -> String {
        let text = Exposition::new(negotiate(accept), &Labels::from_pairs(external.iter().copied()));
        String::from_utf8(text.write(points)).unwrap()
    }

    #[test]
    fn families_in_prometheus_text() {
        let points = vec![
            point(
                &[("__name__", "b_total"), ("instance", "i:1"), ("job", "x\"\\\n\u{e9}\t")],
                1_700_000_000_123,
                1e6,
            ),
            point(&[("__name__", "a"), ("zone", "own")], 5, f64::NAN),
            point(&[("job", "nameless")], 5, 1.0),
            point(&[("__name__", "b_total"), ("job", "y")], -1, f64::NEG_INFINITY),
        ];
        let want = concat!(
            "# TYPE a untyped\n",
            "a{zone=\"own\",cluster=\"eu\",instance=\"\"} NaN 5\n",
            "# TYPE b_total untyped\n",
            "b_total{instance=\"i:1\",job=\"x\\\"\\\\\\n\u{e9}\t\",cluster=\"eu\",zone=\"1\"} 1e+06 1700000000123\n",
            "b_total{job=\"y\",cluster=\"eu\",instance=\"\",zone=\"1\"} -Inf -1\n",
        );
        assert_eq!(text("", &[("cluster", "eu"), ("zone", "1")], points), want);
        assert_eq!(text("", &[], Vec::new()), "");
    }

    #[test]
    fn families_in_open_metrics() {
        let points = vec![point(&[("__name__", "a_total")], 1_700_000_000_123, 2.0)];
        let want = "# TYPE a_total unknown\na_total{instance=\"\"} 2.0 1.700000000123e+09\n# EOF\n";
        assert_eq!(text("application/openmetrics-text; version=1.0.0", &[], points), want);
    }

    #[test]
    fn names_beyond_the_old_alphabet() {
        let points = || vec![point(&[("__name__", "a.b\u{e9}:c"), ("x.y", "1"), ("instance", "i")], 1, 1.0)];
        let old = "# TYPE a_b_:c untyped\na_b_:c{instance=\"i\",x_y=\"1\"} 1 1\n";
        assert_eq!(text("text/plain", &[], points()), old);
        let new = "# TYPE \"a.b\u{e9}:c\" untyped\n{\"a.b\u{e9}:c\",instance=\"i\",\"x.y\"=\"1\"} 1 1\n";
        assert_eq!(text("text/plain;version=1.0.0;escaping=allow-utf-8", &[], points()), new);
    }

    #[test]
    fn names_that_become_equal_are_written_once() {
        let points = vec![
            point(&[("__name__", "a.b"), ("x.y", "1")], 2, 2.0),
            point(&[("__name__", "a_b"), ("x_y", "1")], 1, 1.0),
            point(&[("__name__", "a_b"), ("x.y", "2"), ("x_y", "3")], 1, 3.0),
        ];
        let want =
            "# TYPE a_b untyped\na_b{x_y=\"1\",instance=\"i\"} 2 2\na_b{x_y=\"2;3\",instance=\"i\"} 3 1\n";
        assert_eq!(text("text/plain", &[("instance", "i"), ("x-y", "external")], points), want);
    }

    #[test]
    fn the_most_wanted_format_is_given() {
        let form = |accept| negotiate(accept).content_type().split(';').next().unwrap().to_owned();
        let (text, open) = ("text/plain", "application/openmetrics-text");
        for (accept, want) in [
            ("", text),
            ("*/*", text),
            ("application/json", text),
            ("application/openmetrics-text", open),
            ("application/openmetrics-text;version=1.0.0,text/plain;version=0.0.4;q=0.5,*/*;q=0.1", open),
            ("application/openmetrics-text;q=0.2, text/plain;q=0.5", text),
            ("application/openmetrics-text;version=2.0.0,*/*;q=0.1", text),
            ("application/openmetrics-text;q=0", text),
            (
                "application/vnd.google.protobuf;proto=io.prometheus.client.MetricFamily,text/plain;q=0.4",
                text,
            ),
            ("text/plain;version=0.0.4,application/openmetrics-text", text),
        ] {
            assert_eq!(form(accept), want, "{accept}");
        }
        assert!(negotiate("text/plain;escaping=allow-utf-8").content_type().ends_with("allow-utf-8"));
    }
}
