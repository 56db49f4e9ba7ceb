//! `/api/v1/cluster/explain`: with `query=` (and `time`, or `start` and `end`), the route of each select, which nodes
//! would receive a request for which data, and why. With `target=` (URL, `instance` or key), which nodes scrape the target,
//! and why.
//!
//! `lines` contains the same as text for a terminal.

use actix_web::{HttpResponse, web};
use koios_model::format::counted;
use koios_model::timestamp::rfc3339;
use koios_peer_calls::api_calls::ScrapedSlot;
use koios_query::{QueryOptions, QueryRequest, Route, SelectPlan};
use koios_status::{PlanExplanation, explain};
use serde_json::{Value, json};

use super::ownership::{declined, key, slots};
use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Node, replica slot, and the details if the preferred node declined the slot.
type SlotScrapers = Vec<(String, u64, Option<Value>)>;

/// Maximum number of targets in one response.
const TARGETS_MAX: usize = 20;

/// Answers GET.
///
/// # Errors
/// `bad_data` if the request has neither a query nor a target, or if the query does not parse; `not_found` if
/// no node scrapes the target.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let given = |name: &str| params.first(name).filter(|t| !t.is_empty()).map(str::to_owned);
    match (given("query"), given("target")) {
        (Some(query), None) => explain_query(&state, &params, query).await,
        (None, Some(target)) => explain_target(&state, &target).await,
        _ => Err(ApiError::bad_data(
            "set either query= (with time=, or start= and end=) or target= (URL, instance or hash)".into(),
        )),
    }
}

async fn explain_query(state: &ApiState, params: &Params, query: String) -> Result<HttpResponse, ApiError> {
    let now = state.clock.now_ms();
    let end_ms = params.time("end", Some(params.time("time", Some(now))?))?;
    let start_ms = params.time("start", Some(end_ms))?;
    let step_ms = if start_ms == end_ms { 0 } else { params.duration("step")?.unwrap_or(15_000) };
    let options = QueryOptions { tenants: params.tenants().cloned(), ..QueryOptions::default() };
    let (lookback_ms, timeout_ms, partial) = (None, None, None);
    let request =
        QueryRequest { query, start_ms, end_ms, step_ms, lookback_ms, timeout_ms, partial, options };
    let (mut selects, mut lines) = (Vec::new(), Vec::new());
    for plan in state.querier.explain(request).await? {
        let s = &plan.select;
        let e = koios_status::with_status_input(&state.querier, now, |status| {
            explain::explain_range(status, s.min_time_ms, s.max_time_ms)
        });
        let matchers: Vec<String> = s.matchers.iter().map(ToString::to_string).collect();
        let (from, until) = (rfc3339(s.min_time_ms), rfc3339(s.max_time_ms));
        lines.push(format!("{{{}}} from {from} to {until}", matchers.join(",")));
        lines.extend(route_sentences(&plan));
        lines.extend(to_sentences(&e));
        selects.push(select(&plan, &e, &matchers, &from, &until));
    }
    let data = json!({ "observer": state.node_info.node, "selects": selects, "lines": lines });
    Ok(success(&data.to_string(), ResponseNotes::default()))
}

/// The route of a select, and its fallbacks.
fn routes(plan: &SelectPlan) -> impl Iterator<Item = Route> {
    std::iter::successors(Some(plan.route), |route| Some(route.fallback()).filter(|next| next != route))
}

fn route_sentences(plan: &SelectPlan) -> Vec<String> {
    let sites = plan.asks_sites.then(|| "other sites evaluate their own series".to_owned());
    let steps = sites.into_iter().chain(routes(plan).map(|route| route.to_string()));
    steps
        .enumerate()
        .map(|(at, step)| format!("  {} {step}", if at == 0 { "plan:" } else { "otherwise:" }))
        .collect()
}

fn to_sentences(e: &PlanExplanation) -> Vec<String> {
    let mut lines = Vec::new();
    for a in &e.asked {
        let mut parts = Vec::new();
        if a.own {
            parts.push("its own data".to_owned());
        }
        if !a.blocks.is_empty() {
            parts.push(counted(a.blocks.len(), "block"));
        }
        if a.whole_bucket {
            parts.push("its bucket".to_owned());
        }
        lines.push(format!("  request to {} for {}: {}", a.node, parts.join(" and "), a.why.join("; ")));
    }
    lines.extend(e.not_asked.iter().map(|(node, why)| format!("  no request to {node}: {why}")));
    lines.extend(e.gaps.iter().map(|g| format!("  {}", g.to_warning())));
    if e.gaps.is_empty() {
        lines.push("  the result is complete if all these nodes respond".to_owned());
    }
    lines
}

fn select(plan: &SelectPlan, e: &PlanExplanation, matchers: &[String], from: &str, until: &str) -> Value {
    json!({
        "matchers": matchers,
        "from": from,
        "until": until,
        "routes": plan.asks_sites.then_some("sites").into_iter().chain(routes(plan).map(Route::name)).collect::<Value>(),
        "ask": e.asked.iter().map(|a| json!({
            "node": a.node,
            "localData": a.own,
            "blocks": a.blocks,
            "wholeBucket": a.whole_bucket,
            "why": a.why,
        })).collect::<Value>(),
        "notAsked": e.not_asked.iter().map(|(node, why)| json!({ "node": node, "why": why })).collect::<Value>(),
        "missing": e.gaps.iter().map(|g| json!({
            "from": rfc3339(g.from),
            "until": rfc3339(g.until),
            "holders": g.holders,
            "why": g.reason,
        })).collect::<Value>(),
    })
}

async fn explain_target(state: &ApiState, wanted: &str) -> Result<HttpResponse, ApiError> {
    let (held, notes) = slots(state).await?;
    let url = koios_config::MaskedUrl::new(wanted).to_string();
    let is_it = |e: &ScrapedSlot| e.url == url || e.labels["instance"] == wanted || e.key == wanted;
    let mut found: Vec<(u64, ScrapedSlot, SlotScrapers)> = Vec::new();
    for (node, entry) in held.into_iter().filter(|(_, e)| is_it(e)) {
        let (Some(key), slot) = (key(&entry), entry.slot) else { continue };
        let scraper = (node.clone(), slot, declined(&node, &entry));
        match found.iter().position(|(k, _, _)| *k == key) {
            Some(at) => found[at].2.push(scraper),
            None if found.len() < TARGETS_MAX => found.push((key, entry, vec![scraper])),
            None => {}
        }
    }
    if found.is_empty() {
        let message =
            format!("no target has the URL, instance or hash {wanted:?}; /api/v1/targets lists all targets");
        return Err(ApiError { code: koios_model::ErrorCode::NotFound, message });
    }
    let view = state.ownership_view.borrow().clone();
    let (mut targets, mut lines) = (Vec::new(), Vec::new());
    for (key, entry, scrapers) in found {
        let (owners, rank) = explain::explain_target(&view, key, state.replicas);
        lines.push(format!("target {} of job {}", entry.url, entry.job));
        for (slot, owner) in owners.iter().enumerate() {
            let by: Vec<&str> =
                scrapers.iter().filter(|(_, s, _)| *s == slot as u64).map(|(n, ..)| n.as_str()).collect();
            let by = if by.is_empty() { "no node yet".to_owned() } else { by.join(" and ") };
            lines.push(format!("  replica slot {slot}: assigned to {owner}, scraped by {by}"));
            for (_, _, report) in scrapers.iter().filter(|(_, s, _)| *s == slot as u64) {
                if let Some(d) = report.as_ref().filter(|d| d["by"] == *owner) {
                    let (to, until) = (text(&d["to"]), text(&d["until"]));
                    lines.push(format!(
                        "  replica slot {slot}: moved from {owner}, which had too many samples to scrape, \
                         to {to} until {until}"
                    ));
                }
            }
        }
        lines.push(format!(
            "  candidates in order of preference, the best of each zone first: {}",
            rank.join(", ")
        ));
        targets.push(json!({
            "key": entry.key,
            "job": entry.job,
            "url": entry.url,
            "labels": entry.labels,
            "owners": owners,
            "candidates": rank,
            "scrapers": scrapers.iter().map(|(n, s, _)| json!({ "node": n, "slot": s })).collect::<Value>(),
        }));
    }
    let data = json!({ "observer": state.node_info.node, "targets": targets, "lines": lines });
    Ok(success(&data.to_string(), notes))
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
