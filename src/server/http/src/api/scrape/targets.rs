//! `/api/v1/targets`: the targets of the whole cluster and of external endpoints, each once.
//!
//! Several nodes hold a target, one per replica slot. The entry shows the lowest slot that is up, and
//! `scrapers` lists all slots. Targets of external endpoints have no such list. A target that is known but
//! not scraped has the health `unknown` and an error with the reason (`unscraped`). If a node or an endpoint
//! does not report, a warning names it.

use std::collections::{BTreeMap, BTreeSet};

use actix_web::{HttpResponse, web};
use koios_peer_calls::api_calls::TargetSelection;
use koios_proto::thanos::TargetsRequest;
use koios_proto::thanos::targets_request::State;
use koios_store::storeapi::WithWarnings;
use serde::ser::SerializeMap;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::target_reports::TargetReport;
use crate::api_resources::ClusterApiResources;
use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, json_response, success_body};
use crate::tenants::compute;

/// Answers GET.
///
/// # Errors
/// `internal` if the task panicked. A node that does not respond results in a warning.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let wanted = TargetSelection { label_lines: true, ..selection_of(&params) };
    let WithWarnings { found, warnings } = fetch(&state, &params, wanted.clone()).await?;
    compute(move || success_body(&merge(found, &wanted), ResponseNotes::of(warnings)))
        .await
        .map(json_response)
}

/// The active targets of a request, and the warnings.
pub(crate) async fn active(state: &ApiState, params: &Params) -> Result<(Vec<Value>, Vec<String>), ApiError> {
    let wanted = TargetSelection { dropped: false, ..selection_of(params) };
    let WithWarnings { mut found, warnings } = fetch(state, params, wanted.clone()).await?;
    compute(move || (merge_active(&mut found, &wanted).map(|target| json!(target)).collect(), warnings)).await
}

/// The answer of the Targets API.
pub(crate) async fn for_thanos(
    resources: &ClusterApiResources,
    request: TargetsRequest,
    via: &[String],
) -> Result<WithWarnings<Value>, ApiError> {
    let wanted = selection(request.state().as_str_name(), None);
    let WithWarnings { found, warnings } = resources.all_targets(wanted.clone(), request, via).await;
    compute(move || {
        let mut data: Value = serde_json::from_str(&merge(found, &wanted))
            .map_err(|e| ApiError::internal(&format!("a node has sent invalid targets: {e}")))?;
        let lists = ["active", "dropped"].map(|state| (state, data[format!("{state}Targets")].take()));
        Ok(WithWarnings { found: vec![Value::from_iter(lists)], warnings })
    })
    .await?
}

/// As in Prometheus, an unknown state gives empty lists.
fn selection(state: &str, job: Option<&str>) -> TargetSelection {
    let has = |list: &str| [list, "any"].iter().any(|word| state.eq_ignore_ascii_case(word));
    TargetSelection {
        active: has("active"),
        dropped: has("dropped"),
        job: job.map(str::to_owned),
        ..Default::default()
    }
}

fn selection_of(params: &Params) -> TargetSelection {
    selection(params.first("state").unwrap_or("any"), params.first("scrapePool"))
}

async fn fetch(
    state: &ApiState,
    params: &Params,
    wanted: TargetSelection,
) -> Result<WithWarnings<TargetReport>, ApiError> {
    let (resources, mut request) = (state.api_resources().for_request(params), TargetsRequest::default());
    request.set_state(if wanted.dropped { State::Any } else { State::Active });
    state.on_network(async move { resources.all_targets(wanted, request, &[]).await }).await
}

/// Takes the targets of the selected job from a list.
fn take(list: Option<&mut Value>, wanted: &TargetSelection) -> impl Iterator<Item = Value> {
    let all = list.and_then(Value::as_array_mut).into_iter().flatten().map(Value::take);
    all.filter(|target| wanted.job.as_ref().is_none_or(|job| target["scrapePool"] == *job))
}

fn merge_active<'a>(
    reports: &'a mut [TargetReport],
    wanted: &TargetSelection,
) -> impl Iterator<Item = ActiveTarget<'a>> + use<'a> {
    let mut active: BTreeMap<Vec<u8>, Vec<(&str, Value)>> = BTreeMap::new();
    for report in reports.iter_mut().filter(|_| wanted.active) {
        for t in take(report.list.get_mut("active"), wanted) {
            // Targets may differ only in a masked parameter. Those of endpoints have no key.
            let key = [&t["scrapePool"], &t["labels"], t.get("key").unwrap_or(&t["scrapeUrl"])];
            active.entry(serde_json::to_vec(&key).unwrap_or_default()).or_default().push((&report.node, t));
        }
    }
    active.into_values().map(ActiveTarget::new)
}

/// `data` of the response.
fn merge(mut reports: Vec<TargetReport>, wanted: &TargetSelection) -> String {
    let active = Vec::from_iter(merge_active(&mut reports, wanted).map(ActiveTarget::into_text));
    reports.retain(|_| wanted.dropped);
    let parsed = reports.iter_mut().flat_map(|report| take(report.list.get_mut("dropped"), wanted));
    let parsed = Vec::from_iter(parsed.map(|target| target.to_string()));
    let lines = reports.iter().flat_map(|report| report.dropped.lines());
    let dropped = BTreeSet::from_iter(lines.chain(parsed.iter().map(String::as_str)));
    let mut counts = BTreeMap::new();
    for (job, count) in reports.iter().filter_map(|report| report.list["droppedCounts"].as_object()).flatten()
    {
        let most = counts.entry(job).or_insert(0);
        *most = count.as_u64().unwrap_or(0).max(*most);
    }
    let counts = json!(wanted.dropped.then_some(counts)).to_string();
    let mut parts = vec![r#"{"activeTargets":["#];
    parts.extend(active.iter().flat_map(|target| [",", target.as_str()]).skip(1));
    parts.push(r#"],"droppedTargets":["#);
    parts.extend(dropped.into_iter().flat_map(|target| [",", target]).skip(1));
    parts.extend([r#"],"droppedTargetCounts":"#, &counts, "}"]);
    parts.concat()
}

/// What each node says of a target, best first.
struct ActiveTarget<'a>(Vec<(&'a str, Value)>);

/// An entry of `scrapers`.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Scraper<'a> {
    node: &'a str,
    slot: &'a Value,
    health: &'a Value,
    last_error: &'a Value,
    last_scrape: &'a Value,
    last_scrape_duration: &'a Value,
}

impl<'a> ActiveTarget<'a> {
    fn new(mut scrapers: Vec<(&'a str, Value)>) -> Self {
        // During a handover, the old node is shown until the new one has scraped the target.
        let has_begun = |t: &Value| t["lingering"] != true && t["health"] != "unknown";
        if scrapers.iter().any(|(_, t)| has_begun(t)) {
            scrapers.retain(|(_, t)| t["lingering"] != true);
        }
        // An entry without a slot is not scraped. It is dropped if another entry of the same target is.
        if scrapers.iter().any(|(_, t)| t["slot"].is_u64()) {
            scrapers.retain(|(_, t)| t["slot"].is_u64());
        }
        scrapers.sort_by_key(|(node, t)| (t["health"] != "up", t["slot"].as_u64(), *node));
        Self(scrapers)
    }

    /// As JSON. Its discovered labels, the first of its fields, may be that already.
    fn into_text(mut self) -> String {
        let labels =
            self.0[0].1.get_mut("discoveredLabels").filter(|labels| labels.is_string()).map(Value::take);
        let text = serde_json::to_string(&self).unwrap_or_default();
        match labels {
            Some(Value::String(labels)) => [r#"{"discoveredLabels":"#, &labels, ",", &text[1..]].concat(),
            _ => text,
        }
    }
}

impl Serialize for ActiveTarget<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut entry = serializer.serialize_map(None)?;
        for (name, value) in self.0[0].1.as_object().into_iter().flatten() {
            let is_taken = name == "discoveredLabels" && value.is_null();
            if !is_taken && !["slot", "key", "lingering"].contains(&name.as_str()) {
                entry.serialize_entry(name, value)?;
            }
        }
        let of_nodes = self.0.iter().filter(|(node, _)| !node.is_empty());
        let scrapers = Vec::from_iter(of_nodes.map(|(node, t)| Scraper {
            node,
            slot: &t["slot"],
            health: &t["health"],
            last_error: &t["lastError"],
            last_scrape: &t["lastScrape"],
            last_scrape_duration: &t["lastScrapeDuration"],
        }));
        if !scrapers.is_empty() {
            entry.serialize_entry("scrapers", &scrapers)?;
        }
        entry.end()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn merge(reports: &[(String, Value)], state: &str, job: Option<&str>) -> Value {
        let reports =
            reports.iter().cloned().map(|(node, list)| TargetReport { node, list, dropped: String::new() });
        serde_json::from_str(&super::merge(reports.collect(), &selection(state, job))).unwrap()
    }

    #[test]
    fn a_dropped_target_shows_once_whether_it_came_as_a_line_or_in_a_list() {
        let target = |n: &str, job: &str| json!({ "discoveredLabels": { "n": n }, "scrapePool": job });
        let (a, b, c) = (target("a", "j"), target("b\n\"", "j"), target("c", "j"));
        let new = TargetReport { dropped: format!("{b}\n{a}"), ..TargetReport::default() };
        let old =
            TargetReport { list: json!({ "dropped": [c, b, target("d", "k")] }), ..TargetReport::default() };
        let data: Value =
            serde_json::from_str(&super::merge(vec![new, old], &selection("Dropped", Some("j")))).unwrap();
        assert_eq!(
            data,
            json!({ "activeTargets": [], "droppedTargets": [a, b, c], "droppedTargetCounts": {} })
        );
    }

    #[test]
    fn discovered_labels_in_lines_give_the_same_response() {
        let target =
            |url: &str, labels: &Value| json!({ "discoveredLabels": labels, "scrapeUrl": url, "slot": 0 });
        let a = json!({ "n": "a\n\"" });
        let b = json!({ "n": "b" });
        let none = json!({});
        let whole = json!({ "active": [target("2", &a), target("1", &b)] });
        let split = json!({ "active": [target("2", &none), target("1", &none)], "labelLines": 2 });
        for dropped in ["", "\n{\"scrapePool\":\"j\"}"] {
            let [whole, split] =
                [format!("{whole}{dropped}"), format!("{split}\n{a}\n{b}{dropped}")].map(|body| {
                    let report = TargetReport::read("node".into(), body.into(), false).unwrap();
                    super::merge(vec![report], &selection("any", None))
                });
            assert_eq!(whole, split);
        }
    }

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
