//! Makes a `Scrape` of what a target has answered. This is the one place where a page is parsed, relabelled and limited.

use std::sync::Arc;

use koios_heads::{SeriesId, WriteKey};
use koios_model::ReplicaSlot;
use koios_model::metadata::REPORT_SERIES;
use koios_remote_api::{PushSample, PushValue};
use koios_scheduler::compute_pool::ComputeError;
use koios_scrape::{FetchResult, IngestSettings, NativeHistogram, Page, ScrapeLoopState, ScrapedSample};

use super::{ScrapeWriter, WriterState};
use crate::scrape::{Origin, OwnScrape, Scrape};

/// Bounds for the estimated length of an exposed series, bytes. A page may have more series than its last one suggests.
const SERIES_BYTES_MIN: usize = 64;
const SERIES_BYTES_MAX: usize = 256;

/// The state of the node that asks the target.
pub(super) struct Parser {
    pub state: ScrapeLoopState,
    /// The scheduled time of the last page, and the length of a series in it, bytes.
    pub due: i64,
    series_bytes: usize,
}

fn sample_of(scraped: ScrapedSample) -> PushSample {
    let v = match scraped.histogram {
        None => PushValue::Float(scraped.v),
        Some(NativeHistogram::Int(h)) => PushValue::Histogram(h),
        Some(NativeHistogram::Float(h)) => PushValue::FloatHistogram(h),
    };
    PushSample { t: scraped.t, v, start: scraped.start }
}

impl ScrapeWriter {
    /// Parses the result of the request that was scheduled at `due`.
    ///
    /// # Errors
    /// After a panic.
    pub async fn parse(
        self,
        due: i64,
        settings: Arc<IngestSettings>,
        fetched: FetchResult,
    ) -> Result<Arc<Scrape>, ComputeError> {
        let bytes = fetched.body.as_ref().map_or(0, |page| page.bytes.len());
        let series = |me: &WriterState| {
            let parser = me.parser.as_ref();
            parser.map_or(bytes / SERIES_BYTES_MIN, |parser| {
                (bytes / parser.series_bytes).max(parser.state.cached())
            })
        };
        self.with_state(series, move |me| {
            let takes_over = me.parser.is_none() && me.live().is_of_process;
            let mut scrape = me.read(due, &settings, &fetched);
            if takes_over && scrape.report.up {
                // The cache is empty, but only the series that the last scrape lacked are new.
                let heads = me.setup.heads.clone();
                let continued = me.live().len() - me.live().ended(&scrape, &heads).len();
                let added =
                    scrape.report.series_added.min(scrape.samples.len().saturating_sub(continued) as u64);
                scrape.set_report("scrape_series_added", added as f64);
            }
            if me.is_full && scrape.own().is_some_and(|own| own.skipped.is_some()) {
                // No holder gets those series, so none may say that all is well.
                scrape.set_report("up", 0.0);
            }
            Arc::new(scrape)
        })
        .await
    }
}

impl Scrape {
    fn set_report(&mut self, name: &str, value: f64) {
        let first = self.samples.len() - self.reports;
        if let Some((sample, _)) =
            self.samples[first..].iter_mut().zip(REPORT_SERIES).find(|(_, of)| *of == name)
        {
            sample.v = PushValue::Float(value);
        }
    }
}

impl WriterState {
    fn read(&mut self, due: i64, settings: &Arc<IngestSettings>, fetched: &FetchResult) -> Scrape {
        let parser = self.parser.get_or_insert_with(|| {
            let mut state = ScrapeLoopState::new(self.target.labels.clone(), settings.clone());
            state.share_families(self.families.clone());
            Box::new(Parser { state, due, series_bytes: SERIES_BYTES_MIN })
        });
        let (state, mut scraped) = (&mut parser.state, Vec::new());
        state.reconfigure(settings.clone());
        state.limit_new_series(self.setup.series_limit.offered_max());
        let body = fetched.body.as_ref().map(Page::body).map_err(Clone::clone);
        let report = state.ingest(due, body, fetched.seconds, &mut scraped);
        let series_bytes = (report.body_size / report.scraped.max(1) as i64).unsigned_abs() as usize;
        (parser.due, parser.series_bytes) = (due, series_bytes.clamp(SERIES_BYTES_MIN, SERIES_BYTES_MAX));

        let indexes = Vec::from_iter(scraped.iter().map(|sample| sample.series));
        let key = |series: &_| match state.reference(*series) {
            Some(id) => WriteKey::Id(SeriesId(id)),
            None => WriteKey::Labels(ReplicaSlot(0), state.labels_of(*series)),
        };
        // They are in the order of their samples.
        let exemplars = state.exemplars().iter().scan(0, |at, (series, exemplar, has_own_time)| {
            *at += indexes[*at..].iter().position(|index| index == series)?;
            Some((*at, exemplar.clone(), *has_own_time))
        });
        let families = fetched.body.is_ok().then(|| self.families.lock().page());
        Scrape {
            due,
            seconds: fetched.seconds,
            report,
            series: indexes.iter().map(key).collect(),
            samples: scraped.into_iter().map(sample_of).collect(),
            reports: settings.report_count(),
            tracks_timestamps: settings.tracks_timestamps(),
            exemplars: exemplars.collect(),
            _unfinished: self.setup.unfinished.subscribe(),
            origin: Origin::Own(OwnScrape {
                indexes,
                skipped: state.skipped().cloned(),
                families,
                offers: Default::default(),
            }),
        }
    }
}
