//! `/api/v1/admin/tsdb/*`: deletes series, cleans tombstones, and makes snapshots. Disabled by default.
//!
//! Every node of the cluster deletes and cleans. If a node fails, the error names it.
//! A snapshot contains only the data of the node that received the request.

pub mod backup;
pub mod import;
pub mod rewrite;
pub mod undo;

use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::{HttpResponse, web};
use koios_cluster::ClusterView;
use koios_model::{ErrorCode, Matcher};
use koios_peer_calls::PeerClients;
use koios_peer_calls::api_calls::CleanTombstones;
use koios_tenant::TenantScope;
use serde_json::json;

use crate::api_state::{ApiState, DeletionRequest};
use crate::audit::AuditNote;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};

const CLEAN_TIMEOUT: Duration = Duration::from_secs(120);
/// Longest time for which a deletion waits for the number of its series, which only the audit trail needs.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

/// Selectors for the stored series of these tenants as PromQL text, for requests to other nodes.
pub(super) fn selector_texts(sets: &[&[Matcher]], tenants: Option<&TenantScope>) -> Vec<String> {
    let text = |set: &&[Matcher]| {
        let mut set = set.to_vec();
        if let Some(scope) = tenants {
            scope.restrict(&mut set);
        }
        let matchers: Vec<String> = set.iter().map(ToString::to_string).collect();
        format!("{{{}}}", matchers.join(","))
    };
    sets.iter().map(text).collect()
}

/// The response if the admin API is disabled. Text and status are those of Prometheus.
fn disabled() -> HttpResponse {
    let body = "{\"status\":\"error\",\"errorType\":\"unavailable\",\"error\":\"admin APIs disabled\"}";
    HttpResponse::build(StatusCode::INTERNAL_SERVER_ERROR).content_type("application/json").body(body)
}

/// Cleans the other nodes of `view`. The error names the nodes that failed.
async fn clean_peers(peers: &PeerClients, view: &ClusterView) -> Result<(), String> {
    let calls = view.members.values().filter(|m| m.name != view.me).map(|m| async move {
        let done = if m.can_answer() {
            peers.call::<CleanTombstones>(m, &(), CLEAN_TIMEOUT).await.map_err(|e| e.to_string())
        } else {
            Err(format!("is {}", m.shown_state()))
        };
        done.map_err(|why| format!("{}: {why}", m.name))
    });
    let results = futures::future::join_all(Vec::from_iter(calls)).await;
    let faults = Vec::from_iter(results.into_iter().filter_map(Result::err));
    if faults.is_empty() {
        return Ok(());
    }
    Err(format!("done on {}, failed on {}. It is safe to repeat the request", view.me, faults.join(", ")))
}

/// Deletes the samples of the matching series in a time range.
///
/// # Errors
/// `bad_data` as in Prometheus; otherwise as `NodeApi::delete_series`.
pub async fn delete_series(
    state: web::Data<ApiState>,
    params: Params,
    note: AuditNote,
) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Ok(disabled());
    }
    if params.all("match[]").next().is_none() {
        return Err(ApiError::bad_data("no match[] parameter provided".to_owned()));
    }
    let params = params.allow_empty_matches().await?;
    let sets = params.selectors().map_err(|why| invalid("match[]", &why))?;
    let mint = params.metadata_time("start", super::MIN_TIME_MS)?;
    let maxt = params.metadata_time("end", super::MAX_TIME_MS)?;
    let selectors = selector_texts(&Vec::from_iter(sets.iter().map(Vec::as_slice)), params.tenants());
    if !selectors.is_empty() {
        let series = rewrite::stored_series(&state, &params, sets, (mint, maxt));
        let series = tokio::time::timeout(COUNT_TIMEOUT, series).await.ok().and_then(Result::ok);
        note.set_series(series.map(|series| series.len() as u64));
        note.begin().await;
        note.set_change(&state.node.delete_series(DeletionRequest { selectors, mint, maxt }).await?);
    }
    Ok(HttpResponse::NoContent().finish())
}

/// Rewrites blocks that have tombstones without the deleted samples.
///
/// # Errors
/// `unavailable` if a node failed.
pub async fn clean_tombstones(state: web::Data<ApiState>) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Ok(disabled());
    }
    let (calls, querier) = (state.calls.clone(), state.querier.clone());
    let unavailable = |message| ApiError { code: ErrorCode::Unavailable, message };
    let clean = async move {
        // This node is first: if it fails, no other node has changed anything.
        calls.call::<CleanTombstones>(&()).await.map_err(|e| unavailable(e.to_string()))?;
        clean_peers(&querier.coordinator().peers, &querier.view()).await.map_err(unavailable)
    };
    state.run_on_network(clean).await?;
    Ok(HttpResponse::NoContent().finish())
}

/// Copies the local data of this node into a new directory.
///
/// # Errors
/// `bad_data` if `skip_head` is not a boolean, `internal` if the snapshot cannot be written.
pub async fn snapshot(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Ok(disabled());
    }
    let skip_head = params.boolean("skip_head");
    let skip_head = skip_head
        .map_err(|why| invalid("skip_head", &format!("unable to parse boolean: {why}")))?
        == Some(true);
    let node = state.node.clone();
    let name = state.run_on_network(async move { node.snapshot(!skip_head).await }).await?;
    Ok(success(&json!({ "name": name }).to_string(), ResponseNotes::default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selectors_come_back_from_their_text() {
        let set = koios_promql::parse_selector("{__name__=\"a\",\"b c\"=~\"x\\\"|y\"}").unwrap();
        let text = selector_texts(&[&set], None).remove(0);
        assert_eq!(koios_promql::parse_selector(&text).unwrap(), set, "{text}");
    }
}
