//! `/api/v1/query_cost`: what a query would read. It is not run.

use actix_web::{HttpResponse, web};

use super::query::instant_request;
use super::query_range::range_request;
use crate::api_state::ApiState;
use crate::codec::caller::RequestCaller;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Answers GET and POST, with the parameters of an instant or of a range query.
///
/// # Errors
/// Those of such a query that is invalid.
pub async fn handle(
    state: web::Data<ApiState>,
    mut params: Params,
    caller: RequestCaller,
) -> Result<HttpResponse, ApiError> {
    let is_range = params.first("start").or(params.first("end")).is_some();
    let request = if is_range { range_request(&mut params)? } else { instant_request(&state, &mut params)? };
    let frontend = state.frontend.clone();
    let cost = state.run_on_network(async move { frontend.query_cost(request, &caller.0).await }).await?;
    Ok(success(&cost.to_string(), ResponseNotes::default()))
}
