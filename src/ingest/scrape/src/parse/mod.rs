//! Parsers for the exposition formats. Series that the scrape cache already knows are not copied.
//!
//! Owns three lexers (Prometheus text 0.0.4 and 1.0.0; OpenMetrics 1.0; length-delimited protobuf
//! `io.prometheus.client.MetricFamily`) behind one function. A sample refers to the raw bytes of its series. Labels are
//! built from them only when the caller asks, which it does when its cache has no entry.
//!
//! Invariants: no input makes a lexer panic, or allocate memory for a length that it only claims. Parsing ends at the
//! first error, with line, column and cause (for protobuf: line 0, and the byte offset as column).

mod classic_histogram;
mod classic_to_native;
mod created_lines;
mod native_histogram;
mod number;
mod openmetrics;
mod protobuf;
mod protobuf_text;
mod series_text;
mod text;

#[cfg(test)]
mod tests;

use koios_config::ScrapeProtocol;

use crate::native_histogram::NativeHistogram;
pub use series_text::{ExposedLabels, labels_of_series};

/// Format of a body.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExpositionFormat {
    /// Prometheus text format, both versions.
    Text,
    /// OpenMetrics text format.
    OpenMetrics,
    /// Length-delimited protobuf.
    Protobuf,
}

impl ExpositionFormat {
    /// The format for a `Content-Type`; `fallback` is used when it is missing or unknown.
    ///
    /// # Errors
    /// The error message of Prometheus when there is no format to use.
    pub(crate) fn from_content_type(
        content_type: Option<&str>,
        fallback: Option<ScrapeProtocol>,
    ) -> Result<Self, String> {
        let written = content_type.unwrap_or("").trim();
        let media = written.split(';').next().unwrap_or("").trim().to_ascii_lowercase();
        let from_fallback = fallback.map(|f| match f {
            ScrapeProtocol::PrometheusProto => ExpositionFormat::Protobuf,
            ScrapeProtocol::OpenMetrics001 | ScrapeProtocol::OpenMetrics100 => ExpositionFormat::OpenMetrics,
            ScrapeProtocol::PrometheusText004 | ScrapeProtocol::PrometheusText100 => ExpositionFormat::Text,
        });
        match media.as_str() {
            "text/plain" => Ok(ExpositionFormat::Text),
            "application/openmetrics-text" => Ok(ExpositionFormat::OpenMetrics),
            "application/vnd.google.protobuf" => Ok(ExpositionFormat::Protobuf),
            _ => from_fallback.ok_or_else(|| {
                let state = if written.is_empty() {
                    "non-compliant scrape target sending blank Content-Type".to_owned()
                } else {
                    format!("received unsupported Content-Type {written:?}")
                };
                format!("{state} and no fallback_scrape_protocol specified for target")
            }),
        }
    }
}

/// Metric type from a `TYPE` line.
pub use koios_model::metadata::MetricKind as Kind;

/// An exemplar as exposed.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ExposedExemplar {
    /// Its labels, not parsed: `a="b",c="d"` without the braces.
    pub labels: Vec<u8>,
    /// The observed value, in the unit of the metric.
    pub value: f64,
    /// Exposed timestamp, milliseconds.
    pub timestamp_ms: Option<i64>,
}

/// Which histograms a job reads, and whether it reads start timestamps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ParseOptions {
    /// Whether to read native histograms.
    pub native: bool,
    /// Whether to convert classic histograms to native ones.
    pub convert_classic: bool,
    /// Whether to keep the classic series of histograms that are native or were converted.
    pub classic: bool,
    /// Whether start timestamps are wanted. `_created` lines of OpenMetrics are then no samples.
    pub start_timestamps: bool,
}

/// One sample as exposed.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ParsedSample<'a> {
    /// Name and labels as written in the body; the key of the scrape cache.
    pub series: &'a [u8],
    /// Value. Every NaN becomes the normal NaN.
    pub value: f64,
    /// A native histogram, in place of `value`.
    pub histogram: Option<&'a NativeHistogram>,
    /// Exposed timestamp, milliseconds.
    pub timestamp_ms: Option<i64>,
    /// Type of its metric family, from the last `TYPE` line.
    pub kind: Kind,
    /// When counting started, milliseconds, from protobuf or from a `_created` line.
    pub start_ms: Option<i64>,
    /// Only a native histogram has more than one.
    pub exemplars: &'a [ExposedExemplar],
    /// Whether `series` is what `SampleSink::predict` has just found.
    pub guessed: bool,
}

/// Metadata of a metric family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MetadataLine<'a> {
    /// The metric type, from `TYPE`.
    Kind(&'a str, Kind),
    /// The help text, from `HELP`, unescaped.
    Help(&'a str, &'a str),
    /// The unit, from `UNIT`.
    Unit(&'a str, &'a str),
}

/// Receives what a lexer finds, in order. Every closure that takes a sample is a sink.
pub trait SampleSink {
    /// The length of the raw series that the sink expects next, if `text` starts with it. That saves scanning the line.
    fn predict(&self, _text: &[u8]) -> Option<usize> {
        None
    }

    /// Takes a sample.
    fn sample(&mut self, sample: ParsedSample<'_>);

    /// Takes metadata of a metric family.
    fn metadata(&mut self, _metadata: MetadataLine<'_>) {}

    /// Notes a classic histogram that cannot be converted, because its counts contradict each other.
    fn inconsistent_histogram(&mut self) {}
}

impl<F: FnMut(ParsedSample<'_>)> SampleSink for F {
    fn sample(&mut self, sample: ParsedSample<'_>) {
        self(sample);
    }
}

/// A format error in a body.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {col}: {cause}")]
pub struct ExpositionError {
    /// Line number from 1; 0 for binary formats.
    pub line: usize,
    /// Column in bytes from 1; for binary formats the byte offset.
    pub col: usize,
    /// What is wrong.
    pub cause: String,
}

impl ExpositionError {
    /// An error at byte `at` of `body`.
    fn at(body: &[u8], at: usize, cause: impl Into<String>) -> Self {
        let before = &body[..at.min(body.len())];
        let line = memchr::memchr_iter(b'\n', before).count() + 1;
        let start = memchr::memrchr(b'\n', before).map_or(0, |i| i + 1);
        Self { line, col: before.len() - start + 1, cause: cause.into() }
    }
}

/// Parses a body. `sink` has already received everything before an error; the caller must undo that.
///
/// # Errors
/// The first format error.
pub fn parse(
    format: ExpositionFormat,
    body: &[u8],
    options: ParseOptions,
    sink: &mut impl SampleSink,
) -> Result<(), ExpositionError> {
    // Protobuf has whole histograms, which its lexer converts.
    if !options.convert_classic || format == ExpositionFormat::Protobuf {
        return lex(format, body, options, sink);
    }
    let mut converting = classic_to_native::ClassicHistogramConverter::new(sink, options.classic);
    let parsed = lex(format, body, options, &mut converting);
    converting.flush();
    parsed
}

fn lex(
    format: ExpositionFormat,
    body: &[u8],
    options: ParseOptions,
    sink: &mut impl SampleSink,
) -> Result<(), ExpositionError> {
    match format {
        ExpositionFormat::Text => text::parse(body, sink),
        ExpositionFormat::OpenMetrics if options.start_timestamps => created_lines::parse(body, sink),
        ExpositionFormat::OpenMetrics => openmetrics::parse(body, sink),
        ExpositionFormat::Protobuf => protobuf::parse(body, options, sink),
    }
}

/// Part of the input for an error message: at most 40 bytes, printable.
fn excerpt(bytes: &[u8]) -> String {
    let line = bytes.split(|b| *b == b'\n').next().unwrap_or(&[]);
    let cut = &line[..line.len().min(40)];
    let text = String::from_utf8_lossy(cut);
    if line.is_empty() { "end of line".to_owned() } else { format!("{text:?}") }
}
