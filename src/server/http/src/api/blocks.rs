//! `/api/v1/blocks?view=global|loaded&limit=`: the blocks in the bucket, in the format of Thanos.
//!
//! Each block is its meta.json with an additional section `koios`: marks, the reason if the block is
//! corrupted, whether other blocks contain all its data, whether this node has loaded it, and its owners. At most
//! `limit` blocks are returned, the newest ones.

use std::collections::BTreeMap;
use std::sync::Arc;

use actix_web::{HttpResponse, web};
use koios_cluster::Member;
use koios_model::BlockId;
use koios_model::timestamp::rfc3339;
use koios_query::coordinator::fragment_plan::{block_owners, nodes_on_bucket};
use koios_store::{BlockMarks, CatalogueView};
use serde_json::{Value, json};

use super::cluster::coverage::number;
use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, json_response, success_body};
use crate::tenants::compute;

/// Default of `limit`.
const LIMIT: i64 = 10_000;
const LIMIT_MAX: i64 = 100_000;

/// Answers GET.
///
/// # Errors
/// `bad_data` for an unknown view or a limit out of range.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let limit = number(&params, "limit", LIMIT, LIMIT_MAX)? as usize;
    let loaded = match params.first("view").unwrap_or("global") {
        "" | "global" => false,
        "loaded" => true,
        other => return Err(invalid("view", &format!("{other:?} is invalid; use `global` or `loaded`"))),
    };
    // Ten thousand blocks with their sources take a good part of a second.
    compute(move || list(&state, limit, loaded)).await.map(json_response)
}

fn list(state: &ApiState, limit: usize, loaded: bool) -> String {
    let local_querier = &state.querier.coordinator().local_querier;
    let (view, block_pool) = (local_querier.catalogue.load_full(), &local_querier.block_pool);
    let wanted = |id: &BlockId| !loaded || block_pool.is_loaded(*id);
    let ids: Vec<BlockId> = view.blocks().keys().copied().filter(wanted).collect();
    let shown = &ids[ids.len().saturating_sub(limit)..];
    let cluster = state.querier.view();
    let stores =
        cluster.local_member().map(|me| nodes_on_bucket(&cluster, &me.record.bucket)).unwrap_or_default();
    let blocks: Vec<Value> =
        shown.iter().filter_map(|id| block(&view, *id, block_pool.is_loaded(*id), &stores)).collect();
    let unreadable = |(id, _): &(&BlockId, &String)| !loaded && !view.blocks().contains_key(id);
    let unreadable: BTreeMap<String, &String> =
        view.damaged_blocks().iter().filter(unreadable).map(|(id, why)| (id.to_string(), why)).collect();
    let mut data = json!({
        "label": state.node_info.node,
        "blocks": [],
        "total": ids.len(),
        "unreadable": unreadable,
        "refreshedAt": rfc3339(view.read_ms()),
        "err": (!view.was_read()).then_some("the bucket has not been read yet"),
    });
    data["blocks"] = blocks.into();
    success_body(&data.to_string(), ResponseNotes::default())
}

/// Answers `/api/v1/status/tsdb/blocks`, Prometheus' form: the meta.json of the blocks in use, oldest first.
///
/// # Errors
/// `internal` if the task panicked.
pub async fn in_use(state: web::Data<ApiState>) -> Result<HttpResponse, ApiError> {
    let view = state.querier.coordinator().local_querier.catalogue.load_full();
    compute(move || list_in_use(&view)).await.map(json_response)
}

fn list_in_use(view: &CatalogueView) -> String {
    let is_used =
        |id| !view.is_superseded(id) && view.marks(id).is_none_or(|marks| marks.deletion_ms.is_none());
    let mut blocks: Vec<_> =
        view.blocks().iter().filter(|(id, _)| is_used(**id)).map(|(_, meta)| &**meta).collect();
    blocks.sort_by_key(|meta| meta.min_time);
    success_body(
        &serde_json::to_string(&BTreeMap::from([("blocks", blocks)])).unwrap_or_default(),
        ResponseNotes::default(),
    )
}

fn block(view: &CatalogueView, id: BlockId, open: bool, stores: &[Arc<Member>]) -> Option<Value> {
    let meta = view.blocks().get(&id)?;
    let mut shown = serde_json::to_value(&**meta).ok()?;
    let BlockMarks { deletion_ms, no_compact, no_downsample, deletions_ms } =
        view.marks(id).cloned().unwrap_or_default();
    shown["koios"] = json!({
        "open": open,
        "owners": Vec::from_iter(block_owners(stores, id).iter().map(|node| &node.name)),
        "damaged": view.damaged_blocks().get(&id),
        "superseded": view.is_superseded(id),
        "deletionMarkedAt": deletion_ms.map(rfc3339),
        "noCompact": no_compact,
        "noDownsample": no_downsample,
        "seriesDeletedAt": deletions_ms.map(rfc3339),
    });
    Some(shown)
}
