//! `/api/v1/query`: instant queries.

use actix_web::{HttpResponse, web};
use koios_query::{QueryRequest, QueryResponse};

use crate::api_state::ApiState;
use crate::codec::caller::RequestCaller;
use crate::codec::params::Params;
use crate::codec::query_result::{self, QueryResultBody};
use crate::codec::query_stats::{self, StatsParam};
use crate::codec::response::{ApiError, ResponseNotes, push_end, streamed};
use crate::codec::thanos_params::query_options;

/// Answers GET and POST.
///
/// # Errors
/// Those of Prometheus, and 503 if the result would be incomplete.
pub async fn handle(
    state: web::Data<ApiState>,
    mut params: Params,
    caller: RequestCaller,
) -> Result<HttpResponse, ApiError> {
    let limit = params.limit()?;
    run(&state, instant_request(&state, &mut params)?, limit, &params, caller).await
}

/// Reads the parameters of an instant query.
pub(super) fn instant_request(state: &ApiState, params: &mut Params) -> Result<QueryRequest, ApiError> {
    let time = params.metadata_time("time", state.clock.now_ms())?;
    request(params, time, time, 0)
}

/// Reads the parameters that instant and range queries have in common.
pub(crate) fn request(
    params: &mut Params,
    start_ms: i64,
    end_ms: i64,
    step_ms: i64,
) -> Result<QueryRequest, ApiError> {
    let timeout_ms = params.duration("timeout")?.map(|ms| ms.max(0) as u64);
    if timeout_ms == Some(0) {
        return Err(koios_query::QueryError::Timeout.into());
    }
    Ok(QueryRequest {
        query: params.take_query(),
        start_ms,
        end_ms,
        step_ms,
        lookback_ms: params.duration("lookback_delta")?.filter(|ms| *ms > 0),
        timeout_ms,
        partial: params.partial()?,
        options: query_options(params)?,
    })
}

/// Runs a query and encodes the result.
pub(super) async fn run(
    state: &ApiState,
    request: QueryRequest,
    limit: usize,
    params: &Params,
    RequestCaller(mut caller): RequestCaller,
) -> Result<HttpResponse, ApiError> {
    let (frontend, stats) = (state.frontend.clone(), query_stats::stats_param(params));
    caller.wants_stats = stats != StatsParam::No;
    let answer = state.run_query(async move { frontend.query(request, caller).await }).await?;
    let sources =
        if params.first("stats") == Some("all") { query_stats::sources(&answer) } else { String::new() };
    let QueryResponse { mut output, gaps, timings, .. } = answer.response;
    let mut notes =
        ResponseNotes { warnings: output.warnings, infos: output.infos }.with_missing_ranges(&gaps);
    if query_result::truncate(&mut output.value, limit) {
        notes = notes.with_truncation();
    }
    if stats == StatsParam::Deprecated {
        notes.warnings.push(query_stats::deprecation(params));
    }
    let mut end = String::new();
    if stats != StatsParam::No {
        query_stats::push(&mut end, &output.stats, &timings, &sources);
    }
    end.push('}');
    push_end(&mut end, notes);
    Ok(streamed(QueryResultBody::new(output.value, end)))
}
