//! `/api/v1/query_range`: range queries.

use actix_web::{HttpResponse, web};
use koios_query::QueryRequest;

use super::query::{request, run};
use crate::api_state::ApiState;
use crate::codec::caller::RequestCaller;
use crate::codec::params::{Params, invalid};
use crate::codec::response::ApiError;

/// Maximum number of steps between start and end.
const STEPS_MAX: i64 = 11_000;

/// Answers GET and POST.
///
/// # Errors
/// Those of Prometheus.
pub async fn handle(
    state: web::Data<ApiState>,
    mut params: Params,
    caller: RequestCaller,
) -> Result<HttpResponse, ApiError> {
    let limit = params.limit()?;
    run(&state, range_request(&mut params)?, limit, &params, caller).await
}

/// Reads the parameters of a range query.
pub(super) fn range_request(params: &mut Params) -> Result<QueryRequest, ApiError> {
    let start = params.time("start", None)?;
    let end = params.time("end", None)?;
    if end < start {
        return Err(invalid("end", "end timestamp must not be before start time"));
    }
    let step =
        params.duration("step")?.ok_or_else(|| invalid("step", "cannot parse \"\" to a valid duration"))?;
    if step <= 0 {
        let why = "zero or negative query resolution step widths are not accepted. Try a positive integer";
        return Err(invalid("step", why));
    }
    if end.saturating_sub(start) / step > STEPS_MAX {
        let why = "exceeded maximum resolution of 11,000 points per timeseries. Try decreasing the query resolution (?step=XX)";
        return Err(ApiError::bad_data(why.to_owned()));
    }
    request(params, start, end, step)
}
