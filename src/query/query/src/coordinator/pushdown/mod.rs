//! Pushdown: each series is read once, on a node that holds it, and parts of a query are evaluated there.
//!
//! Owns what happens after a setback. `select_plan` decides whether a select is large enough,
//! and `holders` must find nodes that together have all data. `koios_promql` says which parts of a query can be evaluated
//! elsewhere; of other selects the chunks of one copy are fetched. A holder that is silent is left out of the next
//! attempt, and a new block is read in it. Without memory the query waits. After any other failure
//! all copies are fetched, as for a small select.

mod beside_endpoints;
mod copy_choice;
mod group_choice;
mod head_client;
mod heads;
mod holders;
mod rounds;

use std::collections::HashMap;
use std::sync::Arc;

use koios_cluster::{ClusterView, Member};
use koios_promql::{PushdownParts, PushdownRows, QueryParams, SeriesSet};
use koios_store::ExternalLabelMode;
use koios_tenant::Resource;

use crate::coordinator::query_client::FetchBudget;
use crate::coordinator::select::{Coordinator, SelectResult};
use crate::request::error::QueryError;
use crate::request::fragment::FragmentRequest;
use crate::request::pushdown::{Fallback, PushdownRequest};
use crate::request::query_trace::SourceCost;
use crate::request::select_params::SelectParams;

use crate::stats::count;
use heads::ReadCopies;
use holders::{HolderInput, Holders};
use rounds::{Attempt, Setback};

/// Attempts before all copies are fetched.
const ATTEMPTS_MAX: usize = 3;
/// Approximate size of a sample in a chunk, and of the labels and the chunk that are fetched for a series at least, bytes.
const SAMPLE_BYTES: i64 = 2;
const CHUNK_BYTES: i64 = 400;
/// Typical scrape interval, milliseconds.
const INTERVAL_MS: i64 = 15_000;
/// Rows may be this many times as large as their chunks, because they save the coordinator the evaluation.
const ROW_FACTOR: i64 = 4;

/// A select in its query.
#[derive(Clone, Copy, Debug)]
pub struct QueryInput<'a> {
    /// Text of the whole query.
    pub query: &'a str,
    /// Its times and options.
    pub params: &'a QueryParams,
    /// The id of the select in the plan.
    pub select: usize,
    /// The parts of the plan that read the select and that other nodes can evaluate.
    pub part: Option<&'a PushdownParts>,
}

/// What the engine gets for a select.
#[derive(Debug)]
pub enum FetchedInput {
    /// Its series.
    Series(SelectResult),
    /// The rows of the parts that read it, from each holder, and what is known of their series.
    Rows(PushdownParts, Vec<Vec<PushdownRows>>, SelectResult),
}

impl QueryInput<'_> {
    pub(super) fn wants_rows(&self, select: &SelectParams) -> bool {
        self.part.is_some_and(|part| are_rows_cheaper(part, (select.mint, select.maxt)))
    }

    /// The request for all holders.
    pub(super) fn request(&self, select: &SelectParams) -> PushdownRequest {
        PushdownRequest {
            scope: FragmentRequest {
                series_max: select.limit(Resource::QuerySeries, select.series_max),
                bytes_max: select.limit(Resource::QueryBytes, select.bytes_max),
                ..select.fragment(true, Vec::new(), false)
            },
            query: self.query.to_owned(),
            params: self.params.clone(),
            what: self
                .part
                .cloned()
                .unwrap_or(PushdownParts { input: self.select, ..PushdownParts::default() }),
            reader: select.reader.clone(),
            heads: Arc::default(),
            taken: select.outside.taken.clone(),
        }
    }
}

/// Whether rows probably cost less than the chunks they are computed from. The labels of a row are made, sent and sorted
/// as text. That costs more than a short chunk, whose labels stay numbers until they are read.
fn are_rows_cheaper(part: &PushdownParts, range: (i64, i64)) -> bool {
    let chunk_bytes = (range.1.saturating_sub(range.0) / INTERVAL_MS).saturating_mul(SAMPLE_BYTES);
    let label_bytes = if part.is_mostly_labels { ROW_FACTOR * CHUNK_BYTES } else { 0 };
    (part.steps as i64).saturating_mul(8).max(label_bytes) < ROW_FACTOR * chunk_bytes.max(CHUNK_BYTES)
}

impl Coordinator {
    /// The nodes for an attempt; `None` if this node would read all. Adds to `silent` those that are known to be unreachable,
    /// and those that are left out for being slow if the others have all data.
    pub(super) fn holders(
        &self,
        view: &ClusterView,
        request: &PushdownRequest,
        select: &SelectParams,
        silent: &mut Vec<Arc<Member>>,
    ) -> Result<Option<Holders>, Fallback> {
        let is_ejected =
            |m: &&Arc<Member>| m.can_answer() && self.peers.reachability().is_ejected(&m.name, m.generation);
        silent.extend(view.members.values().filter(is_ejected).cloned());
        let plan = |silent: &[Arc<Member>]| {
            let input = HolderInput { view, select, request, silent, avoid: &|m| self.should_avoid(m) };
            Holders::plan(&input, self.local_querier.catalogue.load_full())
        };
        if select.exclude_local || !self.has_distinct_keys(select) || !select.site_labels().is_empty() {
            Err(Fallback::Request)
        } else if self.needs_endpoints(view, select) {
            Err(Fallback::Endpoints)
        } else {
            let needed = silent.len();
            silent.extend(
                view.peers().filter(|m| m.serves_own_data() && self.hedger.is_left_out(&m.name)).cloned(),
            );
            match plan(silent) {
                Err(_) if silent.len() > needed => {
                    silent.truncate(needed);
                    plan(silent)
                }
                planned => planned,
            }
        }
    }

    /// Keys leave out the external labels of the cluster. So series that show these must all have the same values.
    fn has_distinct_keys(&self, select: &SelectParams) -> bool {
        let reader = &select.reader;
        select.label_mode != ExternalLabelMode::All
            || reader.share.as_ref().is_some_and(|share| {
                let removed = if reader.keep_replicas { &[] } else { reader.replica_labels.of_own_series() };
                self.local_querier
                    .block_pool
                    .own_labels()
                    .without(removed)
                    .iter()
                    .all(|(name, _)| share.labels.get(name).is_some())
            })
    }

    pub(super) fn record_fallback(&self, select: &SelectParams, reason: Fallback, why: String) {
        count(&self.stats.fallbacks[reason as usize]);
        select.trace.record_fallback(why);
    }

    /// Has each series of an input read on one node. `series` is an estimate of their number. `None` means that all
    /// copies have to be fetched.
    ///
    /// # Errors
    /// When the series exceed a limit, or a node that is needed has no memory for them.
    pub async fn push_down(
        &self,
        view: &Arc<ClusterView>,
        input: QueryInput<'_>,
        select: &SelectParams,
        series: usize,
    ) -> Result<Option<FetchedInput>, QueryError> {
        let Some(parts) = select.disjoint() else {
            let why = "the selectors of these credentials overlap in too many ways, or name a replica label";
            self.record_fallback(select, Fallback::Request, why.to_owned());
            return Ok(None);
        };
        let reads = Vec::from_iter(parts.iter().map(|part| self.read_once(view, input, part, series)));
        let mut all = ReadCopies::default();
        for read in futures::future::join_all(reads).await {
            let Some(read) = read? else { return Ok(None) };
            all.rows.extend(read.rows);
            all.series.extend(read.series);
        }
        // The series of one selector could be evaluated elsewhere, and those of another could not.
        if !all.rows.is_empty() && !all.series.is_empty() {
            return Ok(None);
        }
        self.to_input(all, input.request(select).what, select).await.map(Some)
    }

    /// Compares the copies of a select. Returns each node that took part, with whether its bucket did, and whether it has
    /// anything that is needed. `None` after any setback.
    pub(super) async fn needed_holders(
        &self,
        view: &ClusterView,
        input: QueryInput<'_>,
        select: &SelectParams,
    ) -> Option<Vec<(Arc<Member>, bool, bool)>> {
        let holders = self.holders(view, &input.request(select), select, &mut Vec::new()).ok()??;
        let attempt = self.attempt(view, select, &holders);
        let needed =
            tokio::time::timeout(select.deadline.time_left(), attempt.needed_holders()).await.ok()?.ok()?;
        let nodes = holders.nodes.iter().zip(needed);
        Some(
            nodes
                .map(|((node, request), is_needed)| (node.clone(), request.scope.whole_bucket, is_needed))
                .collect(),
        )
    }

    fn attempt<'a>(
        &'a self,
        view: &'a ClusterView,
        select: &'a SelectParams,
        holders: &'a Holders,
    ) -> Attempt<'a> {
        let budget = FetchBudget::new(select.bytes_max, self.local_querier.memory.request());
        Attempt { coordinator: self, view, select, holders, budget, begun_us: self.hedger.now_us() }
    }

    /// `push_down` for a select whose matchers say everything.
    async fn read_once(
        &self,
        view: &Arc<ClusterView>,
        input: QueryInput<'_>,
        select: &SelectParams,
        series: usize,
    ) -> Result<Option<ReadCopies>, QueryError> {
        let mut failure = Some(Fallback::Node.to_string());
        let (mut request, mut wants_rows, mut silent) =
            (input.request(select), input.wants_rows(select), Vec::new());
        let mut reasons = HashMap::new();
        for _ in 0..ATTEMPTS_MAX {
            request.scope.timeout = select.deadline.time_left();
            let planned = self.holders(view, &request, select, &mut silent);
            if let Err(reason) = planned {
                self.record_fallback(select, reason, reason.to_string());
            }
            let Ok(Some(holders)) = planned else {
                failure = None;
                break;
            };
            let attempt = self.attempt(view, select, &holders);
            let read = attempt.read(series, wants_rows);
            match tokio::time::timeout(request.scope.timeout, read).await {
                Ok(Ok(read)) => {
                    trace_silent(select, &silent, &reasons);
                    if wants_rows {
                        count(&self.stats.pushed);
                    }
                    return Ok(Some(read));
                }
                Ok(Err(Setback::Silent(nodes, why))) => {
                    count(&self.stats.unanswered);
                    tracing::debug!(err = why, "a node did not take part in a pushdown");
                    reasons.extend(nodes.iter().map(|node| (node.name.clone(), why.clone())));
                    silent.extend(nodes);
                }
                Ok(Err(Setback::NoMemory(e))) => return Err(e),
                Ok(Err(Setback::Indivisible)) => wants_rows = false,
                Ok(Err(Setback::Outdated)) => {
                    failure = Some("new blocks appeared during the query".to_owned())
                }
                Ok(Err(Setback::Declined(why))) => {
                    tracing::debug!(reason = why, "pushdown not possible; fetching chunks instead");
                    failure = Some(why);
                    break;
                }
                Err(_) => break,
            }
        }
        count(&self.stats.push_declined);
        failure.into_iter().for_each(|why| self.record_fallback(select, Fallback::Node, why));
        Ok(None)
    }

    /// Applies the limits to what all holders have read.
    async fn to_input(
        &self,
        read: ReadCopies,
        part: PushdownParts,
        select: &SelectParams,
    ) -> Result<FetchedInput, QueryError> {
        if read.rows.is_empty() {
            let bytes = read.series.iter().map(|list| list.chunk_bytes()).sum();
            let merged = self.merge(read.series, select, true).await?;
            return select
                .check_size(merged.series.len() as u64, bytes)
                .map(|()| FetchedInput::Series(merged));
        }
        let mut all = SelectResult::default();
        for rows in &read.rows {
            select.trace.overlap.raise(rows.overlap_ms);
            all.add(SelectResult {
                content: rows.content,
                evaluated: (rows.series, rows.bytes),
                ..SelectResult::default()
            });
        }
        select.check_size(all.evaluated.0, all.evaluated.1)?;
        Ok(FetchedInput::Rows(part, read.rows.into_iter().map(|rows| rows.rows).collect(), all))
    }
}

/// A result without some nodes is complete, but may have the samples of other slots. So it must not be cached.
fn trace_silent(select: &SelectParams, silent: &[Arc<Member>], reasons: &HashMap<String, String>) {
    for node in silent {
        let error =
            reasons.get(&node.name).cloned().or_else(|| Some(format!("{}: does not respond", node.name)));
        select.trace.add(&node.name, "pushdown", SourceCost { error, ..SourceCost::default() });
    }
}

#[cfg(test)]
mod tests {
    use koios_promql::{QueryPlan, parse};

    use super::*;

    #[test]
    fn rows_are_wanted_where_they_are_few() {
        let of_hour =
            |steps| are_rows_cheaper(&PushdownParts { steps, ..Default::default() }, (0, 3_600_000));
        assert_eq!([1, 31, 241].map(of_hour), [true, true, false]);
    }

    #[test]
    fn the_chunks_of_a_short_range_cost_less_than_labels_that_only_give_the_order() {
        let wants_rows = |query: &str| {
            let plan = QueryPlan::new(&parse(query).unwrap(), &QueryParams::instant(0)).unwrap();
            let of_part = |part: &PushdownParts| {
                let select = &plan.selects()[part.input];
                let is_wanted = are_rows_cheaper(part, (select.min_time_ms, select.max_time_ms));
                is_wanted.then(|| select.matchers[0].value.clone())
            };
            String::from_iter(plan.pushdown_parts().iter().filter_map(of_part))
        };
        for (query, as_rows) in [
            ("sum by (x) (rate(a[5m]) * on (y) group_left () b)", "b"),
            ("sum by (x) (rate(a[1h]) * on (y) group_left () b)", "ab"),
            ("sum(a * on (y) group_left () b)", "ab"),
            ("a * on (y) group_left () b", "ab"),
            ("quantile by (x) (0.5, a > bool 1)", ""),
            ("quantile by (x) (0.5, abs(a > 1))", "a"),
            ("sum by (x) (a) or b > 1", "ab"),
        ] {
            assert_eq!(wants_rows(query), as_rows, "{query}");
        }
    }
}
