//! Selects for clients that evaluate samples themselves: remote read and federation.

mod external_labels;

use std::sync::Arc;

use koios_chunk::replicas::ReadOptions;
use koios_cluster::ClusterView;
use koios_model::{Labels, Matcher};
use koios_promql::QueryParams;
use koios_store::PREFER_RAW;
use koios_tenant::TenantScope;

use crate::coordinator::pushdown::{FetchedInput, QueryInput};
use crate::coordinator::querier::Querier;
use crate::coordinator::select::SelectResult;
use crate::coordinator::tenants::check_select_length;
use crate::request::error::QueryError;
use crate::request::fragment::SeriesForm;
use crate::request::missing_data::Answer;
use crate::request::missing_range::MissingRange;
use crate::request::query_options::EndpointOptions;
use crate::request::select_params::SelectParams;
use crate::samples::merge::MergedList;
use crate::samples::sample_reader::{SampleReader, read_options};

/// A selector whose samples are returned without evaluation.
#[derive(Clone, Debug)]
pub struct ReadSelect {
    /// Label matchers, also for external labels.
    pub matchers: Vec<Matcher>,
    /// First sample time, inclusive, milliseconds.
    pub mint: i64,
    /// Last sample time, inclusive, milliseconds.
    pub maxt: i64,
    /// The function that the client applies to the samples; empty if none is known.
    pub func: String,
    /// Range of the client's selector, milliseconds; 0 for an instant selector, or if it is not known.
    pub range_ms: i64,
    /// Maximum size of all chunks, bytes; never more than the limit for a query.
    pub bytes_max: u64,
    /// Whether the client gets only the newest sample of each series.
    pub is_instant: bool,
    /// As `QueryRequest::partial`.
    pub partial: Option<bool>,
    /// As `QueryOptions::tenants`.
    pub tenants: Option<TenantScope>,
}

impl Querier {
    /// Samples of a selector with replicas merged, at the finest resolution that is left. It does not count as a running
    /// query, and waits for memory only within `with_memory`.
    ///
    /// # Errors
    /// See `QueryError`. Missing data is an error unless a partial response is accepted.
    pub async fn remote_read(
        &self,
        request: ReadSelect,
        external: &Labels,
    ) -> Result<(MergedList, Vec<MissingRange>), QueryError> {
        let ReadSelect { matchers, mint, maxt, func, range_ms, bytes_max, is_instant, partial, tenants } =
            request;
        let (limits, (asked, shown)) = (self.limits(), external_labels::split_matchers(external, matchers));
        // The counter aggregate has no resets to count.
        let func = if func == "resets" { "" } else { &func };
        let options = ReadOptions { range: (mint, maxt), ..read_options(func, range_ms, limits.lookback_ms) };
        let selector = Vec::from_iter(asked.iter().map(Matcher::to_string)).join(",");
        let select = SelectParams {
            bytes_max: bytes_max.min(limits.fetch_bytes_max),
            max_resolution_ms: PREFER_RAW,
            outside: EndpointOptions { skips_remote_read: true, ..EndpointOptions::default() },
            reader: SampleReader {
                options,
                replica_labels: limits.replica_labels.clone(),
                ..Default::default()
            },
            ..self.select_within_limits(self.query_id(), asked, mint, maxt)
        };
        let view = self.after_returns(self.view(), select.mint, select.maxt).await;
        let select = self.restricted(select, tenants.as_ref());
        let mut work = std::pin::pin!(self.fetch_as_query(&view, &selector, &select));
        let worked = tokio::time::timeout(select.deadline.time_left(), &mut work).await;
        let mut selected = worked.map_err(|_| QueryError::timeout(&select.pending))??;
        if is_instant {
            selected = self.mark_outdated(selected, (mint, maxt), limits.lookback_ms).await?;
        }
        let SelectResult { series, mut gaps, .. } = selected;
        gaps.retain(|gap| gap.outdated_at.is_none());
        gaps.dedup();
        self.decide(Answer::Samples, &gaps, partial)?;
        let (external, memory) = (external.clone(), self.coordinator.local_querier.memory.request());
        let add_labels = move |list| external_labels::add_external_labels(list, &external, &shown);
        Ok((self.run_on_pool(move || series.into_list(&memory).map(add_labels)).await??, gaps))
    }

    /// Fetches a select as the range selector with the same samples, so that one copy of each series travels. `matchers` is the
    /// text of those of the client. If PromQL has no such selector, the holders decline, and all copies are fetched.
    async fn fetch_as_query(
        &self,
        view: &Arc<ClusterView>,
        matchers: &str,
        select: &SelectParams,
    ) -> Result<SelectResult, QueryError> {
        // Blocks of a shared bucket alone are better read by their owners: in a pushdown, each node fetches all of them.
        let mut peers = view.peers().filter(|peer| peer.can_answer());
        let has_copies =
            peers.any(|peer| peer.record.may_hold_from().is_some_and(|from| from <= select.maxt));
        if !has_copies || !self.limits().push_down {
            return self.coordinator.select(view, select, SeriesForm::Chunks).await;
        }
        select
            .reader
            .tenants
            .iter()
            .try_for_each(|scope| check_select_length(scope, select.mint, select.maxt))?;
        let query = format!("{{{matchers}}}[{}ms]", select.maxt.abs_diff(select.mint).saturating_add(1));
        let input =
            QueryInput { query: &query, params: &QueryParams::instant(select.maxt), select: 0, part: None };
        match Box::pin(self.coordinator.fetch_input(view, input, select)).await? {
            FetchedInput::Series(selected) => Ok(selected),
            FetchedInput::Rows(..) => Err(QueryError::Internal("rows were sent instead of chunks".into())),
        }
    }
}
