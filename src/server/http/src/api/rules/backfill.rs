//! `/api/v1/admin/rules/backfill`: fills the past of a recording rule. It needs `--web.enable-admin-api`.

use actix_web::{HttpResponse, web};

use crate::api_state::ApiState;
use crate::audit::AuditNote;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};
use crate::rule_api::BackfillRequest;

/// Answers POST.
///
/// # Errors
/// `bad_data` for an unknown rule or an invalid range, and the errors of queries.
pub async fn handle(
    state: web::Data<ApiState>,
    params: Params,
    note: AuditNote,
) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Err(ApiError::unavailable(
            "admin APIs disabled. Start the node with --web.enable-admin-api".to_owned(),
        ));
    }
    let request = BackfillRequest {
        name: params.first("rule").unwrap_or_default().to_owned(),
        start_ms: params.time("start", None)?,
        end_ms: params.time("end", None)?,
        dry_run: params.boolean("dry_run").map_err(|why| invalid("dry_run", &why))? == Some(true),
    };
    if request.dry_run {
        note.discard();
    }
    let rules = state.node.rules();
    let written = state.run_on_network(async move { rules.backfill(request).await }).await?;
    note.set_series(written["series"].as_u64());
    Ok(success(&written.to_string(), ResponseNotes::default()))
}
