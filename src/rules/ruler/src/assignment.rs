//! Learns which rule groups the peers know and how far they are, and gives the groups their owners.
//!
//! Progress comes with the reports of the peers. A peer is called when its list of groups has changed,
//! for some seconds after this node's have, and always if it has no report. A node that has no rules and takes none through
//! the API calls no peer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::{ClusterView, ConfigurationSource, Member};
use koios_peer_calls::Report;
use koios_rules::assignment::{ClusterGroups, GroupProgress, GroupsReport};
use koios_rules::rule::{ALERTS, ALERTS_FOR_STATE};
use serde::{Deserialize, Serialize};

use crate::incomplete::FetchUnrecorded;
use crate::node_rules::NodeRules;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// A peer that is not ejected has answered some node within about this time, nanoseconds.
const EJECTION_NS: u64 = 4_000_000_000;

koios_peer_calls::peer_call! {
    /// The groups that a node knows, and how far it has evaluated its own.
    pub RuleGroups = Read("rule_groups", GroupsRequest) -> GroupsReport;
}

/// The request of `RuleGroups`.
#[derive(Serialize, Deserialize)]
pub struct GroupsRequest {
    /// The revision of the node's list that the caller has.
    have: Option<u64>,
    /// Always true. Otherwise a node of the previous release adds all stored rules to its response.
    #[serde(skip_deserializing)]
    without_stored: bool,
}

/// The progress of the groups that a node evaluates, and the revision of its list.
#[derive(Serialize, Deserialize)]
pub(crate) struct ProgressReport(GroupsReport);

impl Report for ProgressReport {
    const NAME: &'static str = "rule_groups";
}

impl NodeRules {
    /// One assignment. `cluster` has what earlier ones have learned.
    pub async fn assign(&self, cluster: &mut ClusterGroups) {
        koios_telemetry::log_state!(
            self.stored.load().await.err(),
            "cannot load the stored rules, will retry"
        );
        let view = self.gossip.view();
        if let Some(me) = view.local_member().filter(|me| me.is_ready()) {
            self.sources.rank_groups(
                me.record.configuration.is_some_and(|c| c.source == ConfigurationSource::Cluster),
            );
        }
        let takes_part = self.accepts_changes || !self.sources.known().groups.is_empty();
        let peers = view.members.values().filter(|m| takes_part && m.name != view.me && m.can_answer());
        let is_reloading = cluster.is_reloading(&self.sources.known().groups, self.clock.mono_ns());
        let called = Vec::from_iter(peers.filter(|peer| is_reloading || !self.take_report(cluster, peer)));
        let calls = called.into_iter().map(|peer| {
            let request = GroupsRequest { have: cluster.revision_of(peer), without_stored: true };
            async move {
                let groups = self.peers.call::<RuleGroups>(peer, &request, CALL_TIMEOUT);
                (peer, futures::join!(groups, self.peers.call::<FetchUnrecorded>(peer, &(), CALL_TIMEOUT)))
            }
        });
        let mut fetched = Vec::new();
        for (peer, (response, unrecorded)) in futures::future::join_all(Vec::from_iter(calls)).await {
            fetched.extend(unrecorded);
            let Ok(report) = response else { continue };
            cluster.record_answer(peer, report, self.clock.mono_ns());
        }
        cluster.record_progress(self.progress(), self.clock.now_ms());
        let assigned =
            cluster.assign(&self.sources.known().groups, &view, self.clock.now_ms(), self.clock.mono_ns());
        self.assigned.store(Arc::new(assigned.into_iter().map(|a| (a.loaded.key, a)).collect()));
        self.name_own_metrics(&view);
        self.scope.exchange(&view, self.peers.reports());
        self.options.groups.set(self.sources.known().groups.clone().into());
        self.exchange_unrecorded(fetched);
        self.actors.run_groups(self.assigned.load_full()).await;
        self.publish_problems(view.local_member().is_some_and(|me| me.is_ready()));
    }

    /// Tells queries which metrics the rules write: each side of a partition has these.
    fn name_own_metrics(&self, view: &ClusterView) {
        let Some(origins) = view.side.origins.get() else { return };
        let known = self.sources.known();
        let recorded = known.groups.iter().flat_map(|g| &g.group.rules).filter(|rule| !rule.alert);
        let names = recorded.map(|rule| rule.name.as_str()).chain([ALERTS, ALERTS_FOR_STATE]);
        names.for_each(|name| origins.record_rule(name));
    }

    /// Takes the progress in the report of a peer. False if the peer must be called instead.
    fn take_report(&self, cluster: &mut ClusterGroups, peer: &Member) -> bool {
        let report = self.peers.reports().get::<ProgressReport>(peer);
        let Some((ProgressReport(report), known)) = report.zip(cluster.revision_of(peer)) else {
            return false;
        };
        if report.revision > known || self.peers.reachability().is_ejected(&peer.name, peer.generation) {
            return false;
        }
        // A report from before the last call may name other groups.
        let report = if report.revision == known {
            report
        } else {
            GroupsReport { revision: known, ..GroupsReport::default() }
        };
        cluster.record_answer(peer, report, self.clock.mono_ns().saturating_sub(EJECTION_NS));
        true
    }

    pub(crate) fn progress_report(&self) -> ProgressReport {
        let known = self.sources.known();
        ProgressReport(GroupsReport::new(known.revision, &known.groups, &self.progress(), false))
    }

    fn progress(&self) -> BTreeMap<u64, GroupProgress> {
        self.running.load().iter().filter_map(|(key, g)| Some((*key, g.status.borrow().progress?))).collect()
    }

    pub(crate) fn groups_report(&self, request: GroupsRequest) -> GroupsReport {
        let known = self.sources.known();
        let is_new = request.have != Some(known.revision);
        let mut progress = BTreeMap::new();
        if is_new {
            // A node that has just started cannot call one that has just died.
            progress.extend(self.assigned.load().iter().filter_map(|(key, a)| Some((*key, a.progress?))));
        }
        progress.extend(self.progress());
        GroupsReport::new(known.revision, &known.groups, &progress, is_new)
    }
}
