//! `/api/v1/labels`: label names.

use actix_web::{HttpResponse, web};

use crate::api_state::ApiState;
use crate::codec::caller::RequestCaller;
use crate::codec::json::strings;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Answers GET and POST.
///
/// # Errors
/// Those of Prometheus.
pub async fn handle(
    state: web::Data<ApiState>,
    params: Params,
    caller: RequestCaller,
) -> Result<HttpResponse, ApiError> {
    label_values(&state, &params, String::new(), caller).await
}

/// Label names (`name` empty) or the values of one label.
pub(super) async fn label_values(
    state: &ApiState,
    params: &Params,
    name: String,
    caller: RequestCaller,
) -> Result<HttpResponse, ApiError> {
    let (request, limit) = super::metadata_request(state, params, ApiError::bad_data)?;
    let frontend = state.frontend.clone();
    let (words, gaps) =
        state.run_query(async move { frontend.label_values(request, &name, caller.0).await }).await?;
    let mut notes = ResponseNotes::default().with_missing_ranges(&gaps);
    let shown = if limit > 0 { limit.min(words.len()) } else { words.len() };
    if shown < words.len() {
        notes = notes.with_truncation();
    }
    Ok(success(&strings(&words, shown), notes))
}
