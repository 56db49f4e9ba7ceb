//! Parses length-delimited protobuf `io.prometheus.client.MetricFamily` in place (client_model, `metrics.proto`; wire
//! format: protobuf documentation, "Encoding").
//!
//! Each sample gets the raw text form of its series, so that cache and labels work as for text formats. The classic
//! parts of histograms are read here: count, sum, buckets; `native_histogram` reads the rest if the job needs it. For a
//! native histogram, the classic series are returned only to jobs that want both, and only if it has classic buckets.

use koios_model::format::BoundTexts;
use koios_model::is_stale;
use koios_model::protobuf::{FieldIter, take, varint};
use koios_model::sample::normal_nan;

use super::classic_histogram::ClassicHistogram;
use super::number::open_metrics_float;
use super::protobuf_text::{push_escaped, push_pair, read_exemplar, read_time, utf8};
use super::{
    ExposedExemplar, ExpositionError, Kind, MetadataLine, ParseOptions, ParsedSample, SampleSink,
    native_histogram,
};

pub(super) fn parse(
    body: &[u8],
    options: ParseOptions,
    sink: &mut impl SampleSink,
) -> Result<(), ExpositionError> {
    let mut rest = body;
    let ((metric, series, classic), bounds) = (Default::default(), BoundTexts::new(open_metrics_float));
    let mut reader = Reader { options, sink, metric, series, classic, bounds };
    while !rest.is_empty() {
        let col = body.len() - rest.len();
        let fail =
            |cause: &str| ExpositionError { line: 0, col, cause: format!("protobuf at byte {col}: {cause}") };
        let length = varint(&mut rest).map_err(fail)?;
        let family = take(&mut rest, length).map_err(fail)?;
        reader.read_family(family).map_err(|cause| fail(&cause))?;
    }
    Ok(())
}

/// What all samples of one metric share.
#[derive(Default)]
struct Metric<'a> {
    name: &'a str,
    /// Where the name ends in the text form of a series.
    name_end: usize,
    /// Number of the bounds that were written.
    bounds: usize,
    /// In their text form.
    labels: Vec<u8>,
    /// Whether one of them is `le`. Its buckets then have that label twice, which fails the scrape.
    has_le: bool,
    /// Has the type and the timestamps.
    sample: ParsedSample<'static>,
}

struct Reader<'a, S> {
    options: ParseOptions,
    sink: &'a mut S,
    metric: Metric<'a>,
    /// The text form of the current series.
    series: Vec<u8>,
    classic: ClassicHistogram,
    bounds: BoundTexts,
}

impl<'a, S: SampleSink> Reader<'a, S> {
    fn read_family(&mut self, family: &'a [u8]) -> Result<(), String> {
        let (mut name, mut help, mut unit, mut kind) = ("", None, None, 0);
        let mut fields = FieldIter::of(family);
        while let Some((number, value)) = fields.next()? {
            match number {
                1 => name = utf8(value.bytes()?, "a metric name")?,
                2 => help = Some(utf8(value.bytes()?, "a help text")?),
                3 => kind = value.uint()?,
                5 => unit = Some(utf8(value.bytes()?, "a unit")?),
                _ => {}
            }
        }
        if name.is_empty() {
            return Err("a metric family without a name".into());
        }
        let (kind, value_field) = match kind {
            0 => (Kind::Counter, 3),
            1 => (Kind::Gauge, 2),
            2 => (Kind::Summary, 4),
            3 => (Kind::Unknown, 5),
            4 => (Kind::Histogram, 7),
            5 => (Kind::GaugeHistogram, 7),
            other => return Err(format!("unknown metric type {other} of {name:?}")),
        };
        self.sink.metadata(MetadataLine::Kind(name, kind));
        if let Some(help) = help {
            self.sink.metadata(MetadataLine::Help(name, help));
        }
        if let Some(unit) = unit {
            self.sink.metadata(MetadataLine::Unit(name, unit));
        }
        self.series.splice(.., *b"{");
        push_escaped(&mut self.series, name.as_bytes(), "a metric name")?;
        (self.metric.name, self.metric.name_end) = (name, self.series.len());
        each_message(family, 4, |metric| self.read_metric(metric, kind, value_field))
    }

    fn read_metric(&mut self, metric: &[u8], kind: Kind, value_field: u64) -> Result<(), String> {
        self.metric.labels.clear();
        (self.metric.bounds, self.metric.has_le) = (0, false);
        self.metric.sample = ParsedSample { kind, ..Default::default() };
        let mut content = None;
        let mut fields = FieldIter::of(metric);
        while let Some((number, value)) = fields.next()? {
            match number {
                1 => {
                    let label = push_pair(&mut self.metric.labels, value.bytes()?)?;
                    self.metric.has_le |= matches!(label, (b"le", [_, ..]));
                }
                6 => self.metric.sample.timestamp_ms = Some(value.int()?).filter(|t| *t != 0),
                n if n == value_field => content = Some(value.bytes()?),
                _ => {}
            }
        }
        match (kind, content) {
            (_, None) => Err(format!("metric {:?} has no {} value", self.metric.name, kind.as_str())),
            (Kind::Histogram | Kind::GaugeHistogram, Some(content)) => self.read_histogram(content),
            (Kind::Summary, Some(content)) => self.read_summary(content),
            (_, Some(content)) => self.read_simple(content),
        }
    }

    fn read_simple(&mut self, content: &[u8]) -> Result<(), String> {
        let (mut value, mut exemplar) = (0.0, None);
        let mut fields = FieldIter::of(content);
        while let Some((number, field)) = fields.next()? {
            match number {
                1 => value = field.double()?,
                2 => exemplar = Some(read_exemplar(field.bytes()?)?),
                3 => self.metric.sample.start_ms = Some(read_time(field.bytes()?)?),
                _ => {}
            }
        }
        self.emit("", None, value, exemplar);
        Ok(())
    }

    /// The count and the sum of a summary or a histogram.
    fn read_totals(&mut self, content: &[u8], start_field: u64) -> Result<(f64, f64), String> {
        let (mut count, mut sum, mut float_count) = (0.0, 0.0, None);
        let mut fields = FieldIter::of(content);
        while let Some((number, field)) = fields.next()? {
            match number {
                1 => count = field.uint()? as f64,
                2 => sum = field.double()?,
                n if n == start_field => self.metric.sample.start_ms = Some(read_time(field.bytes()?)?),
                4 => float_count = Some(field.double()?).filter(|c| *c > 0.0),
                _ => {}
            }
        }
        Ok((float_count.unwrap_or(count), normalized(sum)))
    }

    /// Passes them on, and returns the count.
    fn emit_totals(&mut self, content: &[u8], start_field: u64) -> Result<f64, String> {
        let (count, sum) = self.read_totals(content, start_field)?;
        self.emit("_count", None, count, None);
        self.emit("_sum", None, sum, None);
        Ok(count)
    }

    fn read_summary(&mut self, content: &[u8]) -> Result<(), String> {
        self.emit_totals(content, 4)?;
        each_message(content, 3, |message| {
            let (mut quantile, mut value) = (0.0, 0.0);
            let mut fields = FieldIter::of(message);
            while let Some((number, field)) = fields.next()? {
                match number {
                    1 => quantile = field.double()?,
                    2 => value = field.double()?,
                    _ => {}
                }
            }
            self.emit("", Some(("quantile", quantile)), value, None);
            Ok(())
        })
    }

    fn read_histogram(&mut self, content: &[u8]) -> Result<(), String> {
        if self.options.native && self.read_native(content)? {
            return Ok(());
        }
        let converts = self.options.convert_classic && self.metric.sample.kind == Kind::Histogram;
        if !converts || self.options.classic || self.metric.has_le {
            self.read_classic(content)?;
        }
        if converts { self.convert(content) } else { Ok(()) }
    }

    /// Reads the buckets and exemplars of a histogram into `classic`: its own exemplars, or else those of its buckets, as far
    /// as they have a timestamp.
    fn read_parts(&mut self, content: &[u8]) -> Result<(), String> {
        self.classic.clear();
        let ClassicHistogram { buckets, exemplars, .. } = &mut self.classic;
        let (mut of_buckets, mut fields) = (Vec::new(), FieldIter::of(content));
        while let Some((number, field)) = fields.next()? {
            match number {
                3 => {
                    let (bound, cumulative, exemplar) = read_bucket(field.bytes()?)?;
                    buckets.push((bound, cumulative));
                    of_buckets.extend(exemplar);
                }
                15 => self.metric.sample.start_ms = Some(read_time(field.bytes()?)?),
                16 => exemplars.push(read_exemplar(field.bytes()?)?),
                _ => {}
            }
        }
        if exemplars.is_empty() {
            exemplars.append(&mut of_buckets);
        }
        exemplars.retain(|e| e.timestamp_ms.is_some());
        Ok(())
    }

    /// Passes on a classic histogram as a native one.
    fn convert(&mut self, content: &[u8]) -> Result<(), String> {
        self.read_parts(content)?;
        let (count, sum) = self.read_totals(content, 15)?;
        (self.classic.count, self.classic.sum) = (Some(count), Some(sum));
        self.write_series("", None);
        self.classic.convert(ParsedSample { series: &self.series, ..self.metric.sample }, self.sink);
        Ok(())
    }

    fn read_classic(&mut self, content: &[u8]) -> Result<(), String> {
        let count = self.emit_totals(content, 15)?;
        let mut infinite = false;
        each_message(content, 3, |bucket| {
            let (bound, cumulative, exemplar) = read_bucket(bucket)?;
            infinite |= bound == f64::INFINITY;
            self.emit("_bucket", Some(("le", bound)), cumulative, exemplar);
            Ok(())
        })?;
        if !infinite {
            self.emit("_bucket", Some(("le", f64::INFINITY)), count, None);
        }
        Ok(())
    }

    /// Passes on a histogram that has a native part, and returns whether it has one.
    fn read_native(&mut self, content: &[u8]) -> Result<bool, String> {
        let histogram = native_histogram::read(content, self.metric.sample.kind == Kind::GaugeHistogram)
            .map_err(|cause| format!("histogram {:?}: {cause}", self.metric.name))?;
        let Some(histogram) = &histogram else { return Ok(false) };
        self.read_parts(content)?;
        self.write_series("", None);
        let sample = ParsedSample { series: &self.series, histogram: Some(histogram), ..self.metric.sample };
        self.sink.sample(ParsedSample { exemplars: &self.classic.exemplars, ..sample });
        if self.options.classic && !self.classic.buckets.is_empty() {
            self.read_classic(content)?;
        }
        Ok(true)
    }

    /// Writes `{"name<suffix>",labels…,bound}` to `series`.
    fn write_series(&mut self, suffix: &str, bound: Option<(&str, f64)>) {
        self.series.truncate(self.metric.name_end);
        self.series.extend_from_slice(suffix.as_bytes());
        self.series.push(b'"');
        if !self.metric.labels.is_empty() {
            self.series.push(b',');
            self.series.extend_from_slice(&self.metric.labels);
        }
        if let Some((label, bound)) = bound {
            for part in [",", label, "=\"", self.bounds.get(self.metric.bounds, bound), "\""] {
                self.series.extend_from_slice(part.as_bytes());
            }
            self.metric.bounds += 1;
        }
        self.series.push(b'}');
    }

    fn emit(
        &mut self,
        suffix: &str,
        bound: Option<(&str, f64)>,
        value: f64,
        exemplar: Option<ExposedExemplar>,
    ) {
        self.write_series(suffix, bound);
        let (value, exemplars) = (normalized(value), exemplar.as_slice());
        self.sink.sample(ParsedSample { series: &self.series, value, exemplars, ..self.metric.sample });
    }
}

/// Calls `read` for each message in the repeated field with this number.
fn each_message(
    message: &[u8],
    wanted: u64,
    mut read: impl FnMut(&[u8]) -> Result<(), String>,
) -> Result<(), String> {
    let mut fields = FieldIter::of(message);
    while let Some((number, field)) = fields.next()? {
        if number == wanted {
            read(field.bytes()?)?;
        }
    }
    Ok(())
}

/// Upper bound, cumulative count and exemplar of a classic bucket.
#[inline]
fn read_bucket(message: &[u8]) -> Result<(f64, f64, Option<ExposedExemplar>), String> {
    let (mut cumulative, mut bound, mut exemplar) = (0.0, 0.0, None);
    let mut fields = FieldIter::of(message);
    while let Some((number, field)) = fields.next()? {
        match number {
            1 => cumulative = field.uint()? as f64,
            2 => bound = field.double()?,
            3 => exemplar = Some(read_exemplar(field.bytes()?)?),
            4 if field.double()? > 0.0 => cumulative = field.double()?,
            _ => {}
        }
    }
    Ok((bound, cumulative, exemplar))
}

/// Every NaN but the staleness marker becomes the normal one.
fn normalized(value: f64) -> f64 {
    if value.is_nan() && !is_stale(value) { normal_nan() } else { value }
}
