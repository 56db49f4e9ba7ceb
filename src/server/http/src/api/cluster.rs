//! `/api/v1/cluster`: the state of the cluster as this node sees it. Each endpoint below it has its own file.

pub mod audit;
pub mod configuration;
pub mod coverage;
pub mod events;
pub mod explain;
pub mod forget;
pub mod jobs;
pub mod nodes;
pub mod overview;
pub mod ownership;
pub mod queries;

use actix_web::{HttpResponse, web};
use koios_model::timestamp::rfc3339;
use koios_status::{ClusterHealth, StatusInput};
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::response::{ResponseNotes, success};

/// Default time range of the coverage, hours.
pub const HOURS: i64 = 24;
/// Columns of the timeline in the summary.
const COLUMNS: usize = 48;
/// One hour in milliseconds.
pub const HOUR_MS: i64 = 3_600_000;

/// Answers GET, even if the node is not ready.
pub async fn handle(state: web::Data<ApiState>) -> HttpResponse {
    let data = koios_status::with_status_input(&state.querier, state.clock.now_ms(), describe);
    success(&with_own_state(&state, data).to_string(), ResponseNotes::default())
}

/// Adds what only this node knows of itself.
fn with_own_state(state: &ApiState, mut data: Value) -> Value {
    data["configuration"] = configuration::of(state);
    data["security"] = security(state);
    data["lastEvent"] = Value::from(state.events.last_seq());
    data
}

/// How this node and its connections to peers are protected. `lines` says the same for people.
pub fn security(state: &ApiState) -> Value {
    state.own_report::<koios_peer_calls::api_calls::Security>().unwrap_or_default()
}

/// The state of the cluster as JSON.
fn describe(status: &StatusInput<'_>) -> Value {
    let view = status.view;
    let agreement = koios_status::health::agreement(view);
    let coverage = koios_status::coverage::compute(status, HOURS * HOUR_MS, COLUMNS);
    let count = |cover| coverage.columns.iter().filter(|c| c.cover == cover).count();
    json!({
        "observer": view.me,
        "generatedAt": rfc3339(status.now_ms),
        "cluster": view.cluster,
        "epoch": view.seq,
        "membershipHash": format!("{:016x}", view.ring_hash()),
        "health": health(&koios_status::health::health(status), &agreement.differing),
        "agreement": {
            "line": agreement.line,
            "ready": agreement.ready,
            "agreeing": agreement.agreeing,
            "differing": agreement.differing,
            "nodesWithDifferentBlocks": agreement.other_blocks,
        },
        "coverage": {
            "hours": HOURS,
            "timeline": coverage.columns.iter().map(|c| c.cover.glyph()).collect::<String>(),
            "missing": count(koios_status::CoverageLevel::Missing),
            "single": count(koios_status::CoverageLevel::SingleCopy),
        },
        "nodes": nodes::list(status),
    })
}

fn health(h: &ClusterHealth, differing: &[String]) -> Value {
    let issue = |i: &koios_status::HealthIssue| json!({ "level": i.level.as_str(), "cause": i.cause, "advice": i.advice });
    json!({
        "state": h.level.colour(),
        "level": h.level.as_str(),
        "sentence": h.sentence,
        "disagree": differing,
        "issues": h.issues.iter().map(issue).collect::<Value>(),
    })
}
