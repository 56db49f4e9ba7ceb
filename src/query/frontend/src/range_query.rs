//! Answers a range query from cached steps and new ones, and stores the result.
//!
//! The version of the data is read before and after the evaluation, and a step is stored only if both agree. An answer
//! for which a source failed is not stored, even if it is complete: another replica may have other values.
//!
//! Versions take a request to each node, like the selects of a small query. So that is answered without the cache.
//!
//! Sites send their versions with their rows. So cached steps are first taken on trial, and checked afterwards.

use std::ops::Range;

use koios_promql::{EvalError, MatrixSeries, QueryOutput, QueryParams, QueryValue, summarizes_steps};
use koios_query::coordinator::sites::sources::SiteSources;
use koios_query::request::missing_range::join_ranges;
use koios_query::{PreparedQuery, QueryError, QueryResponse, SourceCost};
use xxhash_rust::xxh3::xxh3_64;

use crate::cache::CacheKey;
use crate::cache::extent::{Annotations, CachedSteps, Extent, ExtentQuestion};
use crate::execution::{Execution, matrix};
use crate::records::running::QueryKind;
use crate::splitting::{begin_with, interval, runs, split};
use crate::steps::{join, memory_bytes};
use crate::version::{DataVersion, VersionRequest};

/// More windows than this count as one from the first to the last.
pub(crate) const WINDOWS_MAX: usize = 16;
/// Larger results are joined on the compute pool, bytes.
const SMALL_BYTES: u64 = 1 << 20;

const SMALL: &str = "the query is small, see --query.cache-min-samples";
const NO_VERSION: &str = "a sidecar or another endpoint may have data for it, and has given no version";

/// How a query is cached.
struct CachePlan {
    request: VersionRequest,
    version: DataVersion,
    sites: SiteSources,
    /// Steps by which parts overlap, so that subqueries are also evaluated between two parts.
    margin: usize,
    ranks_unordered_rows: bool,
    /// Hash of the text, on which the positions in annotations depend.
    text: u64,
}

impl CachePlan {
    fn window_ms(&self) -> i64 {
        self.request.windows.iter().map(|(back, ahead)| ahead.saturating_sub(*back)).max().unwrap_or(0)
    }
}

fn hull(ranges: impl Iterator<Item = (i64, i64)>) -> Option<(i64, i64)> {
    ranges.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)))
}

impl Execution<'_> {
    pub async fn answer_with_cache(&mut self, normalized: &str) -> Result<QueryResponse, QueryError> {
        let key = match self.cache_key(normalized) {
            Ok(key) => key,
            Err(why) => return self.answer_without_cache(why).await,
        };
        if self.setup.is_small && !self.frontend.cache.knows(key) {
            let response = self.answer_without_cache(SMALL).await?;
            // Other nodes may hold far more of its series than this one.
            if self.work.stats.samples_queryable >= self.frontend.settings.cache_samples_min {
                self.frontend.cache.reserve(key);
            }
            return Ok(response);
        }
        let mut plan = match self.cache_plan(key, normalized).await {
            Ok(plan) => plan,
            Err(why) => return self.answer_without_cache(&why).await,
        };
        if plan.version.lacks_sites {
            self.setup.version_request = plan.request.for_sites();
        }
        // After the first attempt all versions are known.
        loop {
            if let Some(response) = self.answer_with_plan(&mut plan).await? {
                return Ok(response);
            }
            self.work.cache.cached_steps = 0;
        }
    }

    async fn answer_without_cache(&mut self, why: &str) -> Result<QueryResponse, QueryError> {
        self.work.cache.bypassed = Some(why.to_owned());
        self.admit(1.0, 0).await?;
        if self.setup.is_small {
            self.setup.spared = self.frontend.querier.spared_nodes(&self.setup.view, self.query);
        }
        self.evaluate_whole().await
    }

    /// `None` if the versions of sites have turned out not to allow what was done.
    async fn answer_with_plan(&mut self, plan: &mut CachePlan) -> Result<Option<QueryResponse>, QueryError> {
        let (frontend, key, count) = (self.frontend, plan.request.key, self.steps.count());
        let wants_stats = self.running.caller.wants_stats;
        let question =
            ExtentQuestion { steps: self.steps, version: &plan.version, text: plan.text, wants_stats };
        let (cached, _evaluating) =
            frontend.lookup(key, &question, self.optional_timeout(), self.time_left() / 4).await;
        if let Some(cached) = cached.as_ref().filter(|cached| cached.count == count)
            && let Some((response, _)) =
                self.join_parts(Some(cached), Vec::new(), Annotations::default()).await?
        {
            return Ok(self.confirm(plan, Some(cached)).await.then_some(response));
        }
        let cached = cached.filter(|cached| cached.count < count);
        let length = |steps: usize| steps as f64 * self.steps.step as f64 + plan.window_ms() as f64;
        let share = length(count - cached.as_ref().map_or(0, |cached| cached.count)) / length(count);
        let first_step = cached.as_ref().and_then(|cached| cached.is_cached.iter().position(|is| !is));
        self.admit(share, first_step.unwrap_or(0)).await?;
        let (response, notes) = match self.answer_in_parts(plan, cached.as_ref()).await? {
            Some(joined) => joined,
            None => {
                let (response, mut notes) = (self.evaluate_whole().await?, Annotations::default());
                notes.add(&response.output, self.steps.times(&(0..count)));
                (response, notes)
            }
        };
        if !self.confirm(plan, cached.as_ref()).await {
            return Ok(None);
        }
        self.store(plan, &response, notes, cached.map_or(0, |cached| cached.extent.unsaved_steps)).await;
        Ok(Some(response))
    }

    /// Adds the versions of sites. Returns whether the parts and the cached steps of the answer could be joined.
    async fn confirm(&self, plan: &mut CachePlan, cached: Option<&CachedSteps>) -> bool {
        if !plan.version.lacks_sites {
            return true;
        }
        self.add_sites(&mut plan.version, &plan.sites).await;
        let Some(taken) = cached.filter(|_| self.work.cache.cached_steps > 0) else {
            return self.work.cache.parts <= 1 || !plan.version.steps.is_empty();
        };
        let question = ExtentQuestion {
            steps: self.steps,
            version: &plan.version,
            text: plan.text,
            wants_stats: self.running.caller.wants_stats,
        };
        question.check(taken.extent.clone()).is_some_and(|valid| {
            taken.is_cached.iter().zip(valid.is_cached).all(|(is_taken, is_valid)| is_valid || !is_taken)
        })
    }

    async fn add_sites(&self, version: &mut DataVersion, sites: &SiteSources) {
        for (cluster, versions) in
            self.frontend.querier.site_versions(sites, &self.setup, self.optional_timeout()).await
        {
            version.add_site(cluster, &versions);
        }
        version.lacks_sites = false;
    }

    /// The key of the query, or why it cannot be cached.
    fn cache_key(&self, normalized: &str) -> Result<CacheKey, &'static str> {
        let (PreparedQuery { request, plan, params, resolution_ms, .. }, steps) = (self.query, self.steps);
        let obstacles = [
            (self.running.kind != QueryKind::Range || !steps.is_valid(), "only range queries are cached"),
            (self.running.caller.no_store, "the request has Cache-Control: no-store"),
            (!request.options.stores.is_empty(), "the request has storeMatch[]"),
            (plan.selects().is_empty(), "the query reads no data"),
            (self.time_left().is_zero(), "its time is over"),
        ];
        if let Some((_, why)) = obstacles.into_iter().find(|(applies, _)| *applies) {
            return Err(why);
        }
        let aligned =
            QueryParams { start_ms: steps.start.rem_euclid(steps.step), end_ms: 0, ..params.clone() };
        let options = (&request.options, resolution_ms, &self.frontend.querier.limits().replica_labels);
        Ok(CacheKey::of(&self.running.caller.tenant, &format!("{aligned:?} {options:?} {normalized}")))
    }

    async fn cache_plan(&self, key: CacheKey, normalized: &str) -> Result<CachePlan, String> {
        let (PreparedQuery { request, plan, resolution_ms, .. }, steps) = (self.query, self.steps);
        let names_range = ["start()", "end()", "range()"].iter().any(|call| normalized.contains(call));
        let found = plan.step_windows().filter(|_| !names_range).unwrap_or_default();
        let (mut windows, margin) = (found.windows, usize::from(found.has_subquery));
        windows.iter_mut().for_each(|(back, _)| *back = back.saturating_sub(steps.step * margin as i64));
        if windows.len() > WINDOWS_MAX {
            windows = Vec::from_iter(hull(windows.into_iter()));
        }
        let of_windows =
            windows.iter().map(|w| (steps.start.saturating_add(w.0), steps.end.saturating_add(w.1)));
        let range = hull(plan.selects().iter().map(|s| (s.min_time_ms, s.max_time_ms)).chain(of_windows))
            .unwrap_or_default();
        let text = xxh3_64(request.query.as_bytes());
        let request = VersionRequest { key, steps, windows, range, resolution_ms: *resolution_ms };
        let (mut version, sites) = self.version(&request).await?;
        let ranks_unordered_rows = found.ranks_unordered_rows;
        // Sites do not report their ties.
        if ranks_unordered_rows && version.lacks_sites {
            version.steps.clear();
        }
        Ok(CachePlan { version, sites, request, margin, ranks_unordered_rows, text })
    }

    async fn version(&self, request: &VersionRequest) -> Result<(DataVersion, SiteSources), String> {
        let sites = self
            .frontend
            .querier
            .site_sources(&self.setup.view, self.query, request.range)
            .ok_or(NO_VERSION)?;
        let version =
            self.frontend.version(&self.setup.view, request, &sites.tokens, self.optional_timeout()).await?;
        Ok((DataVersion { lacks_sites: !sites.tokens.is_empty(), ..version }, sites))
    }

    /// The runs of steps to evaluate. A query that is over a limit on what it reads is not split to get below it.
    fn parts(&self, plan: &CachePlan, cached: Option<&CachedSteps>) -> Vec<Range<usize>> {
        let all = || std::iter::once(0..self.steps.count()).collect();
        let missing: Vec<Range<usize>> = cached.map_or_else(all, |cached| runs(&cached.is_cached, false));
        let (total, limits) =
            (self.cost.as_ref().map(|cost| cost.total).unwrap_or_default(), self.frontend.querier.limits());
        // Otherwise parts often turn out to depend on the range, and would be evaluated in vain.
        let may_split = plan.version.kinds.is_plain()
            && !plan.ranks_unordered_rows
            && total.samples <= limits.fetch_samples_max
            && total.series <= limits.engine.series_max;
        match interval(&self.frontend.settings, self.steps, total.samples, plan.window_ms())
            .filter(|_| may_split)
        {
            Some(interval) => missing.into_iter().flat_map(|run| split(self.steps, run, interval)).collect(),
            None => missing,
        }
    }

    /// Evaluates the steps that are not cached. `None` if only one evaluation of all steps gives the exact answer.
    async fn answer_in_parts(
        &mut self,
        plan: &CachePlan,
        cached: Option<&CachedSteps>,
    ) -> Result<Option<(QueryResponse, Annotations)>, QueryError> {
        let mut parts = self.parts(plan, cached);
        if plan.version.steps.is_empty()
            || self.running.caller.wants_stats
            || (cached.is_none() && parts.len() == 1)
        {
            return Ok(None);
        }
        // The newest step shows an HA pair, wherever it lies, before long parts are evaluated in vain.
        let options = &self.query.request.options;
        let first_alone = cached.is_none()
            && !options.keep_replicas
            && !self.frontend.querier.replica_labels(options).of_own_series().is_empty();
        if first_alone {
            begin_with(&mut parts, self.steps.up_to(self.frontend.clock.now_ms()).saturating_sub(1));
        }
        let (kinds, count) = (plan.version.kinds, self.steps.count());
        let margin = plan.margin.max(kinds.margin(self.steps));
        let widen = |run: &Range<usize>| run.start.saturating_sub(margin)..(run.end + margin).min(count);
        let evaluated: Vec<Range<usize>> = parts.iter().map(widen).collect();
        let responses = match self.evaluate_parts(&evaluated, first_alone).await {
            // Which of several errors is told depends on the range.
            Err(QueryError::Eval(EvalError::Execution(_))) => return Ok(None),
            other => other?,
        };
        let mut notes = Annotations::default();
        evaluated.iter().zip(&responses).for_each(|(run, r)| notes.add(&r.output, self.steps.times(run)));
        if self.depends_on_range(&notes)
            || !kinds.can_join(&parts, self.running.trace.overlap.get(), self.steps)
        {
            return Ok(None);
        }
        self.join_parts(cached, parts.into_iter().zip(responses).collect(), notes).await
    }

    /// Whether what was evaluated so far would be different for some step as part of another range.
    fn depends_on_range(&self, notes: &Annotations) -> bool {
        self.running.trace.depends_on_range() || notes.infos.keys().any(|note| summarizes_steps(note))
    }

    /// `None` if it is not known whether an annotation of the cached result belongs to the steps that are taken.
    async fn join_parts(
        &mut self,
        cached: Option<&CachedSteps>,
        mut parts: Vec<(Range<usize>, QueryResponse)>,
        mut notes: Annotations,
    ) -> Result<Option<(QueryResponse, Annotations)>, QueryError> {
        let (steps, querier) = (self.steps, &self.frontend.querier);
        let old_bytes = cached.map_or(0, |cached| memory_bytes(&cached.extent.series));
        let bytes = old_bytes + parts.iter().map(|(_, r)| memory_bytes(matrix(&r.output))).sum::<u64>();
        // Without memory for the copy, the plain evaluation waits for it or says what is missing.
        if cached.is_some_and(|cached| !notes.add_cached(cached, steps))
            || querier.coordinator().local_querier.memory.request().add(bytes).is_err()
        {
            return Ok(None);
        }
        let gaps = join_ranges(parts.iter_mut().flat_map(|(_, r)| std::mem::take(&mut r.gaps)).collect());
        let unknown = parts.iter_mut().flat_map(|(_, r)| std::mem::take(&mut r.unknown)).collect();
        let old = cached.map(|cached| (runs(&cached.is_cached, true), cached.extent.clone()));
        let work = move || {
            let old = old
                .iter()
                .flat_map(|(runs, extent)| runs.iter().map(|run| (run.clone(), &extent.series[..])));
            join(steps, parts.iter().map(|(run, r)| (run.clone(), matrix(&r.output))).chain(old).collect())
        };
        let series = if bytes <= SMALL_BYTES { work() } else { querier.run_on_pool(work).await? };
        self.check_size(series.iter().map(MatrixSeries::weight).sum())?;
        if let Some(cached) = cached {
            self.work.cache.cached_steps = cached.count;
            let series = cached.extent.series.len() as u64;
            let cost = SourceCost {
                requests: 1,
                series,
                bytes: old_bytes,
                micros: cached.micros,
                ..SourceCost::default()
            };
            self.running.trace.add(cached.source.as_ref().unwrap_or(&self.setup.view.me), "cache", cost);
        }
        let output = QueryOutput {
            value: QueryValue::Matrix(series),
            warnings: notes.warnings.keys().cloned().collect(),
            infos: notes.infos.keys().cloned().collect(),
            stats: cached.and_then(|cached| cached.extent.stats).unwrap_or(self.work.stats),
            has_unordered_ties: false,
        };
        Ok(Some((QueryResponse { output, gaps, unknown, timings: self.work.timings }, notes)))
    }

    async fn store(
        &mut self,
        plan: &CachePlan,
        response: &QueryResponse,
        notes: Annotations,
        unsaved_steps: usize,
    ) {
        let (series, cache) = (matrix(&response.output), &self.frontend.cache);
        if !cache.takes(memory_bytes(series)) {
            self.work.cache.bypassed = Some("the result is too large for --query.cache-size".to_owned());
            return;
        }
        if self.running.trace.has_endpoints() || (plan.version.whole == 0 && plan.version.steps.is_empty()) {
            self.work.cache.bypassed = Some(NO_VERSION.to_owned());
            return;
        }
        if !response.gaps.is_empty() || self.running.trace.has_failures() {
            return;
        }
        let Ok((mut after, sites)) = self.version(&plan.request).await else { return };
        self.add_sites(&mut after, &sites).await;
        let agreed = |(before, after): (&u64, &u64)| if before == after { *before } else { 0 };
        let mut versions: Vec<u64> = plan.version.steps.iter().zip(&after.steps).map(agreed).collect();
        if self.depends_on_range(&notes)
            || (!after.kinds.is_plain() && self.running.trace.overlap.get() == i64::MAX)
        {
            versions.clear();
        }
        let used = &self.work.cache;
        let is_one_evaluation = used.parts == 1 && used.cached_steps == 0 && self.setup.shards <= 1;
        let extent = Extent {
            steps: self.steps,
            versions,
            whole_version: agreed((&plan.version.whole, &after.whole)),
            text: plan.text,
            series: series.to_vec(),
            notes,
            stats: is_one_evaluation.then_some(response.output.stats),
            unsaved_steps: unsaved_steps + used.steps - used.cached_steps,
        };
        cache.store(plan.request.key, extent);
    }
}
