//! `/api/v1/targets`: the targets of the whole cluster and of external endpoints, each once.
//!
//! Several nodes scrape a target, one per replica slot. The entry shows the lowest slot that is up, and
//! `scrapers` lists all slots. Targets of external endpoints have no such list. A target that is known but
//! not scraped has the health `unknown` and an error with the reason (`unscraped`). If a node or an endpoint
//! does not report, a warning names it.

use std::collections::BTreeMap;

use actix_web::{HttpResponse, web};
use koios_proto::thanos::TargetsRequest;
use koios_store::storeapi::api_resources::ApiResourceRequest;
use serde_json::{Map, Value, json};

use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Answers GET.
///
/// # Errors
/// `internal` if the task panicked. A node that does not respond results in a warning.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let (data, warnings) = fetch(&state, &params).await?;
    Ok(success(&data.to_string(), ResponseNotes::of(warnings)))
}

/// `data` of the response, and the warnings.
pub(crate) async fn fetch(state: &ApiState, params: &Params) -> Result<(Value, Vec<String>), ApiError> {
    let resources = state.api_resources().for_request(params);
    let resource = ApiResourceRequest::Targets(TargetsRequest::default());
    let reported = state.on_network(async move { resources.all_targets(&resource, &[]).await }).await?;
    let wanted = params.first("state").unwrap_or("any").to_ascii_lowercase();
    let pool = params.first("scrapePool");
    Ok((merge(&reported.found, &wanted, pool), reported.warnings))
}

/// Merges reports into `data` of the response. Each report has the name of its node, which is empty for an
/// endpoint.
pub(crate) fn merge(reports: &[(String, Value)], wanted: &str, pool: Option<&str>) -> Value {
    let in_pool = |t: &Value| pool.is_none_or(|p| t["scrapePool"] == p);
    let mut active: BTreeMap<String, Vec<(String, Value)>> = BTreeMap::new();
    let mut dropped: BTreeMap<String, Value> = BTreeMap::new();
    let mut counts: Map<String, Value> = Map::new();
    for (node, report) in reports {
        for t in report["active"].as_array().into_iter().flatten().filter(|t| in_pool(t)) {
            let key = format!("{} {} {}", t["scrapePool"], t["labels"], t["scrapeUrl"]);
            active.entry(key).or_default().push((node.clone(), t.clone()));
        }
        for t in report["dropped"].as_array().into_iter().flatten().filter(|t| in_pool(t)) {
            dropped.insert(t.to_string(), t.clone());
        }
        for (job, n) in report["droppedCounts"].as_object().into_iter().flatten() {
            let most = counts.get(job).and_then(Value::as_u64).unwrap_or(0).max(n.as_u64().unwrap_or(0));
            counts.insert(job.clone(), Value::from(most));
        }
    }
    let mut data = json!({ "activeTargets": [], "droppedTargets": [], "droppedTargetCounts": null });
    // As in Prometheus, an unknown state gives empty lists.
    if matches!(wanted, "any" | "active") {
        data["activeTargets"] = active.into_values().map(one_entry).collect();
    }
    if matches!(wanted, "any" | "dropped") {
        data["droppedTargets"] = dropped.into_values().collect();
        data["droppedTargetCounts"] = Value::Object(counts);
    }
    data
}

fn one_entry(mut scrapers: Vec<(String, Value)>) -> Value {
    // During a handover, the old node is shown until the new one has scraped the target.
    let has_begun = |t: &Value| t["lingering"] != true && t["health"] != "unknown";
    if scrapers.iter().any(|(_, t)| has_begun(t)) {
        scrapers.retain(|(_, t)| t["lingering"] != true);
    }
    // An entry without a slot is not scraped. It is dropped if another entry of the same target is.
    if scrapers.iter().any(|(_, t)| t["slot"].is_u64()) {
        scrapers.retain(|(_, t)| t["slot"].is_u64());
    }
    scrapers.sort_by_key(|(node, t)| (t["health"] != "up", t["slot"].as_u64(), node.clone()));
    let list: Vec<Value> = scrapers
        .iter()
        .filter(|(node, _)| !node.is_empty())
        .map(|(node, t)| {
            json!({ "node": node, "slot": t["slot"], "health": t["health"], "lastError": t["lastError"],
                    "lastScrape": t["lastScrape"], "lastScrapeDuration": t["lastScrapeDuration"] })
        })
        .collect();
    let mut entry = scrapers.swap_remove(0).1;
    if let Some(fields) = entry.as_object_mut() {
        ["slot", "key", "lingering"].into_iter().for_each(|field| drop(fields.remove(field)));
        if !list.is_empty() {
            fields.insert("scrapers".into(), Value::Array(list));
        }
    }
    entry
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_shows_once_with_its_scrapers() {
        let report = |health: &str, slot: u8| {
            json!({ "active": [{ "scrapePool": "n", "labels": {"job": "n"}, "scrapeUrl": "u", "health": health,
                      "lastError": "", "slot": slot }], "dropped": [], "droppedCounts": {"n": 2} })
        };
        let data = merge(&[("a".into(), report("down", 0)), ("b".into(), report("up", 1))], "any", None);
        assert_eq!(data["activeTargets"].as_array().unwrap().len(), 1);
        assert_eq!(data["activeTargets"][0]["health"], "up");
        assert_eq!(data["activeTargets"][0]["scrapers"][1]["node"], "a");
        assert_eq!(data["droppedTargetCounts"]["n"], 2);
        assert!(
            merge(&[(String::new(), report("up", 0))], "any", None)["activeTargets"][0]["scrapers"].is_null()
        );
        assert_eq!(merge(&[("a".into(), report("up", 0))], "dropped", None)["activeTargets"], json!([]));
        assert_eq!(merge(&[("a".into(), report("up", 0))], "any", Some("x"))["activeTargets"], json!([]));
    }

    #[test]
    fn an_old_owner_shows_until_the_new_one_has_begun() {
        let entry = |health: &str| json!({ "scrapePool": "n", "scrapeUrl": "u", "health": health, "slot": 0, "key": "1" });
        let shown = |new: &str| {
            let mut old = entry("up");
            old["lingering"] = Value::from(true);
            let reports =
                [("a".into(), json!({ "active": [old] })), ("b".into(), json!({ "active": [entry(new)] }))];
            merge(&reports, "any", None)["activeTargets"][0].clone()
        };
        let (before, after) = (shown("unknown"), shown("down"));
        assert_eq!((&before["health"], before["scrapers"].as_array().unwrap().len()), (&json!("up"), 2));
        assert_eq!((&after["health"], after["scrapers"].as_array().unwrap().len()), (&json!("down"), 1));
        assert!(before["lingering"].is_null() && before["key"].is_null());
        let mut known = entry("unknown");
        known.as_object_mut().unwrap().remove("slot");
        let reports = [
            (String::new(), json!({ "active": [known] })),
            ("a".into(), json!({ "active": [entry("down")] })),
        ];
        assert_eq!(merge(&reports, "any", None)["activeTargets"][0]["health"], "down");
    }
}
