//! Rules as the HTTP API sees them. The state of groups is collected from all nodes, in pages that fit into a message.

use std::collections::BTreeMap;
use std::time::Duration;

use async_trait::async_trait;
use koios_cluster::Member;
use koios_http::codec::response::ApiError;
use koios_http::rule_api::{BackfillRequest, ClusterRules, GroupDetail, RuleApi};
use koios_rules::status::GroupStatus;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::NodeRules;

/// `rule_status {"from": key, "rules": bool, "alerts": bool}`.
pub const REPORT: &str = "rule_status";
const PATIENCE: Duration = Duration::from_secs(10);
/// A page ends after the group with which it has this many rules and alerts.
const PAGE_ITEMS: usize = 2_000;

#[derive(Serialize, Deserialize)]
struct ReportedGroup {
    #[serde(rename = "key")]
    short_key: u64,
    /// Earlier versions have none.
    #[serde(default, rename = "id")]
    key: Option<u64>,
    /// While a group moves, two nodes report it. The later evaluation counts, then the owner.
    rank: (Option<i64>, bool),
    json: Value,
}

#[derive(Default, Serialize, Deserialize)]
struct StatusPage {
    groups: Vec<ReportedGroup>,
    errors: Vec<String>,
    next: Option<u64>,
}

fn group_json(status: &GroupStatus, detail: GroupDetail, node: Option<&String>) -> Value {
    let group = &status.loaded.group;
    match detail {
        GroupDetail::Owner => {
            json!({ "file": group.file, "name": group.name, "node": node, "missedEvaluations": status.iterations_missed })
        }
        _ => status.to_json(detail == GroupDetail::Alerts),
    }
}

impl NodeRules {
    fn status_page(&self, from: u64, detail: GroupDetail) -> StatusPage {
        let (mut page, mut items, assigned) = (StatusPage::default(), 0, self.assigned.load());
        page.errors = self.sources.known().errors.iter().map(ToString::to_string).collect();
        for (key, group) in self.running.load().range(from..) {
            if items >= PAGE_ITEMS {
                page.next = Some(*key);
                break;
            }
            let Some(assigned) = assigned.get(key) else { continue };
            let status = group.status.borrow().clone();
            items += status.rules.iter().map(|r| 1 + r.alerts.len()).sum::<usize>();
            let rank = (status.started_ms, group.stopped_ns.is_none());
            page.groups.push(ReportedGroup {
                short_key: assigned.loaded.short_key,
                key: Some(*key),
                rank,
                json: group_json(&status, detail, assigned.owner.as_ref()),
            });
        }
        page
    }

    pub(super) fn status_report(&self, ask: &Value) -> Option<String> {
        let detail = match (ask["rules"] == true, ask["alerts"] == true) {
            (false, _) => GroupDetail::Owner,
            (true, false) => GroupDetail::Rules,
            (true, true) => GroupDetail::Alerts,
        };
        serde_json::to_string(&self.status_page(ask["from"].as_u64()?, detail)).ok()
    }

    /// All pages of a node as one.
    async fn status_of(&self, node: &Member, detail: GroupDetail) -> Result<StatusPage, String> {
        let mut all = StatusPage { next: Some(0), ..StatusPage::default() };
        while let Some(from) = all.next {
            let ask = json!({ "from": from, "rules": detail != GroupDetail::Owner, "alerts": detail == GroupDetail::Alerts });
            let page = match node.name == self.gossip.view().me {
                true => self.status_page(from, detail),
                false => self.ask(node, (REPORT, ask), PATIENCE).await?,
            };
            all.groups.extend(page.groups);
            (all.errors, all.next) = (page.errors, page.next.filter(|next| *next > from));
            tokio::task::yield_now().await;
        }
        Ok(all)
    }
}

#[async_trait]
impl RuleApi for NodeRules {
    async fn groups(&self, detail: GroupDetail) -> ClusterRules {
        let (view, mut found, mut reported) = (self.gossip.view(), ClusterRules::default(), Vec::new());
        let nodes = view
            .members
            .values()
            .filter(|m| m.name == view.me || (m.can_answer() && m.record.roles.has("rules")));
        let assigned = self.assigned.load_full();
        let by_short_key: BTreeMap<_, _> = assigned.values().map(|a| (a.loaded.short_key, a)).collect();
        let asks = nodes.map(|node| async move { (&node.name, self.status_of(node, detail).await) });
        for (node, status) in futures::future::join_all(Vec::from_iter(asks)).await {
            match status {
                Ok(page) => {
                    reported.extend(page.groups.into_iter().map(|g| {
                        let own = by_short_key
                            .get(&g.short_key)
                            .filter(|a| g.key.is_none() || a.by_short_key.contains(node));
                        (own.map(|a| a.loaded.key).or(g.key).unwrap_or(g.short_key), g)
                    }));
                    found
                        .load_errors
                        .extend(page.errors.iter().map(|error| json!({ "node": node, "error": error })));
                }
                // The answer of a version without rules.
                Err(why) if why.contains("no report") => {}
                Err(why) => found.warnings.push(format!("no rules from node {node}: {why}")),
            }
        }
        reported.sort_by_key(|(_, group)| group.rank);
        let mut groups: BTreeMap<u64, Value> = reported.into_iter().map(|(key, g)| (key, g.json)).collect();
        for (key, a) in assigned.iter() {
            groups
                .entry(*key)
                .or_insert_with(|| group_json(&GroupStatus::new(a.loaded.clone()), detail, a.owner.as_ref()));
        }
        ClusterRules {
            groups: groups.into_values().collect(),
            external_labels: self.options.external_labels.get(),
            ..found
        }
    }

    fn stored(&self) -> Value {
        json!(self.stored.current().namespaces())
    }

    async fn put(&self, namespace: &str, yaml: &str) -> Result<(), ApiError> {
        let now_ms = self.components.runtime.clock.now_ms();
        let (stored, namespace, yaml) = (self.stored.current(), namespace.to_owned(), yaml.to_owned());
        let tenant = self
            .querier
            .tenancy()
            .map(|tenancy| tenancy.scope(koios_tenant::names::split_name(&namespace).0));
        let plan = move || {
            let change = stored.plan_put(&namespace, &yaml, now_ms)?;
            tenant.map_or(Ok(()), |tenant| stored.check_limits(&change, &tenant)).map(|()| change)
        };
        let change = self.querier.run_on_pool(plan).await?;
        self.store(change.map_err(ApiError::bad_data)?).await.map_err(ApiError::unavailable)
    }

    async fn delete(&self, namespace: &str, group: Option<&str>) -> Result<bool, ApiError> {
        let now_ms = self.components.runtime.clock.now_ms();
        let Some(change) = self.stored.current().plan_delete(namespace, group, now_ms) else {
            return Ok(false);
        };
        self.store(change).await.map(|()| true).map_err(ApiError::unavailable)
    }

    async fn backfill(&self, request: BackfillRequest) -> Result<Value, ApiError> {
        self.fill(&request).await
    }
}
