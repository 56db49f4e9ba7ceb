//! `/api/v1/format_query`: formats an expression.

use actix_web::HttpResponse;

use crate::codec::json::push_string;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, json_response, success_body};

/// Answers GET and POST.
///
/// # Errors
/// `bad_data` if the expression does not parse.
pub async fn handle(mut params: Params) -> Result<HttpResponse, ApiError> {
    let format = |query: &str| {
        let expr = koios_promql::parse(query).map_err(|e| invalid("query", &e.to_string()))?;
        let mut data = String::new();
        push_string(&mut data, &koios_promql::prettify(&expr));
        Ok(success_body(&data, ResponseNotes::default()))
    };
    params.with_query(format).await.map(json_response)
}
