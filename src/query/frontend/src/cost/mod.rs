//! What a query will read, estimated before it runs.
//!
//! Each node that the query would ask estimates its part (`local`). Copies count as often as they are read. `limits`
//! refuses queries by the estimate.

pub mod bound;
pub mod limits;
pub mod local;

use std::time::Duration;

use futures::future::BoxFuture;
use futures::future::join_all;
use koios_cluster::ClusterView;
use koios_model::duration::format_duration;
use koios_model::labels::is_legacy_metric_name;
use koios_model::{BlockId, METRIC_NAME, MatchType, Matcher};
use koios_promql::Select;
use koios_query::coordinator::fragment_plan::plan_fragments;
use koios_query::samples::sample_reader::resolution_of;
use koios_query::{Deadline, PreparedQuery, QueryError, QueryRequest, SelectParams};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::caller::Caller;
use crate::frontend::Frontend;
use crate::peers::PeerRequest;
use crate::records::shortened;
use limits::CostLimits;
use local::{CostRequest, NodeCost};

/// Selectors that are estimated at the same time.
const SELECTORS_AT_ONCE: usize = 8;
/// Longest wait for an estimate that was asked for.
const TIMEOUT: Duration = Duration::from_secs(10);

/// What is read.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct ReadSize {
    pub series: u64,
    pub samples: u64,
    pub bytes: u64,
}

impl ReadSize {
    fn add(&mut self, other: Self) {
        self.series = self.series.saturating_add(other.series);
        self.samples = self.samples.saturating_add(other.samples);
        self.bytes = self.bytes.saturating_add(other.bytes);
    }
}

#[derive(Debug, Serialize)]
struct SelectorCost {
    selector: String,
    #[serde(flatten)]
    size: ReadSize,
    /// A cheaper way to ask.
    #[serde(skip)]
    advice: String,
}

/// The estimate for a query.
#[derive(Debug, Default, Serialize)]
pub(crate) struct QueryCost {
    #[serde(flatten)]
    pub total: ReadSize,
    /// Whether all sources gave an estimate.
    pub complete: bool,
    /// Most samples first.
    selectors: Vec<SelectorCost>,
    /// Samples that are decoded and points that are computed.
    #[serde(skip)]
    pub work: f64,
}

impl QueryCost {
    /// Names the selector with most samples and a cheaper way to ask.
    pub fn advice(&self) -> Option<String> {
        self.advice_by(|size| size.samples)
    }

    fn advice_by(&self, measure: fn(&ReadSize) -> u64) -> Option<String> {
        let SelectorCost { selector, size, advice } =
            self.selectors.iter().max_by_key(|s| measure(&s.size))?;
        let ReadSize { series, samples, .. } = *size;
        (series > 0).then(|| format!("The most expensive selector is {selector}, with about {series} series and {samples} samples: {advice}"))
    }
}

/// Matchers as PromQL.
pub(crate) fn selector_text(matchers: &[Matcher]) -> String {
    let is_name =
        |m: &Matcher| m.name == METRIC_NAME && m.kind == MatchType::Equal && is_legacy_metric_name(&m.value);
    let name = matchers.iter().position(is_name);
    let others: Vec<String> =
        (0..matchers.len()).filter(|at| Some(*at) != name).map(|at| matchers[at].to_string()).collect();
    let name = name.map_or("", |at| &matchers[at].value);
    if others.is_empty() { name.to_owned() } else { format!("{name}{{{}}}", others.join(",")) }
}

/// Steps at which a selector is evaluated.
fn steps_of(select: &Select, query: &PreparedQuery) -> f64 {
    let window = if select.hints.range_ms > 0 { select.hints.range_ms } else { query.params.lookback_ms };
    let length = select.max_time_ms as f64 - select.min_time_ms as f64 - window as f64;
    // An instant query has a step of one millisecond.
    if select.hints.step_ms <= 1 && query.params.is_instant() {
        1.0
    } else {
        1.0 + length.max(0.0) / select.hints.step_ms.max(1) as f64
    }
}

impl Frontend {
    /// The estimate for a query, with the refusal that it would get and a cheaper way to ask.
    ///
    /// # Errors
    /// When the query is invalid.
    pub fn query_cost<'a>(
        &'a self,
        request: QueryRequest,
        caller: &'a Caller,
    ) -> BoxFuture<'a, Result<Value, QueryError>> {
        Box::pin(async move {
            let limits =
                CostLimits::of(&self.settings.limits, &caller.tenant, request.options.tenants.as_ref());
            let cost = self.estimate(&self.querier.view(), &self.prepare(request).await?, TIMEOUT).await;
            let mut answer = json!(cost);
            answer["refusal"] = json!(limits.check(&cost).err());
            answer["advice"] = json!(cost.advice());
            Ok(answer)
        })
    }

    /// The matchers of a select with those of the caller's tenants, once for each selector of the caller.
    fn visible_selects(&self, select: &Select, query: &PreparedQuery) -> Vec<SelectParams> {
        let asked = SelectParams { matchers: select.matchers.clone(), ..SelectParams::default() };
        let stored = self.querier.restricted(asked, query.request.options.tenants.as_ref());
        stored.by_selector().unwrap_or_else(|| vec![stored])
    }

    pub(crate) async fn estimate(
        &self,
        view: &ClusterView,
        query: &PreparedQuery,
        timeout: Duration,
    ) -> QueryCost {
        let mut cost = QueryCost { complete: true, ..QueryCost::default() };
        let deadline = Deadline::after(self.clock.clone(), timeout);
        for selects in query.plan.selects().chunks(SELECTORS_AT_ONCE) {
            let left = deadline.time_left();
            if left.is_zero() {
                cost.complete = false;
                break;
            }
            let calls: Vec<_> = selects.iter().map(|s| self.estimate_select(view, s, query, left)).collect();
            for ((size, is_complete), select) in join_all(calls).await.into_iter().zip(selects) {
                cost.total.add(size);
                cost.complete &= is_complete;
                cost.work += size.samples as f64 + size.series as f64 * steps_of(select, query);
                let selector = shortened(&selector_text(&select.matchers), 512).to_owned();
                cost.selectors.push(SelectorCost { selector, size, advice: self.cheaper_way(select, query) });
            }
        }
        cost.selectors.sort_by_key(|s| std::cmp::Reverse(s.size.samples));
        cost
    }

    async fn estimate_select(
        &self,
        view: &ClusterView,
        select: &Select,
        query: &PreparedQuery,
        timeout: Duration,
    ) -> (ReadSize, bool) {
        let (coordinator, resolution_ms) =
            (self.querier.coordinator(), resolution_of(select, query.resolution_ms));
        let (mint, maxt, catalogue) =
            (select.min_time_ms, select.max_time_ms, coordinator.local_querier.catalogue.load_full());
        let cover: Vec<BlockId> =
            catalogue.covering_block_ranges(mint, maxt, resolution_ms).into_keys().collect();
        let plan = plan_fragments(view, &catalogue, &cover, &|m| coordinator.should_avoid(m), (mint, maxt));
        let asked = SelectParams { mint, maxt, matchers: select.matchers.clone(), ..SelectParams::default() };
        let selects = self.visible_selects(select, query);
        let mut calls = Vec::new();
        for (part, stored) in
            plan.fragments.iter().flat_map(|part| selects.iter().map(move |one| (part, one)))
        {
            let matchers: Vec<String> = stored.matchers.iter().map(Matcher::to_string).collect();
            let request = CostRequest {
                selector: format!("{{{}}}", matchers.join(",")),
                range: (mint, maxt),
                resolution_ms,
                head: part.own,
                blocks: (!part.whole_bucket).then(|| part.blocks.iter().map(|id| id.to_u128()).collect()),
                timeout_ms: timeout.as_millis() as u64 / 2,
            };
            calls.push(async move {
                if part.node.name == view.me {
                    tokio::time::timeout(timeout, request.answer(&coordinator.local_querier)).await.ok()?.ok()
                } else {
                    self.call::<NodeCost>(&part.node, &PeerRequest::Cost(request), timeout).await.ok()
                }
            });
        }
        let parts = join_all(calls).await;
        let is_complete = parts.iter().all(|part| part.as_ref().is_some_and(|part| part.is_complete));
        (
            NodeCost::total(parts.into_iter().flatten()),
            is_complete && !coordinator.needs_endpoints(view, &asked),
        )
    }

    fn cheaper_way(&self, select: &Select, query: &PreparedQuery) -> String {
        let (mint, maxt) = (select.min_time_ms, select.max_time_ms);
        let has_name = select.matchers.iter().any(|m| m.name == METRIC_NAME && m.kind == MatchType::Equal);
        let mut ways =
            vec![if has_name { "add label matchers to it" } else { "give it one metric name" }.to_owned()];
        let catalogue = self.querier.coordinator().local_querier.catalogue.load();
        if query.resolution_ms == 0 && catalogue.blocks_in(mint, maxt).any(|m| m.resolution() > 0) {
            ways.push("read downsampled data with max_source_resolution=1h".to_owned());
        }
        let minutes = maxt.saturating_sub(mint).saturating_add(1) / 60_000;
        if minutes >= 60 {
            ways.push(format!("read a shorter time than {}", format_duration(minutes * 60_000)));
        }
        format!("{}, or ask a recording rule that aggregates it", ways.join(", "))
    }
}
