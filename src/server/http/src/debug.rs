//! `/debug/pprof` and `/debug/node`: profiles, log and state of one node, also while it starts.
//!
//! The parameter `node` names another node of the cluster, so that `koios debug bundle` and `koios doctor` need only one
//! address and one login. Nothing here shows more of the configuration or the flags than `/api/v1/status` does.

use std::sync::Arc;
use std::time::Duration;

use actix_web::http::StatusCode;
use actix_web::{HttpRequest, HttpResponse, web};
use koios_peer_calls::api_calls::DoctorChecks;
use koios_peer_calls::{Binary, Body, CallError, CallRefusal, PeerCall};
use serde::{Deserialize, Serialize};

use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, plain_text};

/// Length of a CPU profile without `seconds`, as in Go, and the greatest length.
const SECONDS: u64 = 30;
const SECONDS_MAX: u64 = 300;
/// Time for another node to answer, beyond the length of a profile.
const TIMEOUT_S: u64 = 60;

/// Profiles of Go's runtime. Tools of Go get the reason as a profile, because promtool stops at any other answer.
const REFUSED_PROFILES: [&str; 4] = ["allocs", "block", "heap", "mutex"];
const PROFILES: [&str; 3] = ["profile", "goroutine", "threadcreate"];
const STATE: [&str; 7] = ["checks", "clock", "config", "flags", "logs", "members", "metrics"];

const INDEX: &str = "\
/debug/pprof/profile?seconds=30  where the node spends its CPU time
/debug/pprof/threadcreate        its threads by name; also at /debug/pprof/goroutine

Add the parameter node=NAME for another node of the cluster.
";

koios_peer_calls::peer_call! {
    /// A profile, or a part of the state of a node.
    DebugData = Read("debug_data", DataRequest) -> Binary;
}

#[derive(Serialize, Deserialize)]
struct DataRequest {
    name: String,
    /// Length of a CPU profile.
    seconds: u64,
}

pub(crate) fn configure(config: &mut web::ServiceConfig) {
    config
        .route("/debug/pprof", web::get().to(async || plain_text(StatusCode::OK, INDEX)))
        .route("/debug/pprof/{name:.*}", web::get().to(profile))
        .route("/debug/node/{name}", web::get().to(node_state));
}

/// Answers the requests for this node, from itself and from the others.
pub fn register(state: &web::Data<ApiState>) {
    // The state has the handlers, so they must not keep it.
    let weak = Arc::downgrade(state);
    state.calls.register::<DebugData, _>(move |request| {
        let state = weak.upgrade();
        async move { own_data(state.ok_or(CallRefusal::NoAnswer)?, request).await.map(Binary) }
    });
}

async fn own_data(state: Arc<ApiState>, request: DataRequest) -> Result<Vec<u8>, CallRefusal> {
    if request.name == "profile" {
        let length = Duration::from_secs(request.seconds.min(SECONDS_MAX));
        return koios_profile::cpu(length, &*state.clock).await.map_err(CallRefusal::failed);
    }
    tokio::task::spawn_blocking(move || read(&state, &request.name)).await.map_err(CallRefusal::failed)?
}

fn read(state: &ApiState, name: &str) -> Result<Vec<u8>, CallRefusal> {
    let text: String = match name {
        "goroutine" | "threadcreate" => {
            return koios_profile::threads(&*state.clock).map_err(CallRefusal::failed);
        }
        _ if REFUSED_PROFILES.contains(&name) => {
            return koios_profile::refusal(&refusal(name), &*state.clock).map_err(CallRefusal::failed);
        }
        // Reading the log needs no flag, and the audit trail is for admins.
        "logs" => {
            let is_audit = |line: &&str| line.contains(" msg=audit ") || line.contains(r#""msg":"audit""#);
            let logs = koios_telemetry::recent_logs();
            String::from_utf8_lossy(&logs).split_inclusive('\n').filter(|line| !is_audit(line)).collect()
        }
        "clock" => format!("{}\n", state.clock.now_ms()),
        "config" => state.node.config_yaml(false),
        "flags" => state.node_info.flags.iter().map(|(name, value)| format!("--{name}={value}\n")).collect(),
        "metrics" => state.node.metrics(),
        "members" => {
            let view = state.querier.view();
            let lines = view.members.values().map(|m| {
                format!("{} {} generation={} gossip={}\n", m.name, m.shown_state(), m.generation, m.gossip)
            });
            lines.collect()
        }
        _ => return Err(CallRefusal::NoAnswer),
    };
    Ok(text.into_bytes())
}

fn refusal(name: &str) -> String {
    format!(
        "Koios has no {name} profile: it records no stacks of allocations or locks. See /metrics and /cardinality"
    )
}

async fn profile(state: web::Data<ApiState>, name: web::Path<String>, request: HttpRequest) -> HttpResponse {
    let is_go = request
        .headers()
        .get("user-agent")
        .is_some_and(|agent| agent.as_bytes().starts_with(b"Go-http-client"));
    match name.as_str() {
        name if REFUSED_PROFILES.contains(&name) && !is_go => {
            plain_text(StatusCode::NOT_FOUND, refusal(name) + "\n")
        }
        "" => plain_text(StatusCode::OK, INDEX),
        name if PROFILES.contains(&name) || REFUSED_PROFILES.contains(&name) => {
            respond(&state, name, &request, "application/octet-stream").await.unwrap_or_else(|e| e.plain())
        }
        _ => {
            plain_text(StatusCode::NOT_FOUND, format!("Koios has no such profile. It has these:\n\n{INDEX}"))
        }
    }
}

async fn node_state(
    state: web::Data<ApiState>,
    name: web::Path<String>,
    request: HttpRequest,
) -> HttpResponse {
    if !STATE.contains(&name.as_str()) {
        return plain_text(StatusCode::NOT_FOUND, format!("/debug/node has only {}\n", STATE.join(", ")));
    }
    respond(&state, &name, &request, "text/plain; charset=utf-8").await.unwrap_or_else(|e| e.plain())
}

async fn respond(
    state: &ApiState,
    name: &str,
    request: &HttpRequest,
    content_type: &'static str,
) -> Result<HttpResponse, ApiError> {
    let params = Params::from_url(request)?;
    let seconds = params.first("seconds").map_or(Some(SECONDS), |text| text.parse().ok());
    let seconds = seconds
        .filter(|seconds| (1..=SECONDS_MAX).contains(seconds))
        .ok_or_else(|| invalid("seconds", &format!("write a whole number from 1 to {SECONDS_MAX}")))?;
    let node = params.first("node").unwrap_or(&state.node_info.node);
    let timeout = Duration::from_secs(TIMEOUT_S + if name == "profile" { seconds } else { 0 });
    let data = match name {
        "checks" => call::<DoctorChecks>(state, node, (), timeout).await?.into_bytes(),
        _ => call::<DebugData>(state, node, DataRequest { name: name.to_owned(), seconds }, timeout)
            .await?
            .into_bytes(),
    };
    let data = data.map_err(|e| ApiError::unavailable(e.to_string()))?;
    // A log has texts of users, which no browser may take for a page.
    let no_guessing = ("X-Content-Type-Options", "nosniff");
    Ok(HttpResponse::Ok().content_type(content_type).insert_header(no_guessing).body(data))
}

async fn call<C: PeerCall>(
    state: &ApiState,
    node: &str,
    request: C::Request,
    timeout: Duration,
) -> Result<C::Response, ApiError> {
    if node == state.node_info.node {
        let calls = state.calls.clone();
        let own = state.on_network(async move { calls.call::<C>(&request).await }).await?;
        return own.map_err(|e| ApiError::unavailable(e.to_string()));
    }
    let member = state.querier.view().members.get(node).cloned();
    let member = member.ok_or_else(|| invalid("node", "the cluster has no node of this name"))?;
    if !member.is_alive() {
        return Err(ApiError::unavailable(format!("{node} is {}", member.shown_state())));
    }
    let peers = state.querier.coordinator().peers.clone();
    let answer = state.on_network(async move { peers.call::<C>(&member, &request, timeout).await }).await?;
    answer.map_err(|e| match e {
        CallError::Unknown(_) => ApiError::unavailable(format!("{node} runs a version that lacks this")),
        e => ApiError::unavailable(e.to_string()),
    })
}
