//! `/api/v1/admin/tsdb/import`: stores one part of `koios import` as a block. It needs `--web.enable-admin-api`.
//!
//! `koios_remote_api::import` has the format and its checks. A request without a body stores nothing: the client learns
//! whether it may import, and whether the other nodes have the samples from `start` to `end`.

use actix_web::http::header;
use actix_web::{HttpRequest, HttpResponse, web};
use futures::StreamExt;
use koios_model::MemoryUse;
use koios_remote_api::import::{BODY_BYTES_MAX, ImportError, ImportRequest};

use crate::api_state::{ApiState, Readiness};
use crate::audit::AuditNote;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};
use crate::tenants;

/// A byte of a part takes at most about this many until its block is written.
const MEMORY_FACTOR: u64 = 6;

/// Answers POST.
///
/// # Errors
/// `bad_data` for an invalid part, of which nothing is stored. `unavailable` if the request should be repeated.
pub async fn handle(
    state: web::Data<ApiState>,
    request: HttpRequest,
    body: web::Payload,
    note: AuditNote,
) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        let why = "admin APIs disabled. Start the node with --web.enable-admin-api";
        return Err(ApiError::unavailable(why.to_owned()));
    }
    if state.is_agent {
        return Err(ApiError::bad_data(
            "this node was started with --agent, so it answers no queries".to_owned(),
        ));
    }
    if state.readiness() == Readiness::Stopping {
        // It may have handed its blocks over already.
        return Err(ApiError::unavailable("this node is stopping".to_owned()));
    }
    let (params, scope) = (Params::from_url(&request)?, tenants::scope(&request));
    let range = match params.first("start") {
        Some(_) => Some((params.time("start", None)?, params.time("end", None)?)),
        None => None,
    };
    let unsent = params.first("unsent").map(serde_json::from_str).transpose();
    let unsent =
        unsent.map_err(|e| crate::codec::params::invalid("unsent", &e.to_string()))?.unwrap_or_default();
    let body = collect(&request, body, &state.querier.coordinator().local_querier.memory.request()).await?;
    if body.is_empty() {
        note.discard();
    }
    let import =
        ImportRequest { job: params.first("job").unwrap_or_default().to_owned(), scope, body, range, unsent };
    let node = state.node.clone();
    let (data, warnings) = state.run_on_network(async move { node.import(import).await }).await?;
    if data["series"] != 0 {
        state.querier.coordinator().target_leases.wait_for_all().await;
    }
    note.set_series(data["series"].as_u64());
    Ok(success(&data.to_string(), ResponseNotes::of(warnings)))
}

fn refused(error: ImportError) -> ApiError {
    ApiError::bad_data(error.to_string())
}

pub(super) async fn collect(
    request: &HttpRequest,
    mut body: web::Payload,
    memory: &MemoryUse,
) -> Result<Vec<u8>, ApiError> {
    if request.headers().get(header::CONTENT_ENCODING).is_some_and(|encoding| encoding != "identity") {
        return Err(refused(ImportError::Format("it has a Content-Encoding".to_owned())));
    }
    let (mut bytes, share) = (Vec::new(), tenants::share(request));
    while let Some(piece) = body.next().await {
        let piece = piece.map_err(|e| ApiError::bad_data(format!("the request body ended early: {e}")))?;
        if bytes.len() + piece.len() > BODY_BYTES_MAX {
            return Err(refused(ImportError::TooLarge(format!("{BODY_BYTES_MAX} bytes"))));
        }
        share.iter().try_for_each(|share| share.take_memory(2 * piece.len()))?;
        memory.add(MEMORY_FACTOR * piece.len() as u64).map_err(|e| ApiError::unavailable(e.to_string()))?;
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes)
}
