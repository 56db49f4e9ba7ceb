//! The scrape loop state of one target: turns bodies into samples to append and report series.
//!
//! Pure and synchronous: gets the time as an argument and returns samples. Staleness markers are not its job, because they
//! depend on what was stored, which may be the scrapes of another node.
//!
//! The cache has two tables. *Rows* are raw exposed series, found by prediction (the previous order) or by lookup.
//! *Slots* are final label sets; several rows can lead to one slot. Storage references are kept in slots and belong to
//! the caller.
//!
//! Invariants: after a failed scrape the output contains nothing from its body. A slot that the output refers to stays
//! valid until the next call of `ingest`. Each slot gets one sample per scrape unless samples have timestamps.

mod exemplars;
mod labels;
mod metadata;
mod new_series;
mod page_families;
mod pieces;
mod rows;
mod scrape_cache;
mod slab;

#[cfg(test)]
mod model_tests;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use koios_config::{NameScheme, RelabelRule, ScrapeConfig, ScrapeLimits};
use koios_model::metadata::REPORT_SERIES;
use koios_model::{Exemplar, Labels, LabelsBuilder, METRIC_NAME, cooperative};

use exemplars::ScrapedExemplars;
pub use labels::check_limits;
use labels::{FamilyUnit, Labeller};
pub use metadata::{FamilyTable, SharedFamilies};
use new_series::NewSeries;
use page_families::MetadataHash;
pub use page_families::PageFamilies;
pub use scrape_cache::CacheIndex;
use scrape_cache::ScrapeCache;

use crate::native_histogram::{HistogramResolution, NativeHistogram};
use crate::parse::{self, ExpositionFormat, MetadataLine, ParseOptions, ParsedSample, SampleSink};
use crate::target::Target;

/// Samples that are read before other work may come first: about a tenth of a millisecond, or one when all are new.
const SAMPLES_UNYIELDING: u64 = 1024;

/// Number of report series that are written without `extra_scrape_metrics`.
const BASIC_REPORT_SERIES: usize = 5;

/// Settings of a job that apply after the fetch.
#[derive(Clone, Debug, PartialEq)]
pub struct IngestSettings {
    honor_labels: bool,
    honor_timestamps: bool,
    track_timestamps_staleness: bool,
    metric_relabel: Vec<RelabelRule>,
    limits: ScrapeLimits,
    name_scheme: NameScheme,
    extra_scrape_metrics: bool,
    type_and_unit_labels: bool,
    /// For `scrape_timeout_seconds`.
    timeout_ms: i64,
    histograms: ParseOptions,
    resolution: HistogramResolution,
}

impl IngestSettings {
    /// These settings of a job with those that the labels of a target override.
    pub fn for_target(self: &Arc<Self>, target: &Target) -> Arc<Self> {
        let Target { histograms, timeout_ms, .. } = *target;
        // No label chooses this: it depends on what the node stores.
        let histograms = ParseOptions { start_timestamps: self.histograms.start_timestamps, ..histograms };
        if (histograms, timeout_ms) == (self.histograms, self.timeout_ms) {
            return self.clone();
        }
        Arc::new(Self { histograms, timeout_ms, ..(**self).clone() })
    }

    /// Whether a series with a timestamp of its own gets a staleness marker when it ends.
    pub fn tracks_timestamps(&self) -> bool {
        self.track_timestamps_staleness
    }

    /// The number of samples at the end of each scrape that are about the scrape, in the order of `REPORT_SERIES`.
    pub fn report_count(&self) -> usize {
        if self.extra_scrape_metrics { REPORT_SERIES.len() } else { BASIC_REPORT_SERIES }
    }

    /// The settings of a job.
    pub fn from_job(job: &ScrapeConfig) -> Arc<Self> {
        Arc::new(Self {
            honor_labels: job.honor_labels,
            honor_timestamps: job.honor_timestamps,
            track_timestamps_staleness: job.track_timestamps_staleness,
            metric_relabel: job.metric_relabel_configs.clone(),
            limits: job.limits,
            name_scheme: job.name_scheme,
            extra_scrape_metrics: job.extra_scrape_metrics,
            type_and_unit_labels: job.type_and_unit_labels,
            timeout_ms: job.scrape_timeout_ms,
            histograms: ParseOptions {
                native: job.scrape_native_histograms,
                convert_classic: job.convert_classic_histograms_to_nhcb,
                classic: job.always_scrape_classic_histograms,
                start_timestamps: job.start_timestamps,
            },
            resolution: HistogramResolution::new(
                job.native_histogram_bucket_limit,
                job.native_histogram_min_bucket_factor,
            ),
        })
    }
}

/// A sample to append.
#[derive(Clone, Debug, PartialEq)]
pub struct ScrapedSample {
    /// Its series; see `ScrapeLoopState::labels_of` and `reference`.
    pub series: CacheIndex,
    /// Timestamp, milliseconds.
    pub t: i64,
    /// The value of a float.
    pub v: f64,
    /// A native histogram, in place of `v`.
    pub histogram: Option<NativeHistogram>,
    /// Start timestamp, 0 if it is unknown or not wanted.
    pub start: i64,
}

impl ScrapedSample {
    fn float(series: CacheIndex, t: i64, v: f64) -> Self {
        Self { series, t, v, histogram: None, start: 0 }
    }
}

/// The body of a scrape.
#[derive(Clone, Copy, Debug)]
pub struct ScrapeBody<'a> {
    /// Decompressed bytes.
    pub bytes: &'a [u8],
    /// Format of the body.
    pub format: ExpositionFormat,
}

/// Why a scrape fails.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
#[error("{cause}")]
pub struct ScrapeFailure {
    /// Error message as in Prometheus, shown on /targets.
    pub cause: String,
    /// The limit that the scrape has exceeded.
    pub limit: Option<ScrapeLimit>,
    /// Whether another node may succeed although the target has got the request: it has refused the login, or its response was too slow on the way.
    pub may_be_of_node: bool,
}

/// A limit of a job, which fails a scrape.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScrapeLimit {
    /// `body_size_limit`.
    BodySize,
    /// `sample_limit`.
    Samples,
    /// `native_histogram_bucket_limit`.
    HistogramBuckets,
    /// `label_limit`, or one on the length of names or values.
    Labels,
}

impl ScrapeLimit {
    pub(crate) fn exceeded(self, cause: String) -> ScrapeFailure {
        ScrapeFailure { limit: Some(self), ..cause.into() }
    }
}

impl ScrapeFailure {
    /// A scrape that got no body. `too_big`: whether the body exceeded its size limit.
    pub(crate) fn of_fetch(cause: String, too_big: bool) -> Self {
        Self { limit: too_big.then_some(ScrapeLimit::BodySize), ..cause.into() }
    }

    /// Whether the body exceeded its size limit.
    pub fn is_too_big(&self) -> bool {
        self.limit == Some(ScrapeLimit::BodySize)
    }
}

impl From<String> for ScrapeFailure {
    fn from(cause: String) -> Self {
        Self { cause, limit: None, may_be_of_node: false }
    }
}

/// Result of one scrape.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ScrapeReport {
    /// Whether the scrape succeeded; the value of `up`.
    pub up: bool,
    /// Error of a failed scrape.
    pub error: Option<String>,
    /// The limit that it has exceeded.
    pub limit: Option<ScrapeLimit>,
    /// Number of exposed samples.
    pub scraped: u64,
    /// Number of samples after metric relabelling.
    pub post_relabel: u64,
    /// Number of series that were not in the cache before.
    pub series_added: u64,
    /// Number of samples dropped because their series occurred twice.
    pub duplicates: u64,
    /// Number of classic histograms that could not be converted. They are not in `scraped`.
    pub inconsistent: u64,
    /// Size of the body in bytes; -1 when it exceeds the limit, 0 after other failures.
    pub body_size: i64,
}

impl ScrapeReport {
    /// Keeps the first failure.
    fn fail(&mut self, failure: ScrapeFailure) {
        if self.error.is_none() {
            self.error = Some(failure.cause);
            self.limit = failure.limit;
        }
    }
}

/// The state of one scrape loop.
#[derive(Debug)]
pub struct ScrapeLoopState {
    cache: ScrapeCache,
    families: SharedFamilies,
    /// The report series that were written so far, in the order of `REPORT_SERIES`.
    report_series: Vec<CacheIndex>,
    exemplars: ScrapedExemplars,
    new_series: NewSeries,
}

impl ScrapeLoopState {
    /// The state for a target with these public labels, with an empty cache.
    pub fn new(target: Labels, settings: Arc<IngestSettings>) -> Self {
        let (families, report_series, exemplars, new_series) = Default::default();
        let cache = ScrapeCache::new(Labeller { target, settings });
        Self { cache, families, report_series, exemplars, new_series }
    }

    /// Has each scrape skip its new series after the first `max`.
    pub fn limit_new_series(&mut self, max: u64) {
        self.new_series.max = max;
    }

    /// The number of samples of new series that the last scrape has skipped, and one of these series.
    pub fn skipped(&self) -> Option<&(u64, Labels)> {
        self.new_series.skipped.as_ref()
    }

    /// Forgets a series of an earlier output that the storage has refused, unless it is gone.
    pub fn forget(&mut self, series: CacheIndex, labels: &Labels) {
        self.new_series.note_refused(labels.metric_name());
        if self.cache.has(series, labels) {
            self.cache.forget(series);
        }
    }

    /// Applies new settings. The cache then begins anew, because rows lead to other labels.
    pub fn reconfigure(&mut self, settings: Arc<IngestSettings>) {
        let current = &self.cache.labeller().settings;
        if !Arc::ptr_eq(current, &settings) && *current != settings {
            *self = Self { families: self.families.clone(), ..Self::new(self.target().clone(), settings) };
        }
    }

    /// Those of the last scrape.
    #[inline]
    pub fn settings(&self) -> &IngestSettings {
        &self.cache.labeller().settings
    }

    /// Processes the result of one scrape at its scheduled time and appends to `out`: samples in the order of the body,
    /// then the report series. `seconds` is the duration of the fetch.
    pub fn ingest(
        &mut self,
        scheduled_ms: i64,
        outcome: Result<ScrapeBody<'_>, ScrapeFailure>,
        seconds: f64,
        out: &mut Vec<ScrapedSample>,
    ) -> ScrapeReport {
        self.cache.begin();
        self.new_series.begin();
        self.exemplars.clear();
        let mut report = ScrapeReport::default();
        let start = out.len();
        out.reserve(self.cached() + REPORT_SERIES.len());
        match outcome {
            Ok(body) => {
                report.body_size = i64::try_from(body.bytes.len()).unwrap_or(i64::MAX);
                let (options, metadata) = (self.settings().histograms, &mut MetadataHash::default());
                let mut reader = BodyReader {
                    state: self,
                    scheduled_ms,
                    out,
                    report: &mut report,
                    metadata,
                    unit: FamilyUnit::default(),
                };
                if let Err(e) = parse::parse(body.format, body.bytes, options, &mut reader) {
                    report.fail(e.to_string().into());
                }
                let families = PageFamilies::of(metadata, body, options);
                self.families.lock().update(families);
            }
            Err(failed) => {
                report.body_size = if failed.is_too_big() { -1 } else { 0 };
                report.fail(failed);
            }
        }
        report.up = report.error.is_none();
        if !report.up {
            out.truncate(start);
            self.exemplars.clear();
        }
        self.cache.end(report.up);
        self.write_report(scheduled_ms, seconds, &report, out);
        report
    }

    /// Appends the report series. They have the target's labels and are subject to neither relabelling nor limits.
    fn write_report(&mut self, t: i64, seconds: f64, report: &ScrapeReport, out: &mut Vec<ScrapedSample>) {
        let values = [
            f64::from(u8::from(report.up)),
            seconds,
            report.scraped as f64,
            report.post_relabel as f64,
            report.series_added as f64,
            self.settings().timeout_ms as f64 / 1000.0,
            self.settings().limits.samples as f64,
            report.body_size as f64,
        ];
        let count = self.settings().report_count();
        for name in REPORT_SERIES[..count].iter().skip(self.report_series.len()) {
            let labels = LabelsBuilder::from_labels(self.target()).set(METRIC_NAME, name).build();
            self.report_series.push(self.cache.pinned_slot(labels));
        }
        let samples = self.report_series.iter().zip(values).take(count);
        out.extend(samples.map(|(series, v)| ScrapedSample::float(*series, t, v)));
    }

    /// Labels of a series in the latest output. For a series with a reference they are computed again.
    pub fn labels_of(&self, series: CacheIndex) -> Labels {
        self.cache.labels_of(series)
    }

    /// Labels of a series in an earlier output, if it still has this reference.
    pub fn labels_with_reference(&self, series: CacheIndex, reference: u64) -> Option<Labels> {
        self.cache.has_reference(series, reference).then(|| self.labels_of(series))
    }

    /// The storage reference that the caller has set with `set_reference`.
    #[inline]
    pub fn reference(&self, series: CacheIndex) -> Option<u64> {
        self.cache.reference(series)
    }

    /// Gives a series of an earlier output its storage reference, or takes it away, unless the series is gone.
    pub fn set_reference(&mut self, series: CacheIndex, labels: &Labels, reference: Option<u64>) {
        if self.cache.has(series, labels) {
            self.cache.set_reference(series, reference);
        }
    }

    /// New exemplars of the last scrape, each with whether its timestamp was exposed. Otherwise it has that of its sample.
    pub fn exemplars(&self) -> &[(CacheIndex, Exemplar, bool)] {
        &self.exemplars.new
    }

    /// Notes that the storage has got them, so that the next scrape leaves them out.
    pub fn set_exemplars_stored(&mut self) {
        self.exemplars.set_stored();
    }

    /// Stores the metadata in a table that others can read.
    pub fn share_families(&mut self, families: SharedFamilies) {
        self.families = families;
    }

    /// Number of cached rows, for metrics and tests.
    pub fn cached(&self) -> usize {
        self.cache.rows.len()
    }

    /// Public labels of the target.
    pub fn target(&self) -> &Labels {
        &self.cache.labeller().target
    }
}

/// Receives parsed samples and produces the output.
struct BodyReader<'a> {
    state: &'a mut ScrapeLoopState,
    scheduled_ms: i64,
    out: &'a mut Vec<ScrapedSample>,
    report: &'a mut ScrapeReport,
    metadata: &'a mut MetadataHash,
    unit: FamilyUnit,
}

impl SampleSink for BodyReader<'_> {
    #[inline]
    fn predict(&self, text: &[u8]) -> Option<usize> {
        self.state.cache.rows.predict(text)
    }

    fn metadata(&mut self, metadata: MetadataLine<'_>) {
        self.metadata.add(metadata, self.report.scraped);
        if let MetadataLine::Unit(family, unit) = metadata
            && self.state.settings().type_and_unit_labels
        {
            self.unit = FamilyUnit { family: family.to_owned(), unit: unit.to_owned() };
        }
    }

    #[inline]
    fn sample(&mut self, sample: ParsedSample<'_>) {
        let Some((series, t)) = self.admit(&sample) else { return };
        let settings = self.state.settings();
        let start = sample.start_ms.filter(|_| settings.histograms.start_timestamps).unwrap_or(0);
        match sample.histogram.map(|h| settings.resolution.apply(h.clone())).transpose() {
            Ok(histogram) => self.out.push(ScrapedSample { series, t, v: sample.value, histogram, start }),
            Err(cause) => self.report.fail(ScrapeLimit::HistogramBuckets.exceeded(cause)),
        }
        if !sample.exemplars.is_empty() {
            self.state.exemplars.add(series, self.state.cache.reference(series), &sample, t);
        }
    }

    fn inconsistent_histogram(&mut self) {
        self.report.inconsistent += 1;
    }
}

impl BodyReader<'_> {
    /// Series and timestamp of a sample, or `None` when it is not stored.
    #[inline]
    fn admit(&mut self, sample: &ParsedSample<'_>) -> Option<(CacheIndex, i64)> {
        self.report.scraped += 1;
        if self.report.scraped.is_multiple_of(SAMPLES_UNYIELDING) {
            cooperative::yield_now();
        }
        if !sample.guessed && !self.state.cache.rows.seek(sample.series) {
            self.create(sample)?;
        }
        let series = self.state.cache.rows.take_predicted()?;
        self.report.post_relabel += 1;
        let limit = self.state.settings().limits.samples;
        if limit > 0 && self.report.post_relabel > limit && self.report.error.is_none() {
            self.report.fail(ScrapeLimit::Samples.exceeded("sample limit exceeded".to_owned()));
        }
        if self.report.error.is_some() {
            return None;
        }
        let explicit = sample.timestamp_ms.filter(|_| self.state.settings().honor_timestamps);
        let first = self.state.cache.visit(series);
        if !first && explicit.is_none() {
            self.report.duplicates += 1;
            return None;
        }
        Some((series, explicit.unwrap_or(self.scheduled_ms)))
    }

    /// Adds the row of a sample to the cache, unless the scrape has failed.
    #[cold]
    fn create(&mut self, sample: &ParsedSample<'_>) -> Option<()> {
        match self.state.cache.labeller().labels(sample.series, sample.kind, &self.unit) {
            Ok(Some(labels)) if self.report.error.is_none() && !self.state.new_series.offer(&labels) => {
                self.report.post_relabel += 1;
            }
            Ok(labels) if self.report.error.is_none() => {
                self.report.series_added += u64::from(labels.is_some());
                self.state.cache.insert(sample, labels);
                return Some(());
            }
            // After an error such as the sample limit, samples are still counted, but they must not fill the cache.
            Ok(labels) => self.report.post_relabel += u64::from(labels.is_some()),
            Err(failure) => self.report.fail(failure),
        }
        None
    }
}
