//! `/api/v1/status/config`: the active configuration with masked secrets.

use actix_web::{HttpResponse, web};
use serde_json::json;

use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Answers GET.
///
/// # Errors
/// `bad_data` if `includes` is not a boolean.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let with_includes = params.boolean("includes").map_err(|why| invalid("includes", &why))? == Some(true);
    let yaml = state.node.config_yaml(with_includes);
    Ok(success(&json!({ "yaml": yaml }).to_string(), ResponseNotes::default()))
}
