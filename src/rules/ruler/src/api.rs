//! Rules as the HTTP API sees them. The state of groups is collected from all nodes, in pages that fit into a message.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{Member, NodeRole};
use koios_node_storage::StorageError;
use koios_peer_calls::rule_reports::GroupReport;
use koios_peer_calls::{CallError, CallRefusal, PeerCalls};
use koios_query::QueryError;
use koios_rules::RuleFailure;
use koios_rules::api::{ClusterRules, GroupDetail, RuleSelection};
use koios_rules::status::GroupStatus;
use koios_rules::stored_rules::{RefusedGroup, StoredRules};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::assignment::RuleGroups;
use crate::group_report::group_report;
use crate::incomplete::FetchUnrecorded;
use crate::node_rules::NodeRules;
use crate::stored::{StoreRules, StoreRulesError};

const STORE_TIMEOUT: Duration = Duration::from_secs(5);
const STATUS_TIMEOUT: Duration = Duration::from_secs(10);
/// A page ends after the group with which it has this many groups, rules and alerts.
const PAGE_ITEMS: usize = 2_000;

/// Why a request to the API for rules failed.
#[derive(Debug, thiserror::Error)]
pub enum RuleApiError {
    /// The group is invalid or exceeds a limit.
    #[error(transparent)]
    Refused(#[from] RefusedGroup),
    /// A query failed, or a job on the pool of queries.
    #[error(transparent)]
    Query(#[from] QueryError),
    /// The change is not stored, or only on this node.
    #[error(transparent)]
    Store(#[from] StoreRulesError),
    /// The range of a backfill is not within one block.
    #[error("start and end must be within the two hours of one block. `koios rules backfill` splits a range")]
    BackfillRange,
    /// No recording rule has the name that a backfill is for.
    #[error("this node has no recording rule {0:?}. Add it and reload first")]
    UnknownRule(String),
    /// The rule cannot be evaluated for the range of a backfill.
    #[error(transparent)]
    Evaluation(#[from] RuleFailure),
    /// The query of a backfill has a result of the wrong type.
    #[error("a range query returned no matrix")]
    NoMatrix,
    /// The block of a backfill cannot be put into the bucket.
    #[error(transparent)]
    Storage(#[from] StorageError),
}

koios_peer_calls::peer_call! {
    /// The state of the groups that a node evaluates, or did a moment ago.
    pub RuleStatus = Read("rule_status", StatusRequest) -> StatusPage;
}

/// The request of `RuleStatus`.
#[derive(Serialize, Deserialize)]
pub struct StatusRequest {
    /// The first key of the page.
    from: u64,
    rules: bool,
    alerts: bool,
    wanted: RuleSelection,
}

#[derive(Serialize, Deserialize)]
struct ReportedGroup {
    #[serde(rename = "key")]
    short_key: u64,
    #[serde(rename = "id")]
    key: u64,
    /// While a group moves, two nodes report it. The later evaluation counts, then the owner.
    rank: (Option<i64>, bool),
    #[serde(rename = "json")]
    report: GroupReport,
}

/// The response of `RuleStatus`.
#[derive(Default, Serialize, Deserialize)]
pub struct StatusPage {
    groups: Vec<ReportedGroup>,
    errors: Vec<String>,
    next: Option<u64>,
}

impl NodeRules {
    pub(crate) fn status_page(&self, request: &StatusRequest) -> StatusPage {
        let detail = match (request.rules, request.alerts) {
            (false, _) => GroupDetail::Owner,
            (true, false) => GroupDetail::Rules,
            (true, true) => GroupDetail::Alerts,
        };
        let assigned = self.assigned.load();
        let mut page = StatusPage::default();
        let mut items = 0;
        page.errors = self.sources.known().errors.iter().map(ToString::to_string).collect();
        for (key, group) in self.running.load().range(request.from..) {
            if items >= PAGE_ITEMS {
                page.next = Some(*key);
                break;
            }
            let Some(assigned) = assigned.get(key).filter(|a| request.wanted.has_group(&a.loaded.group))
            else {
                continue;
            };
            let status = group.status.borrow();
            let mut report = group_report(&status, &request.wanted, detail, assigned.owner.as_ref());
            items += report.rules.iter_mut().fold(1, |items, rule| items + 1 + rule.alerts_mut().count());
            let rank = (status.started_ms, group.stopped_ns.is_none());
            page.groups.push(ReportedGroup { short_key: assigned.loaded.short_key, key: *key, rank, report });
        }
        page
    }

    /// All pages of a node as one.
    async fn status_of(
        &self,
        node: &Member,
        wanted: &RuleSelection,
        detail: GroupDetail,
    ) -> Result<StatusPage, CallError> {
        let mut all = StatusPage { next: Some(0), ..StatusPage::default() };
        while let Some(from) = all.next {
            let request = StatusRequest {
                from,
                rules: detail != GroupDetail::Owner,
                alerts: detail == GroupDetail::Alerts,
                wanted: wanted.clone(),
            };
            let page = if node.name == self.gossip.view().me {
                self.status_page(&request)
            } else {
                self.peers.call::<RuleStatus>(node, &request, STATUS_TIMEOUT).await?
            };
            all.groups.extend(page.groups);
            (all.errors, all.next) = (page.errors, page.next.filter(|next| *next > from));
            tokio::task::yield_now().await;
        }
        Ok(all)
    }

    /// The groups of all nodes; at least those that are wanted. The future belongs on the network runtime.
    pub async fn groups(&self, wanted: &RuleSelection, detail: GroupDetail) -> ClusterRules<GroupReport> {
        let view = self.gossip.view();
        let mut found = ClusterRules::default();
        let mut reported = Vec::new();
        let nodes = view
            .members
            .values()
            .filter(|m| m.name == view.me || (m.can_answer() && m.record.roles.has(NodeRole::Rules)));
        let assigned = self.assigned.load_full();
        let by_short_key: BTreeMap<_, _> = assigned.values().map(|a| (a.loaded.short_key, a)).collect();
        let calls = nodes.map(|node| async move { (&node.name, self.status_of(node, wanted, detail).await) });
        for (node, status) in futures::future::join_all(Vec::from_iter(calls)).await {
            match status {
                Ok(page) => {
                    reported.extend(page.groups.into_iter().map(|g| {
                        let own = by_short_key.get(&g.short_key).filter(|a| a.by_short_key.contains(node));
                        (own.map_or(g.key, |a| a.loaded.key), g)
                    }));
                    found
                        .load_errors
                        .extend(page.errors.iter().map(|error| json!({ "node": node, "error": error })));
                }
                Err(why) => found.warnings.push(format!("no rules from node {node}: {why}")),
            }
        }
        reported.sort_by_cached_key(|(key, group)| (*key, Reverse(group.rank)));
        reported.dedup_by_key(|(key, _)| *key);
        let is_reported = |key: &u64| reported.binary_search_by_key(key, |(key, _)| *key).is_ok();
        let unreported =
            assigned.iter().filter(|(key, a)| !is_reported(key) && wanted.has_group(&a.loaded.group));
        let unreported = Vec::from_iter(unreported.map(|(_, a)| {
            group_report(&GroupStatus::new(a.loaded.clone()), wanted, detail, a.owner.as_ref())
        }));
        ClusterRules {
            groups: reported.into_iter().map(|(_, group)| group.report).chain(unreported).collect(),
            external_labels: self.options.external_labels.get(),
            ..found
        }
    }

    /// The groups that were stored by `put`, as lists by namespace.
    pub fn stored_groups(&self) -> Value {
        json!(self.stored.document.read().namespaces())
    }

    /// Whether a group that a node reports was stored by `put`.
    pub fn is_stored(&self, namespace: &str, group: &str) -> bool {
        self.stored.document.read().has(namespace, group, self.clock.now_ms())
    }

    /// Stores or replaces a group, on this node and its peers.
    pub async fn put(&self, namespace: String, yaml: String) -> Result<(), RuleApiError> {
        let now_ms = self.clock.now_ms();
        let document = self.stored.document.clone();
        let tenant = self
            .querier
            .tenancy()
            .map(|tenancy| tenancy.scope(koios_tenant::names::split_name(&namespace).0));
        let plan = move || {
            let stored = document.read().clone();
            let change = stored.plan_put(&namespace, &yaml, now_ms)?;
            tenant.map_or(Ok(()), |tenant| stored.check_limits(&change, &tenant)).map(|()| change)
        };
        let change = self.querier.run_on_pool(plan).await??;
        Ok(self.store(change).await?)
    }

    /// Deletes one stored group of a namespace, or all. Returns whether there was one.
    pub async fn delete(&self, namespace: &str, group: Option<&str>) -> Result<bool, StoreRulesError> {
        let change = self.stored.document.read().plan_delete(namespace, group, self.clock.now_ms());
        let Some(change) = change else {
            return Ok(false);
        };
        self.store(change).await.map(|()| true)
    }

    /// Answers the peers.
    pub fn register(self: &Arc<Self>, calls: &PeerCalls) {
        let rules = self.clone();
        calls.register_blocking::<RuleGroups>(move |request| Ok(rules.groups_report(request)));
        let rules = self.clone();
        calls.reports().publish_from(move || Some(rules.progress_report()));
        let unrecorded = self.unrecorded.clone();
        calls.register_blocking::<FetchUnrecorded>(move |()| Ok(unrecorded.report()));
        let rules = self.clone();
        calls.register_blocking::<RuleStatus>(move |request| Ok(rules.status_page(&request)));
        let rules = self.clone();
        calls.register::<StoreRules, _>(move |change| rules.clone().store_for_peer(change));
    }

    /// Stores a change here and on the peers. It is acknowledged when a second node has it, if there is one. Nodes that
    /// miss it fetch it later.
    async fn store(&self, change: StoredRules) -> Result<(), StoreRulesError> {
        self.stored.commit(change.clone(), self.clock.now_ms()).await?;
        let view = self.gossip.view();
        let peers = view.peers().filter(|m| m.can_answer());
        let sends = peers.map(|peer| self.peers.call::<StoreRules>(peer, &change, STORE_TIMEOUT));
        let results: Vec<Result<(), CallError>> = futures::future::join_all(Vec::from_iter(sends)).await;
        self.assign_groups().await;
        // A failure is made up for in the background.
        let _ = self.stored.document.sync_mirror(STORE_TIMEOUT).await;
        if results.iter().any(Result::is_ok) {
            return Ok(());
        }
        let first = results.into_iter().next().unwrap_or(Ok(()));
        first.map_err(|cause| StoreRulesError::NotReplicated { node: view.me.clone(), cause })
    }

    async fn store_for_peer(self: Arc<Self>, change: StoredRules) -> Result<(), CallRefusal> {
        if !self.accepts_changes {
            return Err(CallRefusal::failed("other nodes need --web.enable-admin-api too"));
        }
        self.stored.commit(change, self.clock.now_ms()).await.map_err(CallRefusal::failed)
    }
}
