//! Asks the peers every second which rule groups they know and how far they are, and gives the groups their owners.
//!
//! Lists of groups and stored rules travel only when they have changed. A node that has no rules and takes none through
//! the API asks nobody. Nodes of versions without rules have no such report, and so own nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use koios_actors::rules::RunGroups;
use koios_cluster::{Member, Problem};
use koios_rules::assignment::{GroupVersions, Progress};
use koios_rules::stored_rules::StoredRules;
use koios_rules::{RuleFailure, RuleGroup};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::NodeRules;

/// `rule_groups {"have": revision}`.
pub const REPORT: &str = "rule_groups";
const INTERVAL: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(2);

#[derive(Serialize, Deserialize)]
struct GroupsReport {
    revision: u64,
    versions: Option<GroupVersions>,
    stored: Option<StoredRules>,
    progress: BTreeMap<u64, Progress>,
}

impl NodeRules {
    pub(super) async fn exchange_forever(self: Arc<Self>) {
        let mut views = self.gossip.subscribe();
        loop {
            let ring = views.borrow_and_update().ring_hash();
            self.exchange().await;
            let changed = async { views.wait_for(|view| view.ring_hash() != ring).await.is_ok() };
            if tokio::time::timeout(INTERVAL, changed).await == Ok(false) {
                return;
            }
        }
    }

    pub(super) async fn exchange(&self) {
        let (mut cluster, clock) = (self.cluster.lock().await, &self.components.runtime.clock);
        let (view, takes_part) = (self.gossip.view(), self.admin || !self.sources.known().groups.is_empty());
        let peers = view.members.values().filter(|m| takes_part && m.name != view.me && m.can_answer());
        let asks = peers.map(|peer| {
            let ask = json!({ "have": cluster.revision_of(peer) });
            async move { (peer, self.ask::<GroupsReport>(peer, (REPORT, ask), PATIENCE).await) }
        });
        for (peer, report) in futures::future::join_all(Vec::from_iter(asks)).await {
            let Ok(report) = report else { continue };
            if let Some(stored) = report.stored.filter(|_| self.admin)
                && let Err(why) = self.merge_stored(stored).await
            {
                tracing::warn!(node = peer.name, err = why, "cannot save the stored rules of a peer");
            }
            cluster.record_answer(peer, report.revision, report.versions, clock.mono_ns());
            cluster.record_progress(report.progress, clock.now_ms());
        }
        cluster.record_progress(self.progress(), clock.now_ms());
        let assigned = cluster.assign(&self.sources.known().groups, &view, (clock.now_ms(), clock.mono_ns()));
        self.assigned.store(Arc::new(assigned.into_iter().map(|a| (a.loaded.key, a)).collect()));
        let _ = self.manager.ask(RunGroups(self.assigned.load_full()), PATIENCE).await;
        self.publish_problems(view.local_member().is_some_and(|me| me.is_ready()));
    }

    pub(super) async fn ask<T: DeserializeOwned>(
        &self,
        peer: &Member,
        (word, ask): (&str, Value),
        timeout: Duration,
    ) -> Result<T, String> {
        let answer = self.querier.coordinator().peers.report(peer, &format!("{word} {ask}"), timeout).await;
        serde_json::from_slice(&answer.map_err(|e| e.message().to_owned())?).map_err(|e| e.to_string())
    }

    fn progress(&self) -> BTreeMap<u64, Progress> {
        self.running.load().iter().filter_map(|(key, g)| Some((*key, g.status.borrow().progress?))).collect()
    }

    pub(super) fn exchange_report(&self, ask: &Value) -> Option<String> {
        let known = self.sources.known();
        let is_new = ask["have"] != known.revision;
        let mut progress = BTreeMap::new();
        if is_new {
            // A node that has just started cannot ask one that has just died.
            progress.extend(self.assigned.load().iter().filter_map(|(key, a)| Some((*key, a.progress?))));
        }
        progress.extend(self.progress());
        let versions = is_new.then(|| known.groups.iter().map(|g| (g.key, g.version())).collect());
        let stored = is_new.then(|| StoredRules::clone(&self.stored.current()));
        serde_json::to_string(&GroupsReport { revision: known.revision, versions, stored, progress }).ok()
    }

    /// Tells `/cluster` what keeps rules from being evaluated as they are written.
    fn publish_problems(&self, is_ready: bool) {
        let set = |subject, cause: Option<String>, advice: &str| {
            let problem = cause.map(|cause| Problem { is_failing: false, cause, advice: advice.to_owned() });
            self.components.queries.problems.set(subject, problem);
        };
        let named =
            |group: &RuleGroup, what: &str| format!("rule group {:?} of {} {what}", group.name, group.file);
        let invalid =
            self.sources.known().errors.first().map(|e| format!("rule file {} cannot be loaded", e.file));
        set("rule files", invalid, "see the rules page, correct the file and reload");
        let assigned = self.assigned.load();
        let unowned = assigned.values().find(|a| is_ready && a.owner.is_none());
        set(
            "rule owners",
            unowned.map(|a| named(&a.loaded.group, "is not evaluated")),
            "give the file to a node with the role rules",
        );
        let outdated = assigned.values().find(|a| a.is_outdated);
        let what = "differs between nodes, and the version of another node is evaluated";
        set(
            "rule versions",
            outdated.map(|a| named(&a.loaded.group, what)),
            "give all nodes the same file and reload them",
        );
        let unavailable = self.running.load().values().filter(|g| g.stopped_ns.is_none()).find_map(|g| {
            let status = g.status.borrow();
            let fails = status.outcomes().any(|o| matches!(o.error, Some(RuleFailure::Unavailable(_))));
            fails.then(|| named(&status.loaded.group, "cannot read or write all its data"))
        });
        set("rule data", unavailable, "the rules page says what is missing");
    }
}
