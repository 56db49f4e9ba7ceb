//! Requests for series, label names and label values.

use koios_model::{Labels, Matcher, TextSet};
use koios_promql::SeriesSet;
use koios_scheduler::{Purpose, Requester};

use crate::coordinator::querier::Querier;
use crate::request::error::QueryError;
use crate::request::fragment::SeriesForm;
use crate::request::missing_data::Answer;
use crate::request::missing_range::MissingRange;
use crate::request::query_options::QueryOptions;
use crate::request::select_params::SelectParams;
use crate::samples::sample_reader::SampleReader;

/// Series that are read of a head or block whatever the limit is. So a small result is the first in label order.
const SERIES_LIMIT_MIN: usize = 1000;
/// If too few of them were distinct and in the time range, this many times more are read.
const SERIES_LIMIT_FACTOR: usize = 8;

/// A request for labels or series.
#[derive(Clone, Debug)]
pub struct MetadataRequest {
    /// Any of these selectors; empty for all series.
    pub selectors: Vec<Vec<Matcher>>,
    /// Start of the time range, inclusive, milliseconds.
    pub mint: i64,
    /// End of the time range, inclusive, milliseconds.
    pub maxt: i64,
    /// As `QueryRequest::partial`.
    pub partial: Option<bool>,
    /// Replicas, and what is left out.
    pub options: QueryOptions,
}

impl Querier {
    /// Label sets of matching series, sorted. If there are more than `limit`, any `limit` of them.
    ///
    /// # Errors
    /// See `QueryError`.
    pub async fn series(
        &self,
        request: &MetadataRequest,
        limit: usize,
    ) -> Result<(Vec<Labels>, Vec<MissingRange>), QueryError> {
        self.with_memory(&self.deadline(), || self.read_series(request, limit)).await
    }

    async fn read_series(
        &self,
        request: &MetadataRequest,
        limit: usize,
    ) -> Result<(Vec<Labels>, Vec<MissingRange>), QueryError> {
        let (mut all, mut gaps) = (Vec::new(), Vec::new());
        let (view, exclude_local) =
            request.options.filter_view(self.after_returns(self.view(), request.mint, request.maxt).await);
        let series_limit = limit.max(SERIES_LIMIT_MIN);
        for (at, matchers) in request.selectors.iter().enumerate() {
            let mut select = SelectParams {
                exclude_local,
                series_limit,
                ..self.metadata_select(request, matchers.clone())
            };
            let found = loop {
                let found = self.coordinator.select(&view, &select, SeriesForm::Labels).await?;
                if !found.is_truncated || found.series.len() >= limit || select.series_limit == usize::MAX {
                    break found;
                }
                select.series_limit = select.series_limit.saturating_mul(SERIES_LIMIT_FACTOR);
                if select.deadline.time_left().is_zero() {
                    return Err(QueryError::Timeout);
                }
            };
            gaps.extend(found.gaps);
            let memory = self.coordinator.local_querier.memory.request();
            let is_last = at + 1 == request.selectors.len();
            let add = move || {
                for labels in found.series.labels().take(limit) {
                    memory.add(labels.heap_bytes() as u64)?;
                    all.push(labels);
                }
                if is_last {
                    all.sort();
                    all.dedup();
                    all.truncate(limit);
                }
                Ok::<_, QueryError>(all)
            };
            all = self.run_on_pool(add).await??;
        }
        gaps.dedup();
        self.decide(Answer::Findings, &gaps, request.partial).map(|()| (all, gaps))
    }

    /// Label names (with an empty `name`) or the values of label `name`, sorted.
    ///
    /// # Errors
    /// See `QueryError`.
    pub async fn label_values(
        &self,
        request: &MetadataRequest,
        name: &str,
    ) -> Result<(TextSet, Vec<MissingRange>), QueryError> {
        let everything = [Vec::new()];
        let selectors = if request.selectors.is_empty() { &everything[..] } else { &request.selectors };
        let (mut all, mut gaps) = (Vec::new(), Vec::new());
        let (view, exclude_local) =
            request.options.filter_view(self.after_returns(self.view(), request.mint, request.maxt).await);
        for matchers in selectors {
            let select = SelectParams {
                exclude_local,
                requester: Requester::new(Purpose::Light, 0),
                ..self.metadata_select(request, matchers.clone())
            };
            let read = || self.coordinator.label_values(&view, &select, name);
            let (words, more) = self.with_memory(&select.deadline, read).await?;
            all.push(words);
            gaps.extend(more);
        }
        let mut all = TextSet::union_of(all);
        // Only replica labels given in the request are removed: users search for values of the configured ones.
        if let Some(replicas) = &request.options.replica_labels {
            all.retain(|word| !replicas.iter().any(|r| if name.is_empty() { r == word } else { r == name }));
        }
        gaps.dedup();
        self.decide(Answer::Findings, &gaps, request.partial).map(|()| (all, gaps))
    }

    fn metadata_select(&self, request: &MetadataRequest, matchers: Vec<Matcher>) -> SelectParams {
        let mut outside = request.options.endpoint_options();
        outside.site_labels = self.site_labels(&request.options, matchers.iter(), |_| true);
        let select = SelectParams {
            // Any resolution will do: retention may have left only coarse blocks.
            max_resolution_ms: i64::MAX,
            reader: SampleReader {
                keep_replicas: request.options.keep_replicas,
                replica_labels: self.replica_labels(&request.options),
                shard: request.options.shard.clone(),
                ..SampleReader::default()
            },
            outside,
            ..self.select_within_limits(self.query_id(), matchers, request.mint, request.maxt)
        };
        self.restricted(select, request.options.tenants.as_ref())
    }
}
