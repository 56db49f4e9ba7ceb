//! `/api/v1/admin/tsdb/undo`: lists the changes that can be taken back, and takes one back.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use actix_web::{HttpResponse, web};
use koios_deletion::undo::{KeptChange, KeptChanges, ReturnedSamples, UndoResult};
use koios_model::HasErrorCode;
use koios_status::health;
use serde_json::{Value, json};

use super::disabled;
use crate::api_state::ApiState;
use crate::audit::AuditNote;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Those of all nodes, and a warning for each that has not answered.
async fn kept_changes(state: &ApiState) -> Result<(BTreeMap<String, KeptChange>, Vec<String>), ApiError> {
    let (deletions, calls) = (state.node.deletions(), state.calls.clone());
    let is_moving = state.node.copies().receiver.storage.removed.awaits_former.get();
    let (nodes, mut warnings) =
        state.on_network(async move { deletions.ask_nodes::<KeptChanges>(&calls, &()).await }).await?;
    warnings.extend(
        is_moving
            .then(|| "a former bucket may have more. Try again when /cluster no longer names it".to_owned()),
    );
    let mut all: BTreeMap<String, KeptChange> = BTreeMap::new();
    for (id, change) in nodes.into_iter().flatten() {
        match all.entry(id) {
            Entry::Vacant(new) => _ = new.insert(change),
            Entry::Occupied(known) => {
                let sum = known.into_mut();
                sum.blocks += change.blocks;
                sum.lost_blocks += change.lost_blocks;
                sum.returning_blocks += change.returning_blocks;
                sum.until = sum.until.min(change.until);
                sum.error = sum.error.take().or(change.error);
            }
        }
    }
    Ok((all, warnings))
}

/// What the nodes have brought back for an undo.
async fn result(state: &ApiState, undo: String, warnings: &mut Vec<String>) -> Result<Value, ApiError> {
    let (deletions, calls) = (state.node.deletions(), state.calls.clone());
    let (nodes, silent) =
        state.on_network(async move { deletions.ask_nodes::<UndoResult>(&calls, &undo).await }).await?;
    let missing = koios_status::with_status_input(&state.querier, state.clock.now_ms(), health::missing);
    warnings.extend(silent.into_iter().chain(missing.into_iter().map(|issue| issue.cause)));
    warnings.sort();
    warnings.dedup();
    let mut all = ReturnedSamples::default();
    nodes.into_iter().for_each(|node| all.add(node));
    Ok(json!({
        "series": all.series.len(), "hasMoreSeries": all.has_more_series, "samples": all.samples,
        "stillDeleted": all.still_deleted,
    }))
}

/// Answers GET. With the parameter `undo` it also says what that one has brought back.
///
/// # Errors
/// `internal` if the work has panicked.
pub async fn list(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Ok(disabled());
    }
    let (mut changes, mut warnings) = kept_changes(&state).await?;
    changes.retain(|_, change| change.blocks > 0);
    let mut data = json!({ "changes": changes });
    if let Some(undo) = params.first("undo") {
        data["returned"] = result(&state, undo.to_owned(), &mut warnings).await?;
    }
    data["complete"] = warnings.is_empty().into();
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
    let kept = kept_changes(&state).await?.0.remove(&change).unwrap_or_default();
    if !is_waiting && kept.blocks == 0 {
        let why =
            "no node that answers has kept samples of it. `koios cluster undo` lists what can be taken back";
        return Err(invalid("change", why));
    }
    note.set_series(state.audit.series_of(&change));
    note.begin().await;
    let begun = state.on_network(deletions.request_undo(change)).await?;
    let undo = begun.map_err(|e| ApiError { code: e.code(), message: e.to_string() })?;
    let is_whole = kept.lost_blocks == 0 && (kept.blocks == 0 || state.clock.now_ms() < kept.until);
    let data = json!({ "undo": undo, "isRewrite": is_rewrite, "isWhole": is_whole });
    Ok(success(&data.to_string(), ResponseNotes::default()))
}
