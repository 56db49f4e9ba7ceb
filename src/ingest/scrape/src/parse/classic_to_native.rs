//! Converts classic histograms to native ones with custom buckets (`convert_classic_histograms_to_nhcb`).
//!
//! This sink sits in front of another one. It collects the consecutive lines of one histogram and passes on one sample
//! for them; everything else is passed on unchanged. It needs `TYPE histogram`. A family that also has exponential
//! histograms is not converted. If the counts of the buckets do not ascend, there is no histogram and the lines are
//! lost, as in Prometheus. Bound: the lines of one histogram.

use std::sync::Arc;

use koios_chunk::{IntHistogram, pack_buckets};
use koios_model::METRIC_NAME;
use koios_model::histogram::{Buckets, CUSTOM_SCHEMA, FloatHistogram};

use super::number::parse_value;
use super::protobuf::push_quoted;
use super::series_text::labels_of_series;
use super::{ExposedExemplar, Kind, MetadataLine, ParsedSample, SampleSink};
use crate::native_histogram::NativeHistogram;

/// Kind of a histogram's line.
#[derive(Clone, Copy, PartialEq)]
enum ClassicLine {
    Bucket(f64),
    Count,
    Sum,
}

/// The lines of one histogram collected so far.
#[derive(Default)]
struct ClassicHistogramLines {
    /// Raw form of the histogram's own series; empty when nothing was collected.
    series: Vec<u8>,
    buckets: Vec<(f64, f64)>,
    count: Option<f64>,
    sum: f64,
    timestamp_ms: Option<i64>,
    start_ms: Option<i64>,
    exemplars: Vec<ExposedExemplar>,
}

/// Converts histograms for the sink behind it.
pub(super) struct ClassicHistogramConverter<'s, S: SampleSink> {
    sink: &'s mut S,
    /// Whether the classic series are passed on too.
    keep_classic: bool,
    collected: ClassicHistogramLines,
    /// Name of the last family with an exponential histogram.
    exponential: String,
    family: String,
}

impl<'s, S: SampleSink> ClassicHistogramConverter<'s, S> {
    pub(super) fn new(sink: &'s mut S, keep_classic: bool) -> Self {
        Self {
            sink,
            keep_classic,
            collected: ClassicHistogramLines::default(),
            exponential: String::new(),
            family: String::new(),
        }
    }

    /// Passes on the collected histogram.
    pub(super) fn flush(&mut self) {
        let c = std::mem::take(&mut self.collected);
        if c.series.is_empty() || self.exponential == self.family {
            return;
        }
        if let Some(histogram) = &c.histogram() {
            self.sink.sample(ParsedSample {
                series: &c.series,
                histogram: Some(histogram),
                timestamp_ms: c.timestamp_ms,
                kind: Kind::Histogram,
                start_ms: c.start_ms,
                exemplars: &c.exemplars,
                ..Default::default()
            });
        }
    }

    fn collect(&mut self, sample: &ParsedSample<'_>) -> bool {
        let Some((series, part)) = classify_line(sample) else { return false };
        if series != self.collected.series || sample.timestamp_ms != self.collected.timestamp_ms {
            self.flush();
            self.collected.series = series;
            self.collected.timestamp_ms = sample.timestamp_ms;
            self.collected.start_ms = sample.start_ms;
        }
        match part {
            ClassicLine::Bucket(bound) => self.collected.buckets.push((bound, sample.value)),
            ClassicLine::Count => self.collected.count = Some(sample.value),
            ClassicLine::Sum => self.collected.sum = sample.value,
        }
        self.collected.exemplars.extend_from_slice(sample.exemplars);
        true
    }
}

// It predicts no line: the histogram that a line ends is passed on first, and the sink then expects another series.
impl<S: SampleSink> SampleSink for ClassicHistogramConverter<'_, S> {
    fn sample(&mut self, sample: ParsedSample<'_>) {
        if sample.histogram.is_some() {
            self.exponential.clone_from(&self.family);
        } else if sample.kind == Kind::Histogram && self.collect(&sample) && !self.keep_classic {
            return;
        }
        self.sink.sample(sample);
    }

    fn metadata(&mut self, metadata: MetadataLine<'_>) {
        if let MetadataLine::Kind(name, _) = metadata {
            self.flush();
            name.clone_into(&mut self.family);
        }
        self.sink.metadata(metadata);
    }
}

/// For a classic line: the series of its histogram, and the kind of the line.
fn classify_line(sample: &ParsedSample<'_>) -> Option<(Vec<u8>, ClassicLine)> {
    let labels = labels_of_series(sample.series, sample.kind).ok()?;
    let name = labels.get(METRIC_NAME);
    let (base, part) = if let Some(base) = name.strip_suffix("_bucket") {
        (base, ClassicLine::Bucket(parse_value(labels.get("le").as_bytes())?))
    } else if let Some(base) = name.strip_suffix("_count") {
        (base, ClassicLine::Count)
    } else {
        (name.strip_suffix("_sum")?, ClassicLine::Sum)
    };
    let mut series = vec![b'{'];
    push_quoted(&mut series, base);
    for (name, value) in labels.build().iter().filter(|(n, _)| *n != METRIC_NAME && *n != "le") {
        series.push(b',');
        push_quoted(&mut series, name);
        series.push(b'=');
        push_quoted(&mut series, value);
    }
    series.push(b'}');
    Some((series, part))
}

impl ClassicHistogramLines {
    fn histogram(&self) -> Option<NativeHistogram> {
        let mut buckets = self.buckets.clone();
        buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
        buckets.dedup_by(|a, b| a.0 == b.0);
        let largest = buckets.last().copied();
        let count = self.count.or(largest.map(|(_, n)| n))?;
        if largest.is_none_or(|(bound, _)| bound != f64::INFINITY) {
            buckets.push((f64::INFINITY, count));
        }
        let ascending = buckets.windows(2).all(|w| w[0].1 <= w[1].1);
        let fits = buckets.last().is_some_and(|(_, n)| *n == count);
        if !ascending || !fits || buckets[0].1 < 0.0 || buckets[0].0.is_nan() {
            return None;
        }
        let mut below = 0.0;
        let own = buckets.iter().map(|(_, n)| n - std::mem::replace(&mut below, *n));
        let own: Vec<(i32, f64)> = own.enumerate().map(|(i, n)| (i as i32, n)).collect();
        let custom_values: Arc<[f64]> =
            buckets[..buckets.len() - 1].iter().map(|(bound, _)| *bound).collect();
        let (schema, sum) = (CUSTOM_SCHEMA, self.sum);
        let complete = |v: f64| v.fract() == 0.0 && v.abs() < (1u64 << 53) as f64;
        let h = if complete(count) && own.iter().all(|(_, n)| complete(*n)) {
            let (positive_spans, positive) = pack_buckets(own.iter().map(|(i, n)| (*i, *n as i64)));
            let count = count as u64;
            let h = IntHistogram {
                schema,
                count,
                sum,
                positive_spans,
                positive,
                custom_values,
                ..Default::default()
            };
            NativeHistogram::Int(Arc::new(h))
        } else {
            let filled = own.into_iter().filter(|(_, n)| *n != 0.0);
            let positive = Buckets::from_sorted(filled);
            let h = FloatHistogram { schema, count, sum, positive, custom_values, ..Default::default() };
            NativeHistogram::Float(Arc::new(h))
        };
        h.validate().ok().map(|()| h)
    }
}

#[cfg(test)]
mod tests {
    use koios_model::histogram::BucketSpan;

    use super::*;
    use crate::parse::tests::Seen;
    use crate::parse::{ExpositionFormat, ParseOptions};

    fn convert(text: &str, classic: bool) -> Seen {
        let options = ParseOptions { convert_classic: true, classic, ..ParseOptions::default() };
        Seen::of(ExpositionFormat::OpenMetrics, text.as_bytes(), options).unwrap()
    }

    const TEXT: &str = "# TYPE h histogram\n\
        h_bucket{a=\"x\",le=\"0.5\"} 0\nh_bucket{a=\"x\",le=\"1\"} 2 # {id=\"7\"} 0.7\nh_bucket{a=\"x\",le=\"+Inf\"} 5\n\
        h_count{a=\"x\"} 5\nh_sum{a=\"x\"} 9.5\nh_created{a=\"x\"} 1\n\
        h_bucket{a=\"y\",le=\"1\"} 1.5\nh_count{a=\"y\"} 2.5\n\
        h_bucket{a=\"bad\",le=\"1\"} 3\nh_bucket{a=\"bad\",le=\"+Inf\"} 2\n\
        # TYPE other gauge\nother 1\n# EOF\n";

    #[test]
    fn lines_of_one_histogram_become_one_sample() {
        let seen = convert(TEXT, false);
        assert_eq!(seen.classic, ["h_created{a=\"x\"}", "other"]);
        let [(x, h, exemplars, _), (y, f, ..)] = &seen.native[..] else { panic!("{:?}", seen.native) };
        assert_eq!(
            (x.as_str(), y.as_str(), exemplars.len()),
            ("{\"h\",\"a\"=\"x\"}", "{\"h\",\"a\"=\"y\"}", 1)
        );
        let NativeHistogram::Int(h) = h else { panic!("{h:?}") };
        assert_eq!(
            (h.count, h.sum, &h.custom_values[..], &h.positive[..]),
            (5, 9.5, &[0.5, 1.0][..], &[2, 1][..])
        );
        assert_eq!(h.positive_spans, [BucketSpan { offset: 1, length: 2 }]);
        let NativeHistogram::Float(f) = f else { panic!("{f:?}") };
        assert_eq!((f.count, f.positive.indexed()), (2.5, vec![(0, 1.5), (1, 1.0)]));
    }

    #[test]
    fn classic_lines_stay_when_asked_for() {
        let seen = convert(TEXT, true);
        assert_eq!((seen.classic.len(), seen.native.len()), (11, 2));
    }
}
