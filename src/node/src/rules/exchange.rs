//! Asks the peers every second which rule groups they know and how far they are, and gives the groups their owners.
//!
//! Lists of groups and stored rules travel only when they have changed. A node that has no rules and takes none through
//! the API asks nobody. Nodes of versions without rules have no such report, and so own nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use koios_actors::rules::RunGroups;
use koios_cluster::Member;
use koios_rules::assignment::{GroupsReport, Progress};
use koios_rules::stored_rules::StoredRules;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::NodeRules;

/// `rule_groups {"have": revision}`.
pub const REPORT: &str = "rule_groups";
/// The field of the report with the stored rules. It comes with the list of groups.
const STORED: &str = "stored";
const INTERVAL: Duration = Duration::from_secs(1);
const PATIENCE: Duration = Duration::from_secs(2);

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
            async move { (peer, self.ask::<Value>(peer, (REPORT, ask), PATIENCE).await) }
        });
        for (peer, report) in futures::future::join_all(Vec::from_iter(asks)).await {
            let Ok(answer) = report else { continue };
            let Ok(report) = GroupsReport::deserialize(&answer) else { continue };
            if let Some(stored) = StoredRules::deserialize(&answer[STORED]).ok().filter(|_| self.admin)
                && let Err(why) = self.stored.merge(stored, false).await
            {
                tracing::warn!(node = peer.name, err = why, "cannot take the stored rules of a peer");
            }
            cluster.record_answer(peer, report, clock.mono_ns());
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
        let mut report = json!(GroupsReport::new(known.revision, &known.groups, &progress, is_new));
        report[STORED] = json!(is_new.then(|| self.stored.current()).as_deref());
        Some(report.to_string())
    }
}
