//! Requests for label names, label values and series.
//!
//! A range with several blocks is split at aligned times into a middle, which is cached, and two ends. The middle lies
//! before all heads, because a head answers with the labels of all its times. Names and values are kept as label sets
//! with one label, so that all three kinds are cached as series without points.

use futures::future::BoxFuture;
use koios_model::{Labels, TextSet};
use koios_promql::MatrixSeries;
use koios_query::request::missing_range::join_ranges;
use koios_query::{MetadataRequest, MissingRange, QueryError};

use crate::cache::CacheKey;
use crate::cache::extent::{Extent, ExtentQuestion};
use crate::caller::Caller;
use crate::cost::selector_text;
use crate::frontend::{Frontend, PEER_TIMEOUT};
use crate::records::running::QueryKind;
use crate::steps::{Steps, memory_bytes};
use crate::version::VersionRequest;

const HOUR_MS: i64 = 3_600_000;
/// A head is usually cut before its oldest sample has this age.
const HEAD_MS: i64 = 4 * HOUR_MS;
/// With fewer blocks in the middle, three requests cost more than the cache saves.
const BLOCKS_MIN: usize = 4;
/// The label that holds a name or a value.
const WORD: &str = "v";

type MetadataResult<T> = Result<(T, Vec<MissingRange>), QueryError>;

/// What a request lists.
#[derive(Clone, Copy, Debug)]
enum Listed<'a> {
    /// Series, of which this many are enough.
    Series(usize),
    /// The values of a label, or label names if it is empty.
    Values(&'a str),
}

impl Frontend {
    /// Label sets of matching series, sorted: all, or at least `limit` of them.
    ///
    /// # Errors
    /// Those of the querier, and `Canceled` if somebody stopped it.
    pub fn series(
        &self,
        request: MetadataRequest,
        limit: usize,
        caller: Caller,
    ) -> BoxFuture<'_, MetadataResult<Vec<Labels>>> {
        Box::pin(async move {
            let read = |request| async move { self.querier.series(&request, limit).await };
            self.metadata(request, Listed::Series(limit), caller, read, |labels| labels).await
        })
    }

    /// Label names (with an empty `name`) or the values of a label, sorted.
    ///
    /// # Errors
    /// As `series`.
    pub fn label_values<'a>(
        &'a self,
        request: MetadataRequest,
        name: &'a str,
        caller: Caller,
    ) -> BoxFuture<'a, MetadataResult<TextSet>> {
        Box::pin(async move {
            let read = |request| async move { self.querier.label_values(&request, name).await };
            self.metadata(request, Listed::Values(name), caller, read, |labels| labels.value(WORD).to_owned())
                .await
        })
    }

    /// `read` answers the request without the cache. `from_cached` converts the form that the cache has.
    async fn metadata<T, C: FromIterator<T>, F: Future<Output = MetadataResult<C>>>(
        &self,
        mut request: MetadataRequest,
        listed: Listed<'_>,
        caller: Caller,
        read: impl FnOnce(MetadataRequest) -> F,
        from_cached: fn(Labels) -> T,
    ) -> MetadataResult<C> {
        request.partial = request.partial.or(self.settings.labels_partial);
        let mut arguments: Vec<String> = request.selectors.iter().map(|s| selector_text(s)).collect();
        // As Grafana writes them.
        let (kind, function) = match listed {
            Listed::Series(_) => (QueryKind::Series, "series"),
            Listed::Values("") => (QueryKind::Labels, "label_names"),
            Listed::Values(name) => {
                arguments.push(format!("{name:?}"));
                (QueryKind::Labels, "label_values")
            }
        };
        let text = format!("{function}({})", arguments.join(", "));
        let middle = self
            .middle(&request)
            .filter(|_| !caller.no_store && request.options.stores.is_empty())
            .map(|range| {
                let options = (range, listed, &request.options, &self.querier.limits().replica_labels);
                let (key, steps) = (
                    CacheKey::of(&caller.tenant, &format!("{options:?} {text}")),
                    Steps { start: 0, end: 0, step: 1 },
                );
                VersionRequest { key, steps, windows: Vec::new(), range, resolution_ms: i64::MAX }
            });
        let mut record = self.begin(kind, &text, &text, (request.mint, request.maxt, 0), caller);
        let mut is_cached = false;
        let work = async {
            if let Some(middle) = &middle
                && let Some(found) = self.read_split(&request, listed, middle, &mut is_cached).await
            {
                return found.map(|(found, gaps)| (found.into_iter().map(from_cached).collect(), gaps));
            }
            read(request).await
        };
        let found = record.until_stopped(work).await;
        (record.work.cache.steps, record.work.cache.cached_steps) = (1, is_cached.into());
        found
    }

    /// The part of the range that is worth caching.
    fn middle(&self, request: &MetadataRequest) -> Option<(i64, i64)> {
        let (view, data) = (self.querier.view(), &self.querier.coordinator().local_querier);
        // A node with a bucket of its own publishes the oldest time of that. `read_split` checks the real heads.
        let usual_ms = self.clock.now_ms() - HEAD_MS;
        let heads = view.members.values().filter_map(|m| Some(m.record.head.min_time?.max(usual_ms)));
        let end = heads.chain([data.head.time_range().0, self.clock.now_ms(), request.maxt]).min()?;
        let by_length =
            if end.saturating_sub(request.mint) > 96 * HOUR_MS { 24 * HOUR_MS } else { 2 * HOUR_MS };
        let interval = Some(self.settings.labels_split_ms.unwrap_or(by_length)).filter(|ms| *ms > 0)?;
        let from = request.mint.checked_add((interval - request.mint.rem_euclid(interval)) % interval)?;
        let end = end.checked_sub(end.rem_euclid(interval))?;
        let blocks = data
            .catalogue
            .load()
            .blocks_in(from, end)
            .filter(|m| from <= m.min_time && m.max_time <= end)
            .count();
        (blocks >= BLOCKS_MIN && self.cache.takes(0)).then(|| (from, end - 1))
    }

    async fn read_range(
        &self,
        request: &MetadataRequest,
        listed: Listed<'_>,
        (mint, maxt): (i64, i64),
    ) -> MetadataResult<Vec<Labels>> {
        let request = MetadataRequest { mint, maxt, ..request.clone() };
        let (words, gaps) = match listed {
            Listed::Series(limit) => return self.querier.series(&request, limit).await,
            Listed::Values(name) => self.querier.label_values(&request, name).await?,
        };
        Ok((words.iter().map(|word| Labels::from_sorted([(WORD, word)])).collect(), gaps))
    }

    /// `None` if the request has to be answered as a whole.
    async fn read_split(
        &self,
        request: &MetadataRequest,
        listed: Listed<'_>,
        middle: &VersionRequest,
        is_cached: &mut bool,
    ) -> Option<MetadataResult<Vec<Labels>>> {
        let (from, until) = middle.range;
        let whole = async || {
            // Endpoints are asked whatever the selectors are.
            let (view, all) = (
                self.querier.view(),
                koios_query::SelectParams { mint: from, maxt: until, ..Default::default() },
            );
            if self.querier.coordinator().needs_endpoints(&view, &all) {
                return None;
            }
            let version = self.version(&view, middle, &[], PEER_TIMEOUT).await;
            version.ok().filter(|version| version.head_from > until)
        };
        let version = whole().await?;
        let inner = async {
            let question =
                ExtentQuestion { steps: middle.steps, version: &version, text: 0, wants_stats: false };
            let (cached, _evaluating) = self.lookup(middle.key, &question, PEER_TIMEOUT, PEER_TIMEOUT).await;
            if let Some(cached) = cached {
                *is_cached = true;
                return Ok((cached.extent.series.iter().map(|s| s.labels.clone()).collect(), Vec::new()));
            }
            let (found, gaps) = self.read_range(request, listed, middle.range).await?;
            let series: Vec<_> =
                found.iter().map(|l| MatrixSeries { labels: l.clone(), ..MatrixSeries::default() }).collect();
            if gaps.is_empty()
                && self.cache.takes(memory_bytes(&series))
                && whole().await.is_some_and(|v| v.whole == version.whole)
            {
                let extent = Extent {
                    series,
                    whole_version: version.whole,
                    unsaved_steps: 1,
                    ..Extent::empty(middle.steps)
                };
                self.cache.store(middle.key, extent);
            }
            Ok((found, gaps))
        };
        let first = async {
            if request.mint < from {
                self.read_range(request, listed, (request.mint, from - 1)).await
            } else {
                Ok(Default::default())
            }
        };
        let (a, b, c) =
            match tokio::try_join!(first, inner, self.read_range(request, listed, (until + 1, request.maxt)))
            {
                Ok(parts) => parts,
                Err(e) => return Some(Err(e)),
            };
        let mut all: Vec<Labels> = [a.0, b.0, c.0].into_iter().flatten().collect();
        all.sort();
        all.dedup();
        let is_allowed = matches!(listed, Listed::Values(_))
            || all.len() as u64 <= self.querier.limits().engine.series_max;
        is_allowed.then(|| Ok((all, join_ranges([a.1, b.1, c.1].concat()))))
    }
}
