//! `/api/v1/admin/tsdb/backup` and `restore`: the requests of `koios backup` and `koios restore`.
//!
//! `docs/internals/formats/backup.md` has the protocol.

use std::collections::BTreeMap;

use actix_web::{HttpRequest, HttpResponse, web};
use koios_block_copies::CopyError;
use koios_block_copies::backup::FilePiece;
use koios_block_copies::protocol::{CopyEnd, CopyOffer, CopyPart};
use serde_json::{Value, json};

use super::disabled;
use super::import::collect;
use crate::api_state::ApiState;
use crate::audit::AuditNote;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};

fn parsed<T: std::str::FromStr<Err: ToString>>(params: &Params, name: &str) -> Result<T, ApiError> {
    params.required(name)?.parse().map_err(|why: T::Err| invalid(name, &why.to_string()))
}

fn answer(data: &Value) -> HttpResponse {
    success(&data.to_string(), ResponseNotes::default())
}

/// The client then lists the blocks again, or sends its block anew.
fn refused(error: CopyError) -> ApiError {
    ApiError::bad_data(error.to_string())
}

/// POST: the list of all that the cluster has stored.
///
/// # Errors
/// `internal` if the work has panicked.
pub async fn list(state: web::Data<ApiState>) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Ok(disabled());
    }
    let copies = state.node.copies();
    let calls = state.calls.clone();
    let mut list = state.on_network(async move { copies.list_for_backup(&calls).await }).await?;
    list.rules = state.node.rules().stored();
    Ok(answer(&json!(list)))
}

/// GET: some bytes of a file.
///
/// # Errors
/// `bad_data` also if the block is gone, or its node does not answer.
pub async fn piece(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Ok(disabled());
    }
    let piece = FilePiece {
        block: parsed(&params, "block")?,
        file: params.required("file")?.to_owned(),
        offset: parsed(&params, "offset")?,
        length: parsed(&params, "length")?,
    };
    let copies = state.node.copies();
    let node = params.required("node")?.to_owned();
    let bytes =
        state.on_network(async move { copies.fetch_piece(&node, &piece).await }).await?.map_err(refused)?;
    Ok(HttpResponse::Ok().content_type("application/octet-stream").body(bytes))
}

/// DELETE: the backup has ended.
///
/// # Errors
/// `internal` if the work has panicked.
pub async fn end(state: web::Data<ApiState>) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Ok(disabled());
    }
    let copies = state.node.copies();
    let calls = state.calls.clone();
    state.on_network(async move { copies.end_backup(&calls).await }).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// POST: the `step` of a restore.
///
/// # Errors
/// `bad_data` if the node does not take a block or a rule group.
pub async fn restore(
    state: web::Data<ApiState>,
    request: HttpRequest,
    body: web::Payload,
    note: AuditNote,
) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Ok(disabled());
    }
    let params = Params::from_url(&request)?;
    let copies = state.node.copies();
    let memory = state.querier.coordinator().local_querier.memory.request();
    let body = collect(&request, body, &memory).await?;
    let unreadable = |why: serde_json::Error| ApiError::bad_data(format!("the body is invalid: {why}"));
    let node = params.first("node").unwrap_or_default().to_owned();
    let data = match params.required("step")? {
        "begin" => json!(copies.restore_target()),
        "compare" => {
            note.discard();
            let (request, calls) = (serde_json::from_slice(&body).map_err(unreadable)?, state.calls.clone());
            json!(state.on_network(async move { copies.deletions.compare(&calls, &request).await }).await?)
        }
        "offer" => {
            let offer: CopyOffer = serde_json::from_slice(&body).map_err(unreadable)?;
            let answer = state.on_network(async move { copies.offer_restored(&node, &offer).await }).await?;
            json!(answer.map_err(refused)?)
        }
        "piece" => {
            let file = params.required("file")?.to_owned();
            let part =
                CopyPart { block: parsed(&params, "block")?, file, offset: parsed(&params, "offset")? };
            let sent = state.on_network(async move { copies.send_restored(&node, part, body).await }).await?;
            json!(sent.map_err(refused)?)
        }
        "end" => {
            let end: CopyEnd = serde_json::from_slice(&body).map_err(unreadable)?;
            let (block, storage) = (end.block, copies.receiver.storage.clone());
            state.on_network(async move { copies.end_restored(&node, end).await }).await?.map_err(refused)?;
            note.set_series(storage.view().blocks().get(&block).map(|meta| meta.stats.num_series));
            Value::Null
        }
        "rules" => json!(restore_rules(&state, serde_json::from_slice(&body).map_err(unreadable)?).await?),
        _ => return Err(invalid("step", "this version does not know it")),
    };
    Ok(answer(&data))
}

/// Stores the groups that the cluster lacks. Returns their number.
async fn restore_rules(
    state: &ApiState,
    namespaces: BTreeMap<String, Vec<Value>>,
) -> Result<usize, ApiError> {
    let rules = state.node.rules();
    let store = async move {
        let present = rules.stored();
        let mut count = 0;
        for (namespace, groups) in namespaces {
            let is_new = |group: &&Value| {
                present[&namespace].as_array().into_iter().flatten().all(|old| old["name"] != group["name"])
            };
            for group in Vec::from_iter(groups.iter().filter(is_new)) {
                rules.put(&namespace, &group.to_string()).await?;
                count += 1;
            }
        }
        Ok::<_, ApiError>(count)
    };
    state.run_on_network(store).await
}
