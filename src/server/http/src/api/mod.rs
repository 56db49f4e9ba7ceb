//! `/api/v1`, one file per endpoint, and `/federate`.

pub mod admin_tsdb;
pub mod alertmanagers;
pub mod blocks;
pub mod cluster;
pub mod costs;
pub mod features;
pub mod federate;
pub mod format_query;
pub mod label_values;
pub mod labels;
pub mod metadata;
pub mod notifications;
pub mod openapi;
pub mod otlp;
pub mod parse_query;
pub mod query;
pub mod query_cost;
pub mod query_exemplars;
pub mod query_range;
pub mod remote_read;
pub mod remote_write;
pub mod rules;
pub mod scrape;
pub mod search;
pub mod series;
pub mod silences;
pub mod status;
pub mod stores;

use koios_metric_usage::{Reader, Reads};
use koios_peer_calls::{Body, PeerCall};
use koios_query::MetadataRequest;
use serde_json::Value;

use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes};
use crate::codec::thanos_params::query_options;

/// Default time range of metadata requests, milliseconds. The limits are those of Prometheus.
pub(crate) const MIN_TIME_MS: i64 = i64::MIN / 1_000_000;
pub(crate) const MAX_TIME_MS: i64 = i64::MAX / 1_000_000;

/// Reads the parameters that labels, label values and series have in common. `wrap` creates the error for an
/// invalid `match[]`.
pub(crate) fn metadata_request(
    state: &ApiState,
    params: &Params,
    wrap: impl Fn(String) -> ApiError,
) -> Result<(MetadataRequest, usize), ApiError> {
    let limit = params.limit()?;
    let range = state.frontend.settings().labels_range_ms;
    let mint = params.metadata_time("start", range.map_or(MIN_TIME_MS, |ms| state.clock.now_ms() - ms))?;
    let maxt = params.metadata_time("end", MAX_TIME_MS)?;
    let selectors = params.selectors().map_err(wrap)?;
    for matchers in &selectors {
        state.querier.note_use(Reader::Labels, Reads::Labels, params.tenants(), matchers);
    }
    let (partial, options) = (params.partial()?, query_options(params)?);
    Ok((MetadataRequest { selectors, mint, maxt, partial, options }, limit))
}

/// Reports of all nodes, this node first. If a node does not report, a warning names it.
///
/// # Errors
/// `internal` if the task panicked.
pub(crate) async fn reports<C: PeerCall>(
    state: &ApiState,
    request: C::Request,
) -> Result<(Vec<Value>, ResponseNotes), ApiError> {
    let resources = state.api_resources();
    let reported =
        state.on_network(async move { resources.reports::<C, _>(&request, Body::into_value).await }).await?;
    let (reports, warnings) = reported;
    Ok((reports.into_iter().map(|(_, v)| v).collect(), ResponseNotes::of(warnings)))
}
