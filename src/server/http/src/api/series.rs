//! `/api/v1/series`: the label sets of matching series.

use actix_web::{HttpResponse, web};

use crate::api_state::ApiState;
use crate::codec::caller::RequestCaller;
use crate::codec::json::{push_labels, push_list};
use crate::codec::params::{Params, invalid};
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
    if params.all("match[]").next().is_none() {
        return Err(ApiError::bad_data("no match[] parameter provided".to_owned()));
    }
    let (request, limit) = super::metadata_request(&state, &params, |why| invalid("match[]", &why))?;
    // One more tells whether there are others.
    let (frontend, wanted) =
        (state.frontend.clone(), if limit > 0 { limit.saturating_add(1) } else { usize::MAX });
    let (mut series, gaps) =
        state.run_on_network(async move { frontend.series(request, wanted, caller.0).await }).await?;
    let mut notes = ResponseNotes::default().with_missing_ranges(&gaps);
    if limit > 0 && series.len() > limit {
        series.truncate(limit);
        notes = notes.with_truncation();
    }
    // The text is a little longer than the labels, and is copied once.
    let bytes = 3 * series.iter().map(|labels| labels.heap_bytes() as u64).sum::<u64>();
    let memory = state.querier.coordinator().local_querier.memory.request();
    memory.add(bytes).map_err(koios_query::QueryError::from)?;
    let mut data = String::new();
    push_list(&mut data, &series, push_labels);
    Ok(success(&data, notes))
}
