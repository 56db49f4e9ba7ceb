//! The production checklist of the manual, from what a running cluster shows of its settings.
//!
//! An open item is only a warning: it may be intended, or be met where no node sees it, such as TLS in a proxy.

use std::collections::BTreeSet;

use futures::future::try_join_all;
use serde_json::Value;

use super::cluster::TIMEOUT;
use super::finding::{Finding, Level, or_ok};
use crate::ToolResult;
use crate::client::ToolClient;

const SUBJECT: &str = "production";
/// Stands for all alerts that come with Koios.
const ALERT: &str = "KoiosClusterDegraded";

/// `state` is the data of `/api/v1/cluster`, and `found` has the findings of the nodes.
pub(super) async fn check(client: &ToolClient, url: &str, state: &Value, found: &[Finding]) -> Vec<Finding> {
    let get = async |path: &str, name: &str, value: &str| -> ToolResult<String> {
        let body = client.get(url, path, &[(name, value.to_owned())], TIMEOUT).await?;
        Ok(String::from_utf8_lossy(&body).into_owned())
    };
    let of_nodes =
        |path: &'static str| try_join_all(of_ready_nodes(state, "name").map(|node| get(path, "node", node)));
    let rules = get("/api/v1/rules", "rule_name[]", ALERT);
    let (flags, configs, rules) =
        tokio::join!(of_nodes("/debug/node/flags"), of_nodes("/debug/node/config"), rules);
    // An agent has no rules, and tenants may keep the caller from them.
    let lacks_alerts = rules.is_ok_and(|rules| !rules.contains(ALERT));
    match (flags, configs) {
        (Ok(flags), Ok(configs)) => {
            checklist(state, &(flags.concat() + &configs.concat()), found, lacks_alerts)
        }
        (Err(why), _) | (_, Err(why)) => {
            vec![Finding::skipped(SUBJECT, format!("cannot read the settings: {why}"))]
        }
    }
}

fn of_ready_nodes<'a>(state: &'a Value, field: &'a str) -> impl Iterator<Item = &'a str> {
    let ready = state["nodes"].as_array().into_iter().flatten().filter(|node| node["state"] == "ready");
    ready.filter_map(move |node| node[field].as_str())
}

/// `settings` has the flags and the configuration of all nodes, as they print them: one value on a line, and no comments.
fn checklist(state: &Value, settings: &str, found: &[Finding], lacks_alerts: bool) -> Vec<Finding> {
    let lines = || settings.lines().map(str::trim_start);
    let values = |key: &'static str| lines().filter_map(move |line| line.strip_prefix(key));
    let is_set = |key| values(key).any(|value| !matches!(value.trim(), "" | "0"));
    let has_bucket = !found.iter().any(|f| f.subject == "bucket" && f.level == Level::Skipped);
    let mut open = Vec::new();
    let mut warn = |message: &str, fix: &str| open.push(Finding::warning(SUBJECT, message, fix));
    if BTreeSet::from_iter(of_ready_nodes(state, "zone")).len() < 3 {
        warn("fewer than three zones have a ready node", "run three nodes, each with its own --zone");
    }
    if !is_set("--cluster.secret-file=") && !is_set("secret_file:") {
        warn("the cluster has no secret", "restart the nodes, one at a time, with --cluster.secret-file");
    }
    if !has_bucket {
        warn("data is only on the disks of the nodes", "name an object store in --objstore.config-file");
    }
    if !values("external_labels:").any(str::is_empty) {
        warn("the configuration has no external labels", "name the cluster in global.external_labels");
    }
    if values("- ").any(|item| ["localhost:", "127.0.0.1:", "[::1]:"].iter().any(|host| item.contains(host)))
    {
        warn("the configuration has a target on localhost", "use a host name that all nodes reach");
    }
    if state["security"]["https"] != true || state["security"]["logins"] != true {
        warn("HTTP lacks TLS or authentication", "set both in --web.config.file, or in a proxy");
    }
    if lines().any(|line| matches!(line, "--web.enable-lifecycle=false" | "--web.enable-admin-api=false")) {
        let fix = "set --web.enable-lifecycle and --web.enable-admin-api, with an access policy";
        warn("a node refuses commands that an incident needs", fix);
    }
    if lacks_alerts {
        warn("the alerts for Koios are not loaded", "add the files of deploy/mixin/rules to rule_files");
    }
    if !is_set("max_series_per_metric:") && !is_set("series_budgets:") && !is_set("--tenants.limits-file=") {
        warn("one metric can take most of the memory", "set koios.storage.max_series_per_metric");
    }
    let mut findings = or_ok(open, SUBJECT, "the settings follow the checklist".to_owned());
    findings.push(Finding::skipped(SUBJECT, "check yourself: retention, sizing, load balancer and backup"));
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_open_item_is_a_warning() {
        let nodes = ["a", "b", "c"].map(|zone| json!({ "state": "ready", "zone": zone }));
        let state = json!({ "nodes": nodes, "security": { "https": true, "logins": true } });
        let good = "--cluster.secret-file=s\n--web.listen-address=127.0.0.1:1\n  external_labels:\n  max_series_per_metric: 9\n";
        assert_eq!(checklist(&state, good, &[], false)[0].level, Level::Ok);
        let bad = "--cluster.secret-file=\n--web.enable-lifecycle=false\n  - \"localhost:1\"\n  client_secret_file: s\n";
        let findings = checklist(&Value::Null, bad, &[Finding::skipped("bucket", "none")], true);
        assert_eq!(findings.iter().filter(|finding| finding.level == Level::Warning).count(), 9);
    }
}
