//! Collects the classic histograms of the text formats, for `convert_classic_histograms_to_nhcb`.
//!
//! This sink sits in front of another one. It collects the lines of one histogram and passes on one sample for them;
//! everything else is passed on unchanged. It needs `TYPE histogram`. A histogram whose lines do not follow each other is
//! kept until its family ends. Bound: the lines of one family.

use std::collections::BTreeMap;

use koios_model::METRIC_NAME;

use super::classic_histogram::ClassicHistogram;
use super::number::parse_value;
use super::series_text::{Range, run, unquoted, walk};
use super::{Kind, MetadataLine, ParsedSample, SampleSink};

/// Kind of a histogram's line.
#[derive(Clone, Copy)]
enum ClassicLine {
    Bucket(f64),
    Count,
    Sum,
}

/// Finds the histogram of a line.
#[derive(Default)]
struct LineReader {
    /// Raw form of the series of the last line's histogram.
    series: Vec<u8>,
    /// The last line if it was a bucket, and the place of its bound. The next bucket differs only there.
    bucket: Vec<u8>,
    bound: Range,
    /// Names and values in the last line.
    labels: Vec<(Range, Range)>,
}

impl LineReader {
    /// If `text` starts with another bucket of the last line's histogram: its bound, and the length of its series.
    fn next_bucket<'t>(&self, text: &'t [u8]) -> Option<(&'t [u8], usize)> {
        let after = self.bucket.get(self.bound.1..).filter(|after| !after.is_empty())?;
        let rest = text.strip_prefix(&self.bucket[..self.bound.0])?;
        let (bound, rest) = rest.split_at(run(rest, 0, |b| b != b'"' && b != b'\\'));
        Some((bound, text.len() - rest.strip_prefix(after)?.len()))
    }

    /// The kind of a classic line. `series` is then that of its histogram.
    fn read(&mut self, raw: &[u8]) -> Option<ClassicLine> {
        if let Some((bound, _)) = self.next_bucket(raw) {
            return parse_value(bound).map(ClassicLine::Bucket);
        }
        let text = |(from, to): Range| unquoted(&raw[from..to]);
        let is_empty = |(from, to): Range| from == to;
        let mut metric = &raw[..0];
        self.labels.clear();
        self.bucket.clear();
        walk(raw, 0, true, &mut |name, value| match value {
            None => metric = text(name),
            Some(value) => self.labels.push((name, value)),
        })
        .ok()?;
        self.labels.sort_by_key(|(name, _)| text(*name));
        // An invalid line is passed on, so that it fails the scrape.
        if self.labels.windows(2).any(|w| text(w[0].0) == text(w[1].0) && !is_empty(w[0].1))
            || self.labels.iter().any(|(name, _)| text(*name) == METRIC_NAME.as_bytes())
            || str::from_utf8(raw).is_err()
        {
            return None;
        }
        let bound = self.labels.iter().rfind(|(name, _)| text(*name) == b"le").map_or((0, 0), |le| le.1);
        self.labels.retain(|(name, value)| text(*name) != b"le" && !is_empty(*value));
        let (base, suffix) = metric.split_at(metric.iter().rposition(|b| *b == b'_')?);
        let line = match suffix {
            b"_bucket" => ClassicLine::Bucket(parse_value(text(bound))?),
            b"_count" => ClassicLine::Count,
            b"_sum" => ClassicLine::Sum,
            _ => return None,
        };
        if let ClassicLine::Bucket(_) = line {
            self.bucket.extend_from_slice(raw);
            self.bound = bound;
        }
        self.series.clear();
        let mut push = |parts: [&[u8]; 2]| parts.iter().for_each(|part| self.series.extend_from_slice(part));
        push([b"{\"", base]);
        for (name, value) in &self.labels {
            push([b"\",\"", text(*name)]);
            push([b"\"=\"", text(*value)]);
        }
        self.series.extend_from_slice(b"\"}");
        Some(line)
    }
}

/// Converts histograms for the sink behind it.
pub(super) struct ClassicHistogramConverter<'s, S: SampleSink> {
    sink: &'s mut S,
    /// Whether the classic series are passed on too.
    keep_classic: bool,
    lines: LineReader,
    collected: ClassicHistogram,
    /// Its raw series; empty when nothing was collected.
    series: Vec<u8>,
    /// Has its type and timestamps.
    sample: ParsedSample<'static>,
    /// Whether `collected` has been among `waiting`. It may then get further buckets, even if it seems complete.
    has_waited: bool,
    /// The histograms of this family whose lines are apart, by series and timestamp.
    waiting: BTreeMap<(Vec<u8>, Option<i64>), (ClassicHistogram, ParsedSample<'static>)>,
}

impl<'s, S: SampleSink> ClassicHistogramConverter<'s, S> {
    pub(super) fn new(sink: &'s mut S, keep_classic: bool) -> Self {
        let (lines, collected, series, sample, waiting) = Default::default();
        Self { sink, keep_classic, lines, collected, series, sample, has_waited: false, waiting }
    }

    /// Passes on the collected histogram, or lets it wait for further lines.
    fn end_run(&mut self) {
        if self.collected.is_complete() && !self.has_waited {
            self.collected.convert(ParsedSample { series: &self.series, ..self.sample }, self.sink);
            self.collected.clear();
            self.series.clear();
        } else if !self.series.is_empty() {
            let key = (std::mem::take(&mut self.series), self.sample.timestamp_ms);
            self.waiting.insert(key, (std::mem::take(&mut self.collected), self.sample));
        }
    }

    /// Passes on all histograms, at the end of a family.
    pub(super) fn flush(&mut self) {
        self.end_run();
        for ((series, _), (mut histogram, sample)) in std::mem::take(&mut self.waiting) {
            histogram.convert(ParsedSample { series: &series, ..sample }, self.sink);
        }
    }

    fn collect(&mut self, sample: &ParsedSample<'_>) -> bool {
        let Some(line) = self.lines.read(sample.series) else { return false };
        let &ParsedSample { kind, timestamp_ms, start_ms, value, .. } = sample;
        if self.lines.series != self.series || timestamp_ms != self.sample.timestamp_ms {
            self.end_run();
            self.series.clone_from(&self.lines.series);
            self.sample = ParsedSample { kind, timestamp_ms, start_ms, ..Default::default() };
            let key = (!self.waiting.is_empty()).then(|| (self.series.clone(), timestamp_ms));
            let earlier = key.and_then(|key| self.waiting.remove(&key));
            self.has_waited = earlier.is_some();
            if let Some(earlier) = earlier {
                (self.collected, self.sample) = earlier;
            }
        }
        match line {
            ClassicLine::Bucket(bound) => self.collected.buckets.push((bound, value)),
            ClassicLine::Count => self.collected.count = Some(value),
            ClassicLine::Sum => self.collected.sum = Some(value),
        }
        self.collected.exemplars.extend_from_slice(sample.exemplars);
        true
    }
}

// While a histogram is collected, the sink behind cannot predict: it may get the histogram before the line.
impl<S: SampleSink> SampleSink for ClassicHistogramConverter<'_, S> {
    fn predict(&self, text: &[u8]) -> Option<usize> {
        if self.series.is_empty() { self.sink.predict(text) } else { Some(self.lines.next_bucket(text)?.1) }
    }

    fn sample(&mut self, mut sample: ParsedSample<'_>) {
        sample.guessed &= self.series.is_empty();
        if sample.kind != Kind::Histogram || !self.collect(&sample) || self.keep_classic {
            self.sink.sample(sample);
        }
    }

    fn metadata(&mut self, metadata: MetadataLine<'_>) {
        if let MetadataLine::Kind(..) = metadata {
            self.flush();
        }
        self.sink.metadata(metadata);
    }
}

#[cfg(test)]
mod tests {
    use koios_model::histogram::BucketSpan;

    use crate::native_histogram::NativeHistogram;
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
    fn the_lines_of_a_histogram_may_be_written_in_different_ways() {
        let text = r#"# TYPE h histogram
h_bucket{b="\"",le="1",a="x"} 1
h_bucket{b="\"",le="2",a="x"} 2
h_bucket{b="\"",le="\"",a="x"} 7
h_bucket{b="\"",le="3",a="x",le="4"} 7
{"a"="x","h_bucket",b="\"",c="","le"="3"} 4
h_count{a="x",b="\"",} 5
h_bucket{b="\"",le="1",a="y"} 1
h_bucket{b="\"",le="2",a="z"} 1
# EOF
"#;
        let seen = convert(text, false);
        let native = seen.native.iter().map(|(series, h, ..)| match h {
            NativeHistogram::Int(h) => {
                format!("{} {:?} {}", series.replace('"', ""), h.custom_values, h.count)
            }
            other => panic!("{other:?}"),
        });
        let want = [r"{h,a=x,b=\} [1.0, 2.0, 3.0] 5", r"{h,a=y,b=\} [1.0] 1", r"{h,a=z,b=\} [2.0] 1"];
        assert_eq!(Vec::from_iter(native), want);
        assert_eq!(seen.classic.len(), 2, "the lines without one number as their bound");
    }

    #[test]
    fn the_lines_of_a_family_may_be_sorted_by_name() {
        let (sum, count) = (("sum", ""), ("count", ""));
        let (last, first) = (("bucket", r#",le="+Inf""#), ("bucket", r#",le="1""#));
        for order in [[sum, first, last, count], [sum, count, last, first], [last, first, count, sum]] {
            let lines = order
                .iter()
                .flat_map(|(part, le)| ["x", "y"].map(|a| format!("h_{part}{{a=\"{a}\"{le}}} 3\n")));
            let seen = convert(&format!("# TYPE h histogram\n{}# EOF\n", String::from_iter(lines)), false);
            let is_whole = |h: &NativeHistogram| matches!(h, NativeHistogram::Int(h) if (h.count, h.sum, &h.custom_values[..]) == (3, 3.0, &[1.0]));
            assert!(
                seen.native.len() == 2 && seen.native.iter().all(|n| is_whole(&n.1)),
                "{:?}",
                seen.native
            );
        }
    }

    #[test]
    fn classic_lines_stay_when_asked_for() {
        let seen = convert(TEXT, true);
        assert_eq!((seen.classic.len(), seen.native.len()), (11, 2));
    }
}
