//! `/api/v1/cluster/scrape-assignments?job=&limit=`: which node is assigned to each replica slot of each
//! target, and which nodes scrape it.
//!
//! The assignments are computed from the members that this node knows. Every node reports what it scrapes. A
//! slot is `uncovered` if no node scrapes it, and `double` if several nodes do. Both are normal for a short
//! time after a change. If the assigned node declined a slot because of its load, `declined` says which node
//! scrapes it instead, and until when. `standsStill` means that assignments do not change at present, because
//! too many nodes disappeared at once.

use std::collections::BTreeMap;

use actix_web::{HttpResponse, web};
use koios_cluster::ClusterView;
use koios_peer_calls::api_calls::{ScrapedSlot, Slots};
use koios_status::explain;
use serde_json::{Value, json};

use super::coverage::number;
use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};

const LIMIT: i64 = 1000;
const LIMIT_MAX: i64 = 100_000;

/// Answers GET. If a node does not report, a warning names it.
///
/// # Errors
/// `bad_data` if the limit is not valid.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let limit = number(&params, "limit", LIMIT, LIMIT_MAX)? as usize;
    let (held, mut notes) = slots(&state).await?;
    let view = state.ownership_view.borrow().clone();
    let mut data = merge(&view, state.replicas, held, params.first("job"), limit);
    data["assignmentsFrozen"] =
        Value::from(view.local_member().is_some() && view.ring_hash() != state.querier.view().ring_hash());
    if data["targets"].as_array().is_some_and(|t| (t.len() as u64) < data["count"].as_u64().unwrap_or(0)) {
        notes = notes.with_truncation();
    }
    Ok(success(&data.to_string(), notes))
}

/// The replica slots that each node scrapes, as node name and entry.
///
/// # Errors
/// `internal` if the task panicked.
pub(super) async fn slots(state: &ApiState) -> Result<(Vec<(String, ScrapedSlot)>, ResponseNotes), ApiError> {
    let resources = state.api_resources();
    let peers = state.on_network(async move { resources.peer_reports::<Slots>(&()).await }).await?;
    let peers = peers.into_iter().map(|(name, report)| (name, report.map_err(|e| e.to_string())));
    let own = state.calls.call::<Slots>(&()).await.map_err(|e| e.to_string());
    let mut notes = ResponseNotes::default();
    let mut out = Vec::new();
    for (name, report) in [(state.node_info.node.clone(), own)].into_iter().chain(peers) {
        match report {
            Ok(list) => out.extend(list.into_iter().map(|entry| (name.clone(), entry))),
            Err(why) => notes.warnings.push(format!("no scrape assignments from node {name}: {why}")),
        }
    }
    Ok((out, notes))
}

/// Target key of an entry.
pub(super) fn key(entry: &ScrapedSlot) -> Option<u64> {
    u64::from_str_radix(&entry.key, 16).ok()
}

/// Details of a slot that the assigned node declined: that node, the node that scrapes the slot instead, and
/// until when. The latter reports them.
pub(super) fn declined(node: &str, entry: &ScrapedSlot) -> Option<Value> {
    let (by, until) = (entry.taken_from.as_ref()?, entry.taken_until.as_ref()?);
    Some(json!({ "by": by, "to": node, "until": until }))
}

struct OwnershipTarget {
    entry: ScrapedSlot,
    /// Slots that the assigned node declined.
    declined: BTreeMap<u64, Value>,
    /// Names of the nodes that scrape each slot.
    scrapers: BTreeMap<u64, Vec<String>>,
}

fn merge(
    view: &ClusterView,
    replicas: u8,
    held: Vec<(String, ScrapedSlot)>,
    job: Option<&str>,
    limit: usize,
) -> Value {
    let mut targets: BTreeMap<u64, OwnershipTarget> = BTreeMap::new();
    for (node, entry) in held {
        let (Some(key), slot) = (key(&entry), entry.slot) else { continue };
        if job.is_none_or(|j| entry.job == j) {
            let declined = declined(&node, &entry);
            let new = || OwnershipTarget { entry, declined: BTreeMap::new(), scrapers: BTreeMap::new() };
            let target = targets.entry(key).or_insert_with(new);
            target.declined.extend(declined.map(|d| (slot, d)));
            target.scrapers.entry(slot).or_default().push(node);
        }
    }
    let (mut list, mut by_node) = (Vec::new(), BTreeMap::<String, u64>::new());
    let (mut slots, mut uncovered, mut double) = (0, 0, 0);
    for (key, target) in &targets {
        let (owners, _) = explain::explain_target(view, *key, replicas);
        let mut shown = Vec::new();
        for (slot, owner) in owners.iter().enumerate() {
            let scrapers = target.scrapers.get(&(slot as u64)).cloned().unwrap_or_default();
            slots += 1;
            uncovered += u64::from(scrapers.is_empty());
            double += u64::from(scrapers.len() > 1);
            let declined = target.declined.get(&(slot as u64)).filter(|d| d["by"] == **owner);
            let holder = declined.and_then(|d| d["to"].as_str()).unwrap_or(owner);
            *by_node.entry(holder.to_owned()).or_default() += 1;
            let mut line = json!({ "slot": slot, "owner": owner, "scrapers": scrapers });
            if let Some(declined) = declined {
                line["declined"] = declined.clone();
            }
            shown.push(line);
        }
        if list.len() < limit {
            list.push(json!({
                "key": target.entry.key,
                "job": target.entry.job,
                "url": target.entry.url,
                "labels": target.entry.labels,
                "slots": shown,
            }));
        }
    }
    json!({
        "observer": view.me,
        "count": targets.len(),
        "slots": slots,
        "unscrapedSlots": uncovered,
        "duplicateSlots": double,
        "slotsByNode": by_node,
        "targets": list,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_nodes_nobody_owns_anything_and_the_limit_holds() {
        let entry = |key: u64, slot: u64| ScrapedSlot {
            key: format!("{key:016x}"),
            slot,
            job: "j".into(),
            ..ScrapedSlot::default()
        };
        let held =
            vec![("a".to_owned(), entry(1, 0)), ("b".to_owned(), entry(1, 1)), ("a".to_owned(), entry(2, 0))];
        let data = merge(&ClusterView::default(), 2, held.clone(), None, 1);
        assert_eq!((&data["count"], data["targets"].as_array().unwrap().len()), (&json!(2), 1));
        assert_eq!((&data["slots"], &data["unscrapedSlots"]), (&json!(0), &json!(0)));
        assert_eq!(merge(&ClusterView::default(), 2, held, Some("k"), 9)["count"], 0);
    }
}
