//! Targets for `/api/v1/targets` that are known but not scraped, with the reasons.
//!
//! Gossip says which targets each node knows (`koios_cluster::view::known_targets`), so no requests are needed as
//! long as all of them are scraped. For the others, the nodes report labels and addresses. At most
//! `SHOWN_MAX` targets are shown. A warning mentions further ones, and those whose nodes do not respond.

use koios_cluster::ClusterView;
use koios_cluster::view::known_targets::TargetKeys;
use koios_peer_calls::Body;
use koios_peer_calls::api_calls::{Known, KnownRequest};
use koios_placement::scrape_handover::candidates;
use koios_status::health::unscraped_cause;
use serde_json::{Value, json};

use super::target_reports::TargetReport;
use crate::api_resources::ClusterApiResources;

/// Maximum number of targets that are shown although no node scrapes them.
const SHOWN_MAX: usize = 10_000;

/// A report with the known targets that `reports` do not contain, and warnings.
pub(crate) async fn report(
    resources: &ClusterApiResources,
    reports: &[TargetReport],
) -> (Value, Vec<String>) {
    let view = resources.querier.view();
    let mut warnings: Vec<String> = view.known.unscraped().iter().map(unscraped_cause).collect();
    let missing = view.known.missing(&view, &keys(reports), SHOWN_MAX + 1);
    if missing.is_empty() {
        return (json!({}), warnings);
    }
    if missing.len() > SHOWN_MAX {
        warnings.push(format!(
            "more than {SHOWN_MAX} targets are not scraped by any node; only {SHOWN_MAX} of them are shown"
        ));
    }
    let missing: TargetKeys = missing.iter().take(SHOWN_MAX).collect();
    let request = KnownRequest { keys: missing.to_text() };
    let (reported, _) = resources.reports::<Known, _>(&request, Body::into_value).await;
    let mut left: std::collections::BTreeSet<u64> = missing.iter().collect();
    let mut active = Vec::new();
    for mut entry in
        reported.into_iter().flat_map(|(_, v)| if let Value::Array(list) = v { list } else { Vec::new() })
    {
        if let Some(key) = key(&entry["key"]).filter(|key| left.remove(key)) {
            entry["lastError"] = Value::from(why(&view, key));
            active.push(entry);
        }
    }
    (json!({ "active": active }), warnings)
}

fn key(text: &Value) -> Option<u64> {
    u64::from_str_radix(text.as_str()?, 16).ok()
}

fn keys(reports: &[TargetReport]) -> TargetKeys {
    let all = |field| reports.iter().filter_map(move |report| report.list[field].as_array()).flatten();
    all("active").map(|entry| &entry["key"]).chain(all("unlistedKeys")).filter_map(key).collect()
}

/// Why no node scrapes a target.
fn why(view: &ClusterView, key: u64) -> String {
    let known_to: Vec<&str> =
        view.members.keys().filter(|name| view.known.has(name, key)).map(String::as_str).collect();
    match candidates(view, key).first() {
        Some(_) => "no node has scraped it yet. If this does not change, read the log messages of the nodes"
            .to_owned(),
        None => format!(
            "no node scrapes it: only {} knows it, but is not ready to scrape. Give its configuration to a \
             ready node",
            known_to.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_reports_are_read_and_the_reason_names_who_knows() {
        let lists =
            [json!({ "active": [{ "key": "00ff" }, { "key": 3 }, {}], "unlistedKeys": ["01"] }), json!(1)];
        let reports = lists.map(|list| TargetReport { list, ..TargetReport::default() });
        assert_eq!(keys(&reports).iter().collect::<Vec<_>>(), [1, 255]);
        assert!(why(&ClusterView::default(), 1).starts_with("no node scrapes it"));
    }
}
