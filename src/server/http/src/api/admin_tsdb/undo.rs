//! `/api/v1/admin/tsdb/undo`: lists the changes that can be taken back, and takes one back.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use actix_web::{HttpResponse, web};
use koios_deletion::undo::{KeptChange, KeptChanges};
use koios_model::HasErrorCode;
use serde_json::json;

use super::disabled;
use crate::api_state::ApiState;
use crate::audit::AuditNote;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Those of all nodes, and a warning for each that has not answered.
async fn kept_changes(state: &ApiState) -> Result<(BTreeMap<String, KeptChange>, Vec<String>), ApiError> {
    let (deletions, calls) = (state.node.deletions(), state.calls.clone());
    let (nodes, warnings) =
        state.on_network(async move { deletions.ask_nodes::<KeptChanges>(&calls, &()).await }).await?;
    let mut all: BTreeMap<String, KeptChange> = BTreeMap::new();
    for (id, change) in nodes.into_iter().flatten() {
        match all.entry(id) {
            Entry::Vacant(new) => _ = new.insert(change),
            Entry::Occupied(known) => {
                let sum = known.into_mut();
                sum.blocks += change.blocks;
                sum.returning_blocks += change.returning_blocks;
                sum.until = sum.until.min(change.until);
                sum.error = sum.error.take().or(change.error);
            }
        }
    }
    Ok((all, warnings))
}

/// Answers GET.
///
/// # Errors
/// `internal` if the work has panicked.
pub async fn list(state: web::Data<ApiState>) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Ok(disabled());
    }
    let (changes, warnings) = kept_changes(&state).await?;
    let data = json!({ "changes": changes, "complete": warnings.is_empty() });
    Ok(success(&data.to_string(), ResponseNotes::of(warnings)))
}

/// Answers POST and PUT.
///
/// # Errors
/// `bad_data` if nothing is kept of the change. Those of deletions.
pub async fn start(
    state: web::Data<ApiState>,
    params: Params,
    note: AuditNote,
) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Ok(disabled());
    }
    let change = params.required("change")?.to_owned();
    let deletions = state.node.deletions();
    let is_rewrite =
        deletions.setup.retention.policy.rewrites.get().iter().any(|rewrite| rewrite.id == change);
    // A rewrite that has not reached a block yet is ended.
    let is_waiting = is_rewrite
        && super::rewrite::buckets(&state).await?.0.iter().any(|b| b.pending.contains_key(&change));
    if !is_waiting && !kept_changes(&state).await?.0.contains_key(&change) {
        let why =
            "no node that answers has kept samples of it. `koios cluster undo` lists what can be taken back";
        return Err(invalid("change", why));
    }
    note.set_series(state.audit.series_of(&change));
    note.begin().await;
    let begun = state.on_network(deletions.request_undo(change)).await?;
    begun.map_err(|e| ApiError { code: e.code(), message: e.to_string() })?;
    Ok(success(&json!({ "isRewrite": is_rewrite }).to_string(), ResponseNotes::default()))
}
