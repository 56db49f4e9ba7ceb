//! `/api/v1/alertmanagers`: the Alertmanagers that the nodes of the cluster have discovered, each once.
//!
//! With `view=health`, `lastErrors` has by node and URL the error of the last request, or an empty text after a success.

use std::collections::BTreeSet;

use actix_web::{HttpResponse, web};
use koios_peer_calls::api_calls::{AlertmanagerErrors, Alertmanagers};
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Answers GET.
///
/// # Errors
/// `internal` if the task panicked. A node that does not respond results in a warning.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let resources = state.api_resources();
    let (reports, warnings) =
        state.on_network(async move { resources.reports::<Alertmanagers, _>(&(), Ok).await }).await?;
    let list = |urls: BTreeSet<&String>| Value::from_iter(urls.iter().map(|url| json!({ "url": url })));
    let active = list(reports.iter().flat_map(|(_, urls)| &urls.active).collect());
    let dropped = list(reports.iter().flat_map(|(_, urls)| &urls.dropped).collect());
    let mut data = json!({ "activeAlertmanagers": active, "droppedAlertmanagers": dropped });
    if params.first("view") == Some("health") {
        let resources = state.api_resources();
        // The warnings above name the nodes that do not respond.
        let (errors, _) = state
            .on_network(async move { resources.reports::<AlertmanagerErrors, _>(&(), Ok).await })
            .await?;
        data["lastErrors"] = errors.into_iter().map(|(node, by_url)| (node, json!(by_url))).collect();
    }
    Ok(success(&data.to_string(), ResponseNotes::of(warnings)))
}
