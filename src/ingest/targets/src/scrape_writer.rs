//! Turns what a target answered into stored samples.
//!
//! Owns the staleness cache of one target. Small scrapes are processed where they arrive. Large ones are parsed
//! on the compute pool, because a page of 50 MB takes a second and other targets share the thread. The samples of a scrape
//! are one batch with the scheduled time as timestamp.

use std::collections::HashMap;
use std::sync::Arc;

use koios_heads::local_push::to_push_reason;
use koios_heads::partial_scrapes::PartialScrapes;
use koios_heads::shard_routing::RoutedWrites;
use koios_heads::{
    ExemplarWrite, IngestError, SampleWrite, SeriesId, ShardAffinity, ShardWriter, WriteKey, WriteResult,
};
use koios_model::{Labels, ReplicaSlot, is_stale};
use koios_remote_api::DropReason;
use koios_scheduler::compute_pool::ComputeError;
use koios_scrape::{
    CacheIndex, IngestSettings, NativeHistogram, Page, ScrapeLoopState, ScrapeReport, ScrapedSample, Target,
};
use koios_tsdb::{HeadValue, RejectReason};
use tokio::time::Sleep;

use crate::job_targets::ActiveTarget;
use crate::scrape_exchange::{Changes, Scrape};

/// Most series that are processed on the thread of the scrapers. That takes about a millisecond, or ten when all are new.
const INLINE_SERIES: usize = 5000;
/// Bounds for the estimated length of an exposed series, bytes. A page may have more series than its last one suggests.
const SERIES_BYTES_MIN: usize = 64;
const SERIES_BYTES_MAX: usize = 256;

const RELABELLED: DropReason = DropReason::intended("relabelled");
/// The series was never stored, or another scraper has continued it.
const NEEDLESS_MARKER: DropReason = DropReason::intended("needless_staleness_marker");
const FAILED: DropReason = DropReason::rejected(
    "failed_scrape",
    "the page is invalid or exceeds a limit",
    "see the error on /targets",
);
const EXPOSED_TWICE: DropReason = DropReason::rejected(
    "exposed_twice",
    "a series is twice in one scrape",
    "correct the target, or the metric_relabel_configs that make two series equal",
);
const INCONSISTENT: DropReason = DropReason::rejected(
    "inconsistent_histogram",
    "the buckets and the count of a classic histogram contradict each other",
    "correct the target, or turn off convert_classic_histograms_to_nhcb for it",
);
const NOT_WRITTEN: DropReason =
    DropReason::rejected("write_failed", "the storage did not take them", "see the log of the node");

/// What the writers of all targets share.
pub struct WriterSetup {
    /// Writes the samples to the shards of this node.
    pub router: Box<dyn ShardWriter>,
    /// Counts what becomes of the samples.
    pub account: koios_remote_api::SampleAccount,
    /// Which new series the shards take.
    pub series_limit: Arc<koios_tsdb::SeriesLimit>,
    /// Gets the scrapes of which they have refused some.
    pub partial_scrapes: Arc<PartialScrapes>,
    /// For parsing large scrapes.
    pub pool: koios_scheduler::ComputePool,
}

/// What became of a scrape.
pub struct ScrapeOutcome {
    /// What the page had.
    pub report: ScrapeReport,
    /// Duration of the fetch, seconds.
    pub seconds: f64,
    /// Whether the storage has acknowledged the samples.
    pub stored: Result<(), IngestError>,
    /// Samples that the storage rejected, by reason.
    pub refused: HashMap<RejectReason, u64>,
}

/// Parses the scrapes of one target and stores their samples.
pub struct ScrapeWriter {
    setup: Arc<WriterSetup>,
    state: ScrapeLoopState,
    slot: ReplicaSlot,
    /// All series of the target go to one shard.
    affinity: ShardAffinity,
    /// Length of an exposed series in the last page, bytes.
    series_bytes: usize,
    /// Samples that are being written.
    batch: Vec<ScrapedSample>,
    /// Changes that only a peer has found. They are written with the batch.
    adopted: Vec<SampleWrite>,
    refused: HashMap<RejectReason, u64>,
}

/// A step of a writer, and the writer for the next one. Lost when the step panicked.
type Step<T> = Result<(Box<ScrapeWriter>, T), ComputeError>;

impl ScrapeWriter {
    /// A writer with an empty cache.
    pub fn new(
        setup: &Arc<WriterSetup>,
        target: &Target,
        active: &ActiveTarget,
        settings: Arc<IngestSettings>,
    ) -> Box<Self> {
        let mut state = ScrapeLoopState::new(target.labels.clone(), settings);
        state.share_families(active.families.clone());
        let affinity = ShardAffinity::BySource(target.key);
        Box::new(Self {
            setup: setup.clone(),
            state,
            slot: ReplicaSlot(0),
            affinity,
            series_bytes: SERIES_BYTES_MIN,
            batch: Vec::new(),
            adopted: Vec::new(),
            refused: HashMap::new(),
        })
    }

    /// Parses what a target answered to the scrape of `due`, and stores the samples after `pause`. Scrapes that
    /// reach a shard together share one sync of its WAL. `agree` gets the changes of the scrape if they are shared, and
    /// returns those that are stored instead.
    pub async fn store(
        self: Box<Self>,
        due: i64,
        slot: ReplicaSlot,
        settings: Arc<IngestSettings>,
        scrape: Arc<Scrape>,
        pause: Option<Sleep>,
        agree: impl AsyncFnOnce(Option<Changes>) -> Option<HashMap<Labels, u64>>,
    ) -> Step<ScrapeOutcome> {
        let seconds = scrape.fetched.seconds;
        let bytes = scrape.fetched.body.as_ref().map_or(0, |page| page.bytes.len());
        let series = bytes / self.series_bytes;
        let read = move |me: &mut Self| {
            me.state.reconfigure(settings);
            me.state.limit_new_series(me.setup.series_limit.offered_max());
            me.batch.clear();
            let body = scrape.fetched.body.as_ref().map(Page::body).map_err(Clone::clone);
            let report = me.state.ingest(due, body, seconds, &mut me.batch);
            if std::mem::replace(&mut me.slot, slot) != slot {
                me.state.forget_references();
            }
            let changes = scrape.shares_changes().then(|| me.changes());
            me.series_bytes =
                (bytes / report.scraped.max(1) as usize).clamp(SERIES_BYTES_MIN, SERIES_BYTES_MAX);
            // Only new series can be refused because of their number. `up` must show that, so it is written after them.
            let has_new = me.batch.iter().any(|s| me.state.reference(s.series).is_none());
            (report, has_new, changes)
        };
        let (mut me, (report, has_new, changes)) = self.compute(series, read).await?;
        if let Some(agreed) = agree(changes).await {
            (me, ()) = me.compute(agreed.len(), move |me| me.adopt(due, agreed)).await?;
        }
        let mut reports = if has_new { me.state.split_report(&mut me.batch) } else { Vec::new() };
        let (mut me, mut stored) = me.write(pause).await?;
        me.count_left_out(due, &report);
        if let Some(up) = reports.first_mut() {
            if stored.is_err() || me.refused.contains_key(&RejectReason::SeriesLimit) {
                up.v = 0.0;
            }
            let refused: u64 =
                me.refused.iter().filter(|(why, _)| why.refuses_series()).map(|(_, n)| n).sum();
            if refused > 0 {
                me.setup.partial_scrapes.record(me.state.labels_of(up.series).hash64(), up.t, refused);
            }
            me.batch = reports;
            let (back, written) = me.write(None).await?;
            (me, stored) = (back, stored.and(written));
        }
        if stored.is_ok() && me.write_exemplars().await {
            me.state.set_exemplars_stored();
        }
        let refused = std::mem::take(&mut me.refused);
        Ok((me, ScrapeOutcome { report, seconds, stored, refused }))
    }

    /// Whether its last scrape was parsed with these settings.
    pub fn has_settings(&self, settings: &IngestSettings) -> bool {
        self.state.settings() == settings
    }

    fn is_change(&self, sample: &ScrapedSample) -> bool {
        is_stale(sample.v) || Some(sample.series) == self.state.series_added()
    }

    /// The changes in the current batch.
    fn changes(&self) -> Changes {
        let changes = self.batch.iter().filter(|sample| self.is_change(sample));
        changes.map(|sample| (self.state.labels_of(sample.series), sample.v.to_bits())).collect()
    }

    /// Replaces the changes in the current batch.
    fn adopt(&mut self, due: i64, mut agreed: HashMap<Labels, u64>) {
        let mut batch = std::mem::take(&mut self.batch);
        batch.retain_mut(|sample| {
            if !self.is_change(sample) {
                return true;
            }
            let bits = agreed.remove(&self.state.labels_of(sample.series));
            sample.v = bits.map_or(sample.v, f64::from_bits);
            bits.is_some()
        });
        self.batch = batch;
        self.adopted = Vec::from_iter(agreed.into_iter().map(|(labels, bits)| SampleWrite {
            series: WriteKey::Labels(self.slot, labels),
            t: due,
            v: f64::from_bits(bits).into(),
        }));
    }

    /// Counts the exposed samples that were not offered to the storage. Skipped new series are refused for the same reason
    /// as those that were offered.
    fn count_left_out(&mut self, due: i64, report: &ScrapeReport) {
        if report.up {
            self.count_dropped(RELABELLED, report.scraped - report.post_relabel, due);
            self.count_dropped(EXPOSED_TWICE, report.duplicates, due);
            self.count_dropped(INCONSISTENT, report.inconsistent, due);
        } else {
            self.count_dropped(FAILED, report.scraped, due);
        }
        if let Some((samples, example)) = self.state.skipped() {
            let why = self
                .refused
                .keys()
                .copied()
                .find(|why| why.refuses_series())
                .unwrap_or(RejectReason::NoMemory);
            self.setup.series_limit.count_refused(why, example, *samples);
            *self.refused.entry(why).or_default() += samples;
            self.count_dropped(to_push_reason(why).into(), if report.up { *samples } else { 0 }, due);
        }
    }

    fn count_dropped(&self, reason: DropReason, samples: u64, t: i64) {
        if samples > 0 {
            self.setup.account.count(samples, 0, 0);
            self.setup
                .account
                .count_dropped(reason, samples, Some((t, t)), || self.state.target().to_string());
        }
    }

    /// Writes staleness markers for all series, because the target is gone.
    pub async fn end(self: Box<Self>, at: i64) -> Step<Result<(), IngestError>> {
        let (me, ()) = self.compute(0, move |me| me.batch = me.state.on_target_removed(at)).await?;
        me.write(None).await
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
        let pool = self.setup.pool.clone();
        pool.run(move || {
            let done = step(&mut self);
            (self, done)
        })
        .await
    }

    fn key(&self, series: CacheIndex) -> WriteKey {
        match self.state.reference(series) {
            Some(id) => WriteKey::Id(SeriesId(id)),
            None => WriteKey::Labels(self.slot, self.state.labels_of(series)),
        }
    }

    /// The current batch, as the storage takes it.
    fn writes(&mut self) -> RoutedWrites {
        let mut routed = RoutedWrites::new(self.setup.router.shard_count(), self.batch.len(), self.affinity);
        for s in &self.batch {
            // A call of its own keeps the usual sample in registers.
            if let (Some(id), None, 0) = (self.state.reference(s.series), &s.histogram, s.start) {
                routed.add(SampleWrite {
                    series: WriteKey::Id(SeriesId(id)),
                    t: s.t,
                    v: HeadValue::Float(s.v),
                });
                continue;
            }
            let value = match &s.histogram {
                None => HeadValue::Float(s.v),
                Some(NativeHistogram::Int(h)) => HeadValue::Histogram(h.clone()),
                Some(NativeHistogram::Float(h)) => HeadValue::FloatHistogram(h.clone()),
            };
            routed.add(SampleWrite { series: self.key(s.series), t: s.t, v: value.with_start(s.start) });
        }
        std::mem::take(&mut self.adopted).into_iter().for_each(|write| routed.add(write));
        routed
    }

    /// Writes the current batch. If the storage no longer knows the reference of a series, its sample is written again
    /// with labels.
    async fn write(mut self: Box<Self>, mut pause: Option<Sleep>) -> Step<Result<(), IngestError>> {
        for _ in 0..2 {
            let count = self.batch.len();
            let (me, writes) = self.compute(count, |me| me.writes()).await?;
            // No work is left after the pause, so the scrapes of a tick reach their shard before it begins a sync.
            if let Some(pause) = pause.take() {
                pause.await;
            }

            let mut written = match me.setup.router.append(writes).await {
                Ok(written) => written,
                Err(e) => {
                    me.count_dropped(NOT_WRITTEN, count as u64, me.batch.last().map_or(0, |sample| sample.t));
                    return Ok((me, Err(e)));
                }
            };
            // The adopted samples follow the batch. The peer has stored and counted them.
            written.rejected.retain(|(at, _)| *at < count);
            (self, ()) = me.compute(count, move |me| me.take_result(&written)).await?;
            if self.batch.is_empty() {
                break;
            }
        }
        Ok((self, Ok(())))
    }

    /// Stores references and counts rejected samples. The samples whose references are no longer known become the
    /// current batch.
    fn take_result(&mut self, written: &WriteResult) {
        let batch = std::mem::take(&mut self.batch);
        for (sample, id) in batch.iter().zip(&written.ids).filter(|(_, id)| id.is_some()) {
            self.state.set_reference(sample.series, id.map(|id| id.0));
        }
        self.count_written(&batch, written);
        for &(at, why) in &written.rejected {
            match why {
                RejectReason::UnknownRef => {
                    self.state.set_reference(batch[at].series, None);
                    self.batch.push(batch[at].clone());
                }
                // The end of a series that was never stored.
                _ if why.refuses_series() && is_stale(batch[at].v) => {}
                _ => {
                    *self.refused.entry(why).or_default() += 1;
                    if why.refuses_series() {
                        self.state.forget(batch[at].series);
                    }
                }
            }
        }
    }

    /// Counts the samples of a batch, but for those that are written again.
    fn count_written(&self, batch: &[ScrapedSample], written: &WriteResult) {
        let reason = |&(at, why): &(usize, RejectReason)| match why {
            RejectReason::UnknownRef => None,
            _ if is_stale(batch[at].v) => Some(NEEDLESS_MARKER),
            _ => Some(DropReason::from(to_push_reason(why))),
        };
        let mut received = batch.len();
        for run in written.rejected.chunk_by(|a, b| reason(a) == reason(b)) {
            let times = run.iter().map(|(at, _)| batch[*at].t);
            let times = times.clone().min().zip(times.max());
            let example = || self.state.labels_of(batch[run[0].0].series).to_string();
            match reason(&run[0]) {
                Some(reason) => self.setup.account.count_dropped(reason, run.len() as u64, times, example),
                None => received -= run.len(),
            }
        }
        self.setup.account.count(received as u64, (batch.len() - written.rejected.len()) as u64, 0);
    }

    /// Writes the exemplars of a scrape after its samples, because exemplars need existing series. Returns whether
    /// the storage has got them.
    async fn write_exemplars(&self) -> bool {
        let exemplars = self.state.exemplars().iter().cloned();
        let writes: Vec<_> = exemplars
            .map(|(series, exemplar, has_own_time)| ExemplarWrite {
                series: self.key(series),
                exemplar,
                has_own_time,
            })
            .collect();
        if writes.is_empty() {
            return true;
        }
        let target = self.state.target();
        let result = self.setup.router.write_exemplars(writes, self.affinity).await;
        match &result {
            Ok(written) if written.rejected.is_empty() => {}
            // Exemplars are off, or the target exposes old ones. That is normal and not worth a message
            // per scrape.
            Ok(written) => {
                let (refused, (_, why)) = (written.rejected.len(), written.rejected[0]);
                tracing::debug!(%target, refused, reason = %why, "exemplars rejected");
            }
            Err(e) => tracing::warn!(%target, err = %e, "exemplars not stored"),
        }
        result.is_ok()
    }
}
