//! `/api/v1/alertmanagers`: the Alertmanagers that the nodes of the cluster have discovered, each once.

use std::collections::BTreeSet;

use actix_web::{HttpResponse, web};
use koios_peer::api_calls::Alertmanagers;
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Answers GET.
///
/// # Errors
/// `internal` if the task panicked. A node that does not respond results in a warning.
pub async fn handle(state: web::Data<ApiState>) -> Result<HttpResponse, ApiError> {
    let resources = state.api_resources();
    let (reports, warnings) =
        state.on_network(async move { resources.reports::<Alertmanagers>(&()).await }).await?;
    let list = |field: &str| -> Value {
        let urls = reports.iter().filter_map(|(_, report)| report[field].as_array()).flatten();
        let urls: BTreeSet<&str> = urls.filter_map(Value::as_str).collect();
        urls.into_iter().map(|url| json!({ "url": url })).collect()
    };
    let data = json!({ "activeAlertmanagers": list("active"), "droppedAlertmanagers": list("dropped") });
    Ok(success(&data.to_string(), ResponseNotes::of(warnings)))
}
