//! `/api/v1/parse_query`: the syntax tree of an expression.

use actix_web::HttpResponse;

use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, json_response, success_body};

/// Answers GET and POST.
///
/// # Errors
/// `bad_data` if the expression does not parse.
pub async fn handle(mut params: Params) -> Result<HttpResponse, ApiError> {
    let parse = |query: &str| {
        let expr = koios_promql::parse(query).map_err(|e| invalid("query", &e.to_string()))?;
        Ok(success_body(&koios_promql::expr_to_json(&expr), ResponseNotes::default()))
    };
    params.with_query(parse).await.map(json_response)
}
