//! The checks of a running cluster: what `/cluster` knows, the findings of each node, and how their clocks differ.

use std::time::Duration;

use futures::future::join_all;
use koios_cluster::join::clocks::clock_lead;
use koios_model::SystemClock;
use serde_json::Value;

use super::finding::{Finding, Level, of_clock, or_ok};
use crate::ToolResult;
use crate::client::ToolClient;

pub(super) const TIMEOUT: Duration = Duration::from_secs(70);

pub(super) async fn check(client: &ToolClient, url: &str) -> ToolResult<Vec<Finding>> {
    let (state, nodes) = crate::debug_bundle::cluster_state(client, url).await?;
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let issues = state["health"]["issues"].as_array().into_iter().flatten().map(|issue| {
        let level = if issue["level"] == "healthy" { Level::Warning } else { Level::Failure };
        Finding::new(level, "cluster", text(&issue["cause"]), text(&issue["advice"]))
    });
    let mut findings = or_ok(issues.collect(), "cluster", text(&state["health"]["sentence"]));
    // First, because the other checks would delay the answers.
    let leads = join_all(nodes.iter().map(|node| clock_of(client, url, node))).await;
    findings.extend(compare_clocks(Vec::from_iter(
        nodes.iter().zip(leads).filter_map(|(n, lead)| Some((lead?, &**n))),
    )));
    let of_node = async |node: &String| {
        let body = client.get(url, "/debug/node/checks", &[("node", node.clone())], TIMEOUT).await;
        let found =
            body.and_then(|body| Ok(serde_json::from_slice::<Vec<Finding>>(&body)?)).unwrap_or_else(|why| {
                let fix = "start or upgrade the node. Under an access policy, this needs the role admin";
                vec![Finding::failure("cluster", format!("not checked: {why}"), fix)]
            });
        Vec::from_iter(found.into_iter().map(|finding| Finding { node: node.clone(), ..finding }))
    };
    findings.extend(join_all(nodes.iter().map(of_node)).await.concat());
    let checklist = super::production::check(client, url, &state, &findings).await;
    Ok([findings, checklist].concat())
}

/// How far the clock of a node is at least ahead of this one, milliseconds.
async fn clock_of(client: &ToolClient, url: &str, node: &str) -> Option<i64> {
    let clock = SystemClock::shared();
    let before = clock.now_ms();
    let body = client.get(url, "/debug/node/clock", &[("node", node.to_owned())], TIMEOUT).await.ok()?;
    clock_lead(before, String::from_utf8_lossy(&body).trim().parse().ok()?, clock.now_ms()).checked_neg()
}

/// Compares each node with the middle one, so that the one that differs is named. If all agree, they are compared with
/// this machine, whose own clock may be the wrong one.
fn compare_clocks(mut leads: Vec<(i64, &str)>) -> Vec<Finding> {
    // Of two middle nodes, the one nearer to this machine.
    leads.sort_unstable();
    let middle =
        [leads.len().saturating_sub(1) / 2, leads.len() / 2].into_iter().filter_map(|at| leads.get(at));
    let Some((usual, reference)) = middle.min_by_key(|(lead, _)| lead.unsigned_abs()) else {
        return Vec::new();
    };
    let compared = leads.iter().map(|(lead, node)| Finding {
        node: (*node).to_owned(),
        ..of_clock(lead.saturating_sub(*usual), reference)
    });
    let mut problems = Vec::from_iter(compared.filter(|finding| finding.level != Level::Ok));
    let beside_this = of_clock(*usual, "this machine");
    if beside_this.level != Level::Ok {
        problems.push(Finding { level: Level::Warning, node: (*reference).to_owned(), ..beside_this });
    }
    or_ok(problems, "clock", "the clocks of the nodes and of this machine agree".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_node_whose_clock_differs_is_named() {
        let named = |leads: &[(i64, &str)]| {
            Vec::from_iter(
                compare_clocks(leads.to_vec())
                    .into_iter()
                    .map(|f| format!("{:?} {}: {}", f.level, f.node, f.message)),
            )
        };
        assert_eq!(
            named(&[(0, "a"), (-9000, "b"), (20, "c")]),
            ["Failure b: the clock is 9.0 s behind that of a"]
        );
        assert_eq!(named(&[(2000, "a"), (0, "b")]), ["Warning a: the clock is 2.0 s ahead of that of b"]);
        assert_eq!(
            named(&[(60_000, "a"), (60_100, "b")]),
            ["Warning a: the clock is 60.0 s ahead of that of this machine"]
        );
        assert!(named(&[(0, "a")])[0].starts_with("Ok") && named(&[]).is_empty());
    }
}
