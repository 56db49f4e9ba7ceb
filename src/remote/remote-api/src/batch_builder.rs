//! Builds the batch of a request, series by series, for both protocol versions.
//!
//! Owns what happens to a series after its fields are found: labels first, because messages about its samples need
//! them, then floats, histograms and exemplars. If a series cannot be stored, neither can its samples. Decoding
//! continues after an invalid series but stops at broken protobuf, which makes the whole request invalid.

use std::collections::HashSet;

use koios_model::Exemplar;
use koios_model::exemplar::EXEMPLAR_CHARS_MAX;
use koios_model::metadata::{MetricKind, MetricMetadata};

use crate::batch::{PushBatch, PushExemplar, PushSample, PushSeries, PushValue};
use crate::fingerprint::Fingerprint;
use crate::histogram::{self, HistogramReadResult};
use crate::labels::{LabelFault, LabelReader};
use crate::limits::WriteLimits;
use crate::rejections::{PushRejectReason, Rejections, display_labels};
use crate::series_cache::CachedSeries;
use koios_model::protobuf::{FieldIter, ProtobufError, varint};

/// The first bytes of the fields of a `Sample`.
const VALUE_KEY: u8 = 0x09;
const TIME_KEY: u8 = 0x10;
/// Maximum length of a UTF-8 character, in bytes.
const UTF8_MAX: usize = 4;
/// Most series for which memory is taken before they are decoded.
const EXPECTED_SERIES_MAX: usize = 4096;

/// Why a whole request is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// Its bytes are not a valid message.
    #[error(
        "broken protobuf in series or metadata number {at}: {why}. Check that the body is the message that Content-Type names"
    )]
    Broken {
        /// Number of the series or metadata field, from 0.
        at: usize,
        /// What is wrong.
        why: &'static str,
    },
    /// The request exceeds a limit.
    #[error("the request has more than {max} {what}. Send fewer series per request")]
    TooMuch {
        /// What there is too much of.
        what: &'static str,
        /// The limit.
        max: usize,
    },
}

/// Result of decoding a request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DecodedWrite {
    /// The data that can be stored.
    pub batch: PushBatch,
    /// The data that was rejected; the sender gets an error for it.
    pub faults: Rejections,
    /// Number of float samples sent, including rejected and dropped ones.
    pub floats: u64,
    /// Number of native histograms sent.
    pub histograms: u64,
    /// Number of exemplars sent.
    pub exemplars: u64,
    /// Number of version 1 series with invalid labels, for the metrics of Prometheus. They are in `faults` too.
    pub dropped_series: u64,
    /// Number of their samples and histograms.
    pub dropped_samples: u64,
}

/// How to treat a series with invalid labels or without samples.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum InvalidSeriesPolicy {
    /// Version 1: invalid labels are also counted apart, and a series without any data is no error.
    Drop,
    Report,
    /// As `Report`, but a series without any data is no error: another node sends it.
    Relay,
}

pub(crate) struct BatchBuilder<'a> {
    pub(crate) out: DecodedWrite,
    pub(crate) labels: LabelReader<'a>,
    limits: WriteLimits,
    parts: usize,
    start: usize,
    /// The `PushSeries::identity` of the current series.
    pub(crate) identity: Option<(Fingerprint, Option<CachedSeries>)>,
    /// The messages of the current series.
    pub(crate) histograms: Vec<&'a [u8]>,
    pub(crate) exemplars: Vec<&'a [u8]>,
    families: HashSet<&'a [u8]>,
}

/// Why decoding of a series or of the request stopped.
pub(crate) enum DecodeStop {
    Broken(ProtobufError),
    TooMuch(&'static str, usize),
}

impl From<ProtobufError> for DecodeStop {
    fn from(why: ProtobufError) -> Self {
        Self::Broken(why)
    }
}

impl DecodeStop {
    pub(crate) fn at(self, at: usize) -> DecodeError {
        match self {
            Self::Broken(why) => DecodeError::Broken { at, why },
            Self::TooMuch(what, max) => DecodeError::TooMuch { what, max },
        }
    }
}

/// Time and value of a `Sample` that has nothing else, in the order in which encoders write them. They leave out the
/// value 0.
#[inline]
pub(crate) fn usual_sample(message: &[u8]) -> Option<(i64, f64)> {
    let (value, rest) = match message {
        [VALUE_KEY, rest @ ..] => rest.split_first_chunk()?,
        _ => (&[0; 8], message),
    };
    let mut time = rest.strip_prefix(&[TIME_KEY])?;
    let t = varint(&mut time).ok()?;
    time.is_empty().then_some((t as i64, f64::from_le_bytes(*value)))
}

/// Time, value and start timestamp of a `Sample`. Only version 2 has the start timestamp.
#[inline]
pub(crate) fn read_sample(message: &[u8]) -> Result<(i64, f64, i64), ProtobufError> {
    if let Some((t, v)) = usual_sample(message) {
        return Ok((t, v, 0));
    }
    let (mut t, mut v, mut start) = (0, 0.0, 0);
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        match number {
            1 => v = value.double()?,
            2 => t = value.int()?,
            // In version 1 the field is unknown and may have any type.
            3 => start = value.int().unwrap_or(0),
            _ => {}
        }
    }
    Ok((t, v, start))
}

impl<'a> BatchBuilder<'a> {
    pub(crate) fn new(limits: &WriteLimits) -> Self {
        Self {
            out: DecodedWrite::default(),
            labels: LabelReader::new(limits),
            limits: *limits,
            parts: limits.histogram_parts,
            start: 0,
            identity: None,
            histograms: Vec::new(),
            exemplars: Vec::new(),
            families: HashSet::new(),
        }
    }

    /// Makes room for about so many series with one sample each.
    pub(crate) fn expect_series(&mut self, count: usize) {
        let count = count.min(EXPECTED_SERIES_MAX);
        self.out.batch.series.reserve(count);
        self.out.batch.samples.reserve(count);
    }

    /// Starts a new series.
    #[inline]
    pub(crate) fn begin_series(&mut self) {
        self.labels.clear();
        self.histograms.clear();
        self.exemplars.clear();
        self.start = self.out.batch.samples.len();
    }

    /// Adds a `Sample` to the current series.
    #[inline]
    pub(crate) fn sample(&mut self, message: &[u8]) -> Result<(), DecodeStop> {
        let (t, v, start) = read_sample(message)?;
        self.float(t, v, start)
    }

    /// Adds a float to the current series.
    #[inline]
    pub(crate) fn float(&mut self, t: i64, v: f64, start: i64) -> Result<(), DecodeStop> {
        self.out.floats += 1;
        self.push(PushSample { t, v: PushValue::Float(v), start })
    }

    #[inline]
    fn push(&mut self, sample: PushSample) -> Result<(), DecodeStop> {
        if self.out.batch.samples.len() >= self.limits.samples {
            return Err(DecodeStop::TooMuch("samples", self.limits.samples));
        }
        self.out.batch.samples.push(sample);
        Ok(())
    }

    /// Number of floats and histograms of the current series.
    pub(crate) fn samples_here(&self) -> u64 {
        (self.out.batch.samples.len() - self.start + self.histograms.len()) as u64
    }

    /// Rejects the current series with all its samples.
    pub(crate) fn reject_series(&mut self, reason: PushRejectReason, why: String) {
        let samples = self.discard_series();
        self.out.faults.add(reason, samples, || why);
    }

    /// Removes the current series. Returns the number of its samples.
    fn discard_series(&mut self) -> u64 {
        let samples = self.samples_here();
        self.out.histograms += self.histograms.len() as u64;
        self.out.exemplars += self.exemplars.len() as u64;
        self.out.batch.samples.truncate(self.start);
        samples
    }

    /// Finishes the current series, whose labels are in `labels`. `labels_of` reads the labels of an exemplar, and
    /// returns whether it could resolve them.
    pub(crate) fn finish_series(
        &mut self,
        on_invalid: InvalidSeriesPolicy,
        labels_of: impl Fn(&mut LabelReader<'a>, &'a [u8]) -> Result<bool, DecodeStop>,
    ) -> Result<(), DecodeStop> {
        let labels = match self.labels.series(&self.limits) {
            Ok(labels) => labels,
            Err(LabelFault::Budget) => return Err(self.too_many_label_bytes()),
            Err(LabelFault::Series(reason, why)) => {
                if reason == PushRejectReason::InvalidLabels && on_invalid == InvalidSeriesPolicy::Drop {
                    self.out.dropped_samples += self.samples_here();
                    self.out.dropped_series += 1;
                }
                self.reject_series(reason, why);
                return Ok(());
            }
        };
        self.finish_valid_series(PushSeries::new(labels, 0..0), on_invalid, labels_of)
    }

    pub(crate) fn too_many_label_bytes(&self) -> DecodeStop {
        DecodeStop::TooMuch("bytes of labels, written out,", self.limits.label_bytes)
    }

    /// Like `finish_series`, for a series whose labels are valid.
    #[inline]
    pub(crate) fn finish_valid_series(
        &mut self,
        mut series: PushSeries,
        on_invalid: InvalidSeriesPolicy,
        labels_of: impl Fn(&mut LabelReader<'a>, &'a [u8]) -> Result<bool, DecodeStop>,
    ) -> Result<(), DecodeStop> {
        // Prometheus sends each exemplar in an entry of its own, without a sample.
        if on_invalid == InvalidSeriesPolicy::Report && self.samples_here() == 0 && self.exemplars.is_empty()
        {
            self.reject_series(PushRejectReason::EmptySeries, display_labels(series.labels()));
            return Ok(());
        }
        if !self.histograms.is_empty() {
            self.read_histograms(&series)?;
        }
        (series.samples, series.identity) =
            (self.start as u32..self.out.batch.samples.len() as u32, self.identity);
        if !series.samples.is_empty() || !self.exemplars.is_empty() {
            self.out.batch.series.push(series);
        }
        if self.exemplars.is_empty() { Ok(()) } else { self.read_exemplars(labels_of) }
    }

    fn read_histograms(&mut self, series: &PushSeries) -> Result<(), DecodeStop> {
        for message in std::mem::take(&mut self.histograms) {
            self.out.histograms += 1;
            let read = if message.len() > self.limits.histogram_bytes {
                HistogramReadResult::Bad(
                    0,
                    format!("{} bytes, at most {}", message.len(), self.limits.histogram_bytes),
                )
            } else {
                histogram::read(message, &mut self.parts)?
            };
            match read {
                HistogramReadResult::Good(sample) => self.push(sample)?,
                HistogramReadResult::Bad(t, why) => {
                    let describe = || format!("{why} ({} at {t})", display_labels(series.labels()));
                    self.out.faults.add(PushRejectReason::BadHistogram, 1, describe);
                }
                HistogramReadResult::Budget => {
                    return Err(DecodeStop::TooMuch("histogram buckets", self.limits.histogram_parts));
                }
            }
        }
        Ok(())
    }

    /// Reads the exemplars. They are optional data: an invalid one is left out and counted.
    fn read_exemplars(
        &mut self,
        labels_of: impl Fn(&mut LabelReader<'a>, &'a [u8]) -> Result<bool, DecodeStop>,
    ) -> Result<(), DecodeStop> {
        let series = (self.out.batch.series.len() - 1) as u32;
        for message in std::mem::take(&mut self.exemplars) {
            self.out.exemplars += 1;
            self.labels.clear();
            if !labels_of(&mut self.labels, message)? {
                continue;
            }
            let (mut t, mut v) = (0, 0.0);
            let mut fields = FieldIter::of(message);
            while let Some((number, value)) = fields.next()? {
                match number {
                    2 => v = value.double()?,
                    3 => t = value.int()?,
                    _ => {}
                }
            }
            let short = self.labels.bytes() <= EXEMPLAR_CHARS_MAX * UTF8_MAX;
            if !short || self.out.batch.exemplars.len() >= self.limits.exemplars {
                continue;
            }
            let Ok(labels) = self.labels.any_labels() else { continue };
            let exemplar = Exemplar { labels, t, v };
            if exemplar.is_short() {
                self.out.batch.exemplars.push(PushExemplar { series, exemplar });
            }
        }
        Ok(())
    }

    /// Adds the metadata of a metric family. Only the first entry of a family counts, and one that exceeds a limit is
    /// left out.
    pub(crate) fn family(&mut self, name: &'a [u8], kind: u64, help: &'a [u8], unit: &'a [u8]) {
        let max = self.limits.help_bytes;
        let long = name.len() > self.limits.name_bytes || help.len() > max || unit.len() > max;
        if name.is_empty() || long || self.out.batch.metadata.len() >= self.limits.families {
            return;
        }
        if !self.families.insert(name) || !self.labels.charge(name.len() + help.len() + unit.len()) {
            return;
        }
        let [name, help, unit] = [name, help, unit].map(|text| String::from_utf8_lossy(text).into_owned());
        let kind = u8::try_from(kind).ok().and_then(MetricKind::from_u8).unwrap_or_default();
        self.out.batch.metadata.push((name, MetricMetadata { kind, help, unit }));
    }
}
