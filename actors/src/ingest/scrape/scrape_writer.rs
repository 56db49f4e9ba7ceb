//! Turns what a target answered into stored samples.
//!
//! Owns the staleness cache of one target and slot. Small scrapes are processed where they arrive. Large ones are parsed
//! on the compute pool, because a page of 50 MB takes a second and other targets share the thread. The samples of a scrape
//! are one batch with the scheduled time as timestamp.

use std::collections::HashMap;
use std::sync::Arc;

use koios_model::{Exemplar, ReplicaSlot, is_stale};
use koios_scrape::{
    CacheIndex, FetchResult, IngestSettings, NativeHistogram, ScrapeBody, ScrapeLoopState, ScrapeReport,
    ScrapedExemplar, ScrapedHistogram, ScrapedSample,
};
use koios_tsdb::{HeadValue, RejectReason};

use crate::ingest::{
    ExemplarWrite, IngestError, SampleWrite, SeriesId, ShardAffinity, ShardRouter, WriteKey, WriteResult,
};
use koios_scheduler::ComputePool;
use koios_scheduler::compute_pool::ComputeError;

/// Most series that are processed on the thread of the scrapers. That takes about a millisecond, or ten when all are new.
const INLINE_SERIES: usize = 5000;
/// Approximate length of an exposed series, bytes.
const SERIES_BYTES: usize = 64;

/// Samples of one scrape: floats, then histograms.
#[derive(Default)]
struct ScrapeBatch {
    floats: Vec<ScrapedSample>,
    histograms: Vec<ScrapedHistogram>,
}

impl ScrapeBatch {
    fn len(&self) -> usize {
        self.floats.len() + self.histograms.len()
    }

    /// The series of a sample.
    fn series(&self, at: usize) -> CacheIndex {
        self.floats.get(at).map_or_else(|| self.histograms[at - self.floats.len()].series, |s| s.series)
    }

    /// Copies the sample at position `at` of another batch.
    fn take(&mut self, from: &Self, at: usize) {
        match from.floats.get(at) {
            Some(s) => self.floats.push(*s),
            None => self.histograms.push(from.histograms[at - from.floats.len()].clone()),
        }
    }
}

fn value(h: &NativeHistogram) -> HeadValue {
    match h {
        NativeHistogram::Int(h) => HeadValue::Histogram(h.clone()),
        NativeHistogram::Float(h) => HeadValue::FloatHistogram(h.clone()),
    }
}

/// What became of a scrape.
pub(super) struct ScrapeOutcome {
    pub report: ScrapeReport,
    /// Duration of the fetch, seconds.
    pub seconds: f64,
    pub stored: Result<(), IngestError>,
    /// Samples that the storage rejected, by reason.
    pub refused: HashMap<RejectReason, u64>,
    /// The buffer of the page, for the next one.
    pub buffer: Vec<u8>,
}

/// Parses the scrapes of one target and stores their samples.
pub(super) struct ScrapeWriter {
    pub state: ScrapeLoopState,
    pub slot: ReplicaSlot,
    /// The target's key: all its series go to one shard.
    pub source: u64,
    pub router: ShardRouter,
    pub pool: ComputePool,
    /// Samples that are being written.
    batch: ScrapeBatch,
    refused: HashMap<RejectReason, u64>,
}

/// A step of a writer, and the writer for the next one. Lost when the step panicked.
type Step<T> = Result<(Box<ScrapeWriter>, T), ComputeError>;

impl ScrapeWriter {
    /// A writer with this cache.
    pub fn new(
        state: ScrapeLoopState,
        slot: ReplicaSlot,
        source: u64,
        router: ShardRouter,
        pool: ComputePool,
    ) -> Box<Self> {
        let (batch, refused) = (ScrapeBatch::default(), HashMap::new());
        Box::new(Self { state, slot, source, router, pool, batch, refused })
    }

    /// Parses what a target answered to the scrape of `due`, and stores the samples.
    pub async fn store(
        self: Box<Self>,
        due: i64,
        settings: Arc<IngestSettings>,
        fetched: FetchResult,
    ) -> Step<ScrapeOutcome> {
        let seconds = fetched.seconds;
        let series = fetched.body.as_ref().map_or(0, |(bytes, _)| bytes.len() / SERIES_BYTES);
        let read = move |me: &mut Self| {
            me.state.reconfigure(settings);
            me.batch.floats.clear();
            let (report, buffer) = match fetched.body {
                Ok((bytes, format)) => {
                    let body = ScrapeBody { bytes: &bytes, format };
                    (me.state.ingest(due, Ok(body), seconds, &mut me.batch.floats), bytes)
                }
                Err(failed) => (me.state.ingest(due, Err(failed), seconds, &mut me.batch.floats), Vec::new()),
            };
            me.batch.histograms = me.state.take_histograms();
            let reports = me.split_reports();
            (report, buffer, reports, me.writes())
        };
        let (me, (report, buffer, reports, writes)) = self.compute(series, read).await?;
        let (mut me, mut stored) = me.write(writes).await?;
        if !reports.is_empty() {
            let (back, written) = me.write_reports(reports, stored.is_err()).await?;
            (me, stored) = (back, stored.and(written));
        }
        if stored.is_ok() {
            me.write_exemplars().await;
        }
        let refused = std::mem::take(&mut me.refused);
        Ok((me, ScrapeOutcome { report, seconds, stored, refused, buffer }))
    }

    /// Takes the report series out of a batch with new series. Only new series can be refused because of their number.
    /// `up` must say so, so it is written after them.
    fn split_reports(&mut self) -> Vec<ScrapedSample> {
        let is_new = |at| self.state.reference(self.batch.series(at)).is_none();
        if (0..self.batch.len()).any(is_new) {
            self.batch.floats.split_off(self.state.report_start(&self.batch.floats))
        } else {
            Vec::new()
        }
    }

    async fn write_reports(
        mut self: Box<Self>,
        mut reports: Vec<ScrapedSample>,
        failed: bool,
    ) -> Step<Result<(), IngestError>> {
        if failed || self.refused.contains_key(&RejectReason::SeriesLimit) {
            self.state.set_down(&mut reports);
        }
        self.batch = ScrapeBatch { floats: reports, histograms: Vec::new() };
        let writes = self.writes();
        self.write(writes).await
    }

    /// Writes staleness markers for all series, because the target is gone.
    pub async fn end(self: Box<Self>, at: i64) -> Step<Result<(), IngestError>> {
        let read = move |me: &mut Self| {
            me.batch = ScrapeBatch::default();
            me.state.on_target_removed(at, &mut me.batch.floats);
            me.writes()
        };
        let (me, writes) = self.compute(0, read).await?;
        me.write(writes).await
    }

    /// Runs a step that processes about this many series, or those in the cache when they are more.
    async fn compute<T: Send + 'static>(
        mut self: Box<Self>,
        series: usize,
        step: impl FnOnce(&mut Self) -> T + Send + 'static,
    ) -> Step<T> {
        if series.max(self.state.cached()) <= INLINE_SERIES {
            let done = step(&mut self);
            return Ok((self, done));
        }
        let pool = self.pool.clone();
        pool.run(move || {
            let done = step(&mut self);
            (self, done)
        })
        .await
    }

    /// The current batch, as the storage takes it.
    fn writes(&self) -> Vec<SampleWrite> {
        let slot = self.slot;
        let series = |series| match self.state.reference(series) {
            Some(id) => WriteKey::Id(SeriesId(id)),
            None => WriteKey::Labels(slot, self.state.labels_of(series).clone()),
        };
        let float = |s: &ScrapedSample| SampleWrite {
            series: series(s.series),
            t: s.t,
            v: HeadValue::Float(s.v).with_start(s.start),
        };
        let histogram = |s: &ScrapedHistogram| SampleWrite {
            series: series(s.series),
            t: s.t,
            v: value(&s.h).with_start(s.start),
        };
        let floats = self.batch.floats.iter().map(float);
        floats.chain(self.batch.histograms.iter().map(histogram)).collect()
    }

    /// Writes the current batch. If the storage no longer knows the reference of a series, its sample is written again
    /// with labels.
    async fn write(self: Box<Self>, mut writes: Vec<SampleWrite>) -> Step<Result<(), IngestError>> {
        let affinity = ShardAffinity::BySource(self.source);
        let mut me = self;
        for again in [true, false] {
            let written = match me.router.write(writes, affinity).await {
                Ok(written) => written,
                Err(e) => return Ok((me, Err(e))),
            };
            let count = me.batch.len();
            (me, writes) = me
                .compute(count, move |me| match me.take_result(&written) {
                    forgotten if forgotten.len() == 0 => Vec::new(),
                    forgotten => {
                        me.batch = forgotten;
                        me.writes()
                    }
                })
                .await?;
            if writes.is_empty() || !again {
                break;
            }
        }
        Ok((me, Ok(())))
    }

    /// Stores references and counts rejected samples. Returns the samples whose references are no longer known.
    fn take_result(&mut self, written: &WriteResult) -> ScrapeBatch {
        for (at, id) in written.ids.iter().enumerate() {
            if let Some(id) = id {
                self.state.set_reference(self.batch.series(at), id.0);
            }
        }
        let mut forgotten = ScrapeBatch::default();
        for (at, why) in &written.rejected {
            if *why == RejectReason::UnknownRef {
                self.state.forget_reference(self.batch.series(*at));
                forgotten.take(&self.batch, *at);
            } else if *why == RejectReason::SeriesLimit
                && self.batch.floats.get(*at).is_some_and(|s| is_stale(s.v))
            {
                // The end of a series that was never stored.
            } else {
                *self.refused.entry(*why).or_default() += 1;
            }
        }
        forgotten
    }

    /// Writes the exemplars of a scrape after its samples, because exemplars need existing series.
    async fn write_exemplars(&self) {
        let exemplars = self.state.exemplars();
        if exemplars.is_empty() {
            return;
        }
        let write = |e: &ScrapedExemplar| ExemplarWrite {
            series: match self.state.reference(e.series) {
                Some(id) => WriteKey::Id(SeriesId(id)),
                None => WriteKey::Labels(self.slot, self.state.labels_of(e.series).clone()),
            },
            exemplar: Exemplar { labels: e.labels.clone(), t: e.t, v: e.value },
        };
        let writes = exemplars.iter().map(write).collect();
        let target = self.state.target();
        match self.router.write_exemplars(writes, ShardAffinity::BySource(self.source)).await {
            Ok(written) if written.rejected.is_empty() => {}
            // Exemplars are off, or the target exposes the same ones again. That is normal and not worth a message
            // per scrape.
            Ok(written) => {
                let (refused, (_, why)) = (written.rejected.len(), written.rejected[0]);
                tracing::debug!(%target, refused, reason = %why, "exemplars rejected");
            }
            Err(e) => tracing::warn!(%target, err = %e, "exemplars not stored"),
        }
    }
}
