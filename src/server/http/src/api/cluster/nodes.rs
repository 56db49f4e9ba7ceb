//! `/api/v1/cluster/nodes`: all nodes that this node knows.

use actix_web::{HttpResponse, web};
use koios_cluster::{Member, TimeRange};
use koios_model::timestamp::rfc3339;
use koios_status::StatusInput;
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::response::{ResponseNotes, success};

/// Answers GET, even if the node is not ready.
pub async fn handle(state: web::Data<ApiState>) -> HttpResponse {
    let data = koios_status::with_status_input(
        &state.querier,
        state.clock.now_ms(),
        |status| json!({ "observer": status.view.me, "nodes": list(status) }),
    );
    success(&data.to_string(), ResponseNotes::default())
}

/// All nodes, sorted by name.
pub(super) fn list(status: &StatusInput<'_>) -> Value {
    status.view.members.values().map(|m| node(status, m)).collect()
}

fn node(status: &StatusInput<'_>, m: &Member) -> Value {
    let r = &m.record;
    json!({
        "name": m.name,
        "state": m.shown_state(),
        "since": rfc3339(koios_status::since(m)),
        "departure": m.record.departure.to_text(),
        "reachable": !status.is_unreached(m) && (m.can_answer() || m.name == status.view.me),
        "waitingRequests": (status.queue)(m).waiting,
        "zone": r.zone,
        "http": r.http.to_string(),
        "grpc": r.rpc.to_string(),
        "gossip": m.gossip.to_string(),
        "version": r.version,
        "revision": r.revision,
        "formatVersion": r.format_version,
        "roles": r.roles.names(),
        "weight": r.weight,
        "generation": m.generation,
        "bucket": r.bucket,
        "blocksDigest": format!("{:016x}", r.catalogue),
        "membershipHash": format!("{:016x}", r.ring_hash),
        "agreesOnMembership": r.ring_hash == status.view.ring_hash() || m.name == status.view.me,
        "copying": r.copies.as_ref().and_then(|c| c.backlog).map(|b| json!({ "bytes": b.bytes, "seconds": b.seconds })),
        "head": {
            "minTime": r.head.min_time,
            "seriesLog2": r.head.series_log2,
            "singleCopyRanges": ranges(&r.head.unreplicated),
            "singleZoneRanges": ranges(&r.head.zone_unreplicated),
            "lostRanges": ranges(&r.head.lost),
            "unrecoverableRanges": ranges(&r.head.lost_unreplicated),
        },
    })
}

/// `[{"from","until"}]` in milliseconds. `until` is null if the range has no end.
fn ranges(list: &[TimeRange]) -> Value {
    let end = |r: &TimeRange| (r.until != i64::MAX).then_some(r.until);
    list.iter().map(|r| json!({ "from": r.from, "until": end(r) })).collect()
}
