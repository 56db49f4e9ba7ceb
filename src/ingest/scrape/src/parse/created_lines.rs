//! Turns the `_created` lines of OpenMetrics into the start timestamps of their counters, histograms and summaries.
//!
//! Such a line may follow the samples that it belongs to, so the body is read twice. Memory: one table entry of 16
//! bytes per `_created` line.

use hashbrown::HashMap;
use koios_model::cooperative;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::series_text::{unquoted, walk};
use super::{ExpositionError, Kind, MetadataLine, ParsedSample, SampleSink, openmetrics};

/// Lines of the first pass that are read before other work may come first.
const LINES_UNYIELDING: u64 = 1024;

/// Parses an OpenMetrics body. `sink` gets samples with start timestamps, and no `_created` lines.
pub(super) fn parse(body: &[u8], sink: &mut impl SampleSink) -> Result<(), ExpositionError> {
    if memchr::memmem::find(body, b"_created").is_none() {
        return openmetrics::parse(body, sink);
    }
    let mut created = CreatedLines::default();
    // The second pass reports the same error, after the samples before it.
    let _ = openmetrics::parse(body, &mut created);
    openmetrics::parse(body, &mut StartTimestampSink { created, sink })
}

/// The start timestamps of a body.
#[derive(Default)]
struct CreatedLines {
    /// Name in the last `TYPE` line, without `_total`.
    family: String,
    /// Milliseconds, by the hash of family and labels.
    starts: HashMap<u64, i64>,
    lines: u64,
}

impl CreatedLines {
    /// The hash of the metric that a line is part of, and whether it is the `_created` line. `None` for a line that
    /// has no start timestamp.
    fn metric_of(&self, sample: &ParsedSample<'_>) -> Option<(u64, bool)> {
        let (bound, suffixes): (&[u8], &[&[u8]]) = match sample.kind {
            Kind::Counter => (b"", &[b"", b"_total"]),
            Kind::Histogram => (b"le", &[b"_bucket", b"_count", b"_sum"]),
            Kind::Summary => (b"quantile", &[b"", b"_count", b"_sum"]),
            _ => return None,
        };
        let (raw, family) = (sample.series, self.family.as_bytes());
        let (mut hash, mut suffix) = (xxh3_64(family), None);
        walk(raw, 0, true, &mut |(from, to), value| {
            let name = unquoted(&raw[from..to]);
            match value {
                None => suffix = name.strip_prefix(family),
                Some(_) if name == bound => {}
                // A sum, because the order of labels may differ between lines.
                Some((from, to)) => {
                    hash = hash.wrapping_add(xxh3_64_with_seed(&raw[from..to], xxh3_64(name)))
                }
            }
        })
        .ok()?;
        let is_created = suffix? == b"_created";
        (is_created || suffixes.contains(&suffix?)).then_some((hash, is_created))
    }
}

impl SampleSink for CreatedLines {
    fn sample(&mut self, sample: ParsedSample<'_>) {
        self.lines += 1;
        if self.lines.is_multiple_of(LINES_UNYIELDING) {
            cooperative::yield_now();
        }
        if let Some((metric, true)) = self.metric_of(&sample)
            && sample.value.is_finite()
        {
            self.starts.insert(metric, (sample.value * 1000.0) as i64);
        }
    }

    fn metadata(&mut self, metadata: MetadataLine<'_>) {
        if let MetadataLine::Kind(name, kind) = metadata {
            name.strip_suffix("_total")
                .filter(|_| kind == Kind::Counter)
                .unwrap_or(name)
                .clone_into(&mut self.family);
        }
    }
}

/// Adds start timestamps for the sink behind it.
struct StartTimestampSink<'s, S> {
    created: CreatedLines,
    sink: &'s mut S,
}

impl<S: SampleSink> SampleSink for StartTimestampSink<'_, S> {
    fn predict(&self, text: &[u8]) -> Option<usize> {
        self.sink.predict(text)
    }

    fn sample(&mut self, sample: ParsedSample<'_>) {
        let start_ms = match self.created.metric_of(&sample) {
            Some((_, true)) => return,
            Some((metric, false)) => self.created.starts.get(&metric).copied(),
            None => None,
        };
        self.sink.sample(ParsedSample { start_ms, ..sample });
    }

    fn metadata(&mut self, metadata: MetadataLine<'_>) {
        self.created.metadata(metadata);
        self.sink.metadata(metadata);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_sample_gets_the_start_of_its_own_metric() {
        let body = r#"# TYPE a counter
a_total{x="1",y="2"} 1
a_created{y="2",x="1"} 10.5
a_total{x="2",y="1"} 2
a_other{x="1",y="2"} 3
# TYPE "h.s" histogram
{"h.s_created"} 20
{"h.s_bucket",le="+Inf"} 4
{"h.s_count"} 5
# TYPE s summary
s{quantile="0.5"} 6
s_created 30
# TYPE pod_created gauge
pod_created 7
# EOF
"#;
        let mut got = Vec::new();
        parse(body.as_bytes(), &mut |s: ParsedSample<'_>| {
            got.push((s.value as i64, s.start_ms.unwrap_or(0)))
        })
        .unwrap();
        assert_eq!(got, [(1, 10_500), (2, 0), (3, 0), (4, 20_000), (5, 20_000), (6, 30_000), (7, 0)]);
    }
}
