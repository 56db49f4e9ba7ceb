//! Reads the response to a query, and describes how two of them differ. The order of series does not count. Pure.

use std::collections::BTreeMap;

use koios_model::Labels;
use koios_model::format::{counted, float_json};
use koios_model::timestamp::rfc3339;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer};

use crate::text::parse_number;

/// Number of series that are named for each kind of difference.
const EXAMPLES: usize = 3;

/// A float, which the API writes as a string.
#[derive(Clone, Copy, Debug)]
struct Number(f64);

impl<'de> Deserialize<'de> for Number {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        parse_number(<&str>::deserialize(deserializer)?)
            .map(Self)
            .ok_or_else(|| D::Error::custom("not a number"))
    }
}

#[derive(Debug, Deserialize)]
struct Histogram {
    count: Number,
    sum: Number,
    /// Which bounds are inclusive, the two bounds, and the count.
    #[serde(default)]
    buckets: Vec<(u8, Number, Number, Number)>,
}

#[derive(Deserialize)]
struct ResultSeries {
    #[serde(default)]
    metric: BTreeMap<String, String>,
    value: Option<(f64, Number)>,
    histogram: Option<(f64, Histogram)>,
    #[serde(default)]
    values: Vec<(f64, Number)>,
    #[serde(default)]
    histograms: Vec<(f64, Histogram)>,
}

#[derive(Debug)]
enum Point {
    Float(f64),
    Histogram(Box<Histogram>),
    Text(Box<str>),
}

impl Point {
    fn equals(&self, other: &Self, tolerance: f64) -> bool {
        let is_close = |a: f64, b: f64| {
            let difference = (a - b).abs();
            a == b
                || (a.is_nan() && b.is_nan())
                || (difference.is_finite() && difference <= tolerance * a.abs().max(b.abs()))
        };
        let numbers = |h: &Histogram| {
            let buckets = h.buckets.iter().flat_map(|b| [f64::from(b.0), b.1.0, b.2.0, b.3.0]);
            Vec::from_iter([h.count.0, h.sum.0].into_iter().chain(buckets))
        };
        match (self, other) {
            (Self::Float(a), Self::Float(b)) => is_close(*a, *b),
            (Self::Histogram(a), Self::Histogram(b)) => {
                a.buckets.len() == b.buckets.len()
                    && numbers(a).into_iter().zip(numbers(b)).all(|(a, b)| is_close(a, b))
            }
            (Self::Text(a), Self::Text(b)) => a == b,
            _ => false,
        }
    }
}

fn point_text(point: Option<&Point>) -> String {
    match point {
        None => "nothing".to_owned(),
        Some(Point::Float(v)) => float_json(*v),
        Some(Point::Text(text)) => format!("{text:?}"),
        Some(Point::Histogram(h)) => {
            let (count, sum) = (float_json(h.count.0), float_json(h.sum.0));
            format!("a histogram with count {count}, sum {sum} and {}", counted(h.buckets.len(), "bucket"))
        }
    }
}

/// Points by their time in milliseconds, ascending.
type Points = Vec<(i64, Point)>;

/// The result of a query.
#[derive(Debug)]
pub struct Answer {
    /// A scalar or a string is a series without labels, as VictoriaMetrics has it.
    series: BTreeMap<Labels, Points>,
    warnings: Vec<String>,
}

/// `data.result` of a response.
fn result<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    #[derive(Deserialize)]
    struct Response<T> {
        data: Data<T>,
    }
    #[derive(Deserialize)]
    struct Data<T> {
        result: T,
    }
    serde_json::from_slice::<Response<T>>(body).map(|response| response.data.result)
}

impl Answer {
    /// Reads a successful response.
    ///
    /// # Errors
    /// It does not have the format of Prometheus.
    pub fn parse(body: &[u8], ignored_labels: &[String]) -> serde_json::Result<Self> {
        #[derive(Deserialize)]
        struct Head {
            data: Kind,
            warnings: Option<Vec<String>>,
        }
        #[derive(Deserialize)]
        struct Kind {
            #[serde(rename = "resultType")]
            name: String,
        }
        let head: Head = serde_json::from_slice(body)?;
        let ms = |seconds: f64| (seconds * 1000.0).round() as i64;
        let single = |t, point| BTreeMap::from([(Labels::empty(), vec![(ms(t), point)])]);
        let series = match head.data.name.as_str() {
            "scalar" => result(body).map(|(t, Number(v))| single(t, Point::Float(v)))?,
            "string" => result(body).map(|(t, text)| single(t, Point::Text(text)))?,
            _ => {
                let mut all = BTreeMap::<Labels, Points>::new();
                for series in result::<Option<Vec<ResultSeries>>>(body)?.unwrap_or_default() {
                    let floats = series.values.into_iter().chain(series.value);
                    let histograms = series.histograms.into_iter().chain(series.histogram);
                    // Series that differ only in ignored labels become one, with all their points.
                    let points =
                        all.entry(Labels::from_pairs(series.metric).without(ignored_labels)).or_default();
                    points.extend(floats.map(|(t, v)| (ms(t), Point::Float(v.0))));
                    points.extend(histograms.map(|(t, h)| (ms(t), Point::Histogram(h.into()))));
                }
                let order = |(t, point): &(i64, Point)| {
                    (*t, if let Point::Float(v) = point { v.to_bits() } else { 0 })
                };
                all.values_mut().for_each(|points| points.sort_by_key(order));
                all
            }
        };
        Ok(Self { series, warnings: head.warnings.unwrap_or_default() })
    }

    /// Whether it has no series.
    pub fn is_empty(&self) -> bool {
        self.series.is_empty()
    }

    /// Lines that describe how the answer of the new server differs from this one. None if they are equal.
    pub fn differences(&self, new: &Self, tolerance: f64) -> Vec<String> {
        let only = |a: &Self, b: &Self, side: &str| {
            let missing = a.series.keys().filter(|labels| !b.series.contains_key(labels));
            Vec::from_iter(missing.map(|labels| format!("{labels} is only in {side}")))
        };
        let changed = self.series.iter().filter_map(|(labels, points)| {
            Some(format!("{labels} {}", point_differences(points, new.series.get(labels)?, tolerance)?))
        });
        let kinds = [
            (Vec::from_iter(changed), "have other points"),
            (only(self, new, "OLD"), "are only in OLD"),
            (only(new, self, "NEW"), "are only in NEW"),
        ];
        let mut lines = Vec::new();
        for (series, what) in kinds {
            let more = series.len().saturating_sub(EXAMPLES);
            lines.extend(series.into_iter().take(EXAMPLES));
            lines.extend((more > 0).then(|| format!("{more} more series {what}")));
        }
        for (side, answer) in [("OLD", self), ("NEW", new)] {
            let warnings = answer.warnings.iter().take(if lines.is_empty() { 0 } else { EXAMPLES });
            lines.extend(warnings.map(|warning| format!("{side} warns: {warning}")));
        }
        lines
    }
}

/// The first difference of two series and the number of all, if there is one.
fn point_differences(old: &Points, new: &Points, tolerance: f64) -> Option<String> {
    let (mut old, mut new) = (old.iter().peekable(), new.iter().peekable());
    let (mut first, mut different, mut all) = (None, 0, 0);
    while let Some(t) = old.peek().into_iter().chain(new.peek()).map(|point| point.0).min() {
        let [a, b] =
            [&mut old, &mut new].map(|side| side.next_if(|point| point.0 == t).map(|point| &point.1));
        all += 1;
        if !a.zip(b).is_some_and(|(a, b)| a.equals(b, tolerance)) {
            different += 1;
            first.get_or_insert((t, a, b));
        }
    }
    let (t, a, b) = first?;
    Some(format!(
        "at {}: {} in OLD, {} in NEW ({different} of {all} points differ)",
        rfc3339(t),
        point_text(a),
        point_text(b)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(kind: &str, result: &str) -> Answer {
        let body = format!(r#"{{"status":"success","data":{{"result":{result},"resultType":"{kind}"}}}}"#);
        Answer::parse(body.as_bytes(), &["replica".to_owned()]).unwrap()
    }

    #[test]
    fn values_are_equal_within_the_tolerance_only() {
        for (a, b, is_equal) in [
            ("1", "1.0000000001", true),
            ("1", "1.00000001", false),
            ("0", "1e-300", false),
            ("NaN", "NaN", true),
            ("NaN", "0", false),
            ("+Inf", "+Inf", true),
            ("+Inf", "-Inf", false),
            ("+Inf", "1e308", false),
        ] {
            let [a, b] = [a, b].map(|v| answer("scalar", &format!(r#"[1,"{v}"]"#)));
            assert_eq!(a.differences(&b, 1e-9).is_empty(), is_equal, "{a:?} {b:?}");
        }
    }

    #[test]
    fn series_points_and_buckets_are_compared() {
        let old = r#"[{"metric":{"a":"1"},"values":[[1,"1"],[2,"2"],[3,"3"]]},{"metric":{"a":"2"},"values":[[1,"1"]]}]"#;
        let new = r#"[{"metric":{"a":"3"},"values":[[1,"1"]]},{"metric":{"a":"1","replica":"x"},"values":[[1,"1"],[3,"4"]]}]"#;
        let want = [
            "{a=\"1\"} at 1970-01-01T00:00:02.000Z: 2 in OLD, nothing in NEW (2 of 3 points differ)",
            "{a=\"2\"} is only in OLD",
            "{a=\"3\"} is only in NEW",
        ];
        assert_eq!(answer("matrix", old).differences(&answer("matrix", new), 0.0), want);
        let histogram = |upper: u8| {
            let buckets = format!(r#"[[0,"1","{upper}","2"]]"#);
            answer(
                "vector",
                &format!(
                    r#"[{{"metric":{{}},"histogram":[1,{{"count":"2","sum":"3","buckets":{buckets}}}]}}]"#
                ),
            )
        };
        assert_eq!([2, 4].map(|upper| histogram(2).differences(&histogram(upper), 1e-9).len()), [0, 1]);
        let twice =
            r#"[{"metric":{"replica":"a"},"value":[1,"1"]},{"metric":{"replica":"b"},"value":[1,"1"]}]"#;
        assert_eq!(answer("vector", twice).differences(&answer("scalar", r#"[1,"1"]"#), 0.0).len(), 1);
    }
}
