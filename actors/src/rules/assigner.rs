//! RuleAssigner: learns which rule groups the peers know and how far they are, and gives the groups their owners.
//!
//! The actor does so every second (less often in a large cluster), when the ring changes, and for the message `AssignGroups`; one assignment runs at a
//! time. Progress comes with the reports of the peers. A peer is called when its list of groups or its stored rules
//! have changed, for some seconds after this node's have, and always if it has no report. A node that has no rules and
//! takes none through the API calls no peer. Nodes of versions without rules do not respond, and so own nothing.
//! Bound: 64 messages.
//! After a restart the actor gets the whole list of each peer again before it assigns anything.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, AtomicResponse, Context, Handler, Message,
    ResponseActFuture, WrapFuture,
};
use koios_cluster::Member;
use koios_peer_calls::Report;
use koios_rules::assignment::{ClusterGroups, GroupProgress, GroupsReport};
use koios_runtime::until_tick;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use super::NodeRules;
use super::manager::{RuleManager, RunGroups};
use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox};

/// Bound of the mailbox.
pub const BOUND: usize = 64;
const ASSIGN_INTERVAL: Duration = Duration::from_secs(1);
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
}

/// The progress of the groups that a node evaluates, and the revision of its list.
#[derive(Serialize, Deserialize)]
pub(super) struct ProgressReport(GroupsReport);

impl Report for ProgressReport {
    const NAME: &'static str = "rule_groups";
}

/// The actor that decides which node evaluates which group.
pub struct RuleAssigner {
    rules: Arc<NodeRules>,
    manager: Mailbox<RuleManager>,
    net: Handle,
    cluster: ClusterGroups,
    _exit_guard: ExitGuard,
}

impl RuleAssigner {
    /// An assigner that knows no groups of peers yet.
    pub fn new(
        rules: Arc<NodeRules>,
        manager: Mailbox<RuleManager>,
        net: Handle,
        exit_guard: ExitGuard,
    ) -> Self {
        Self { rules, manager, net, cluster: ClusterGroups::default(), _exit_guard: exit_guard }
    }

    /// One assignment, on the network runtime. The actor must handle nothing else until it ends.
    fn assign(&mut self) -> ResponseActFuture<Self, ()> {
        let rules = self.rules.clone();
        let manager = self.manager.clone();
        let mut cluster = std::mem::take(&mut self.cluster);
        let assignment = self.net.spawn(async move {
            rules.assign(&mut cluster, &manager).await;
            cluster
        });
        Box::pin(assignment.into_actor(self).map(|cluster, me, ctx| match cluster {
            Ok(cluster) => me.cluster = cluster,
            // The assignment panicked. The supervisor starts a new actor.
            Err(_) => ctx.stop(),
        }))
    }

    /// Assigns now, and again after each interval or change of the ring, until gossip ends.
    fn assign_regularly(&mut self, ctx: &mut Context<Self>) {
        let mut views = self.rules.gossip.subscribe();
        let view = views.borrow_and_update().clone();
        let (ring, interval) = (view.ring_hash(), view.paced(ASSIGN_INTERVAL));
        let pause = async move {
            let changed = async { views.wait_for(|view| view.ring_hash() != ring).await.is_ok() };
            tokio::time::timeout(until_tick(interval), changed).await != Ok(false)
        };
        ctx.wait(self.assign().map(|(), me, ctx| {
            ctx.spawn(pause.into_actor(me).map(|has_gossip, me, ctx| {
                if has_gossip {
                    me.assign_regularly(ctx);
                }
            }));
        }));
    }
}

impl Actor for RuleAssigner {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.assign_regularly(ctx);
    }
}

/// Assigns the groups now, because they have changed. The response comes when the manager has them.
#[derive(Message)]
#[rtype(result = "()")]
pub struct AssignGroups;

impl Handler<BoundedMessage<AssignGroups>> for RuleAssigner {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, message: BoundedMessage<AssignGroups>, _: &mut Context<Self>) -> Self::Result {
        AtomicResponse::new(Box::pin(self.assign().map(move |(), _, _| drop(message.permit))))
    }
}

impl NodeRules {
    async fn assign(&self, cluster: &mut ClusterGroups, manager: &Mailbox<RuleManager>) {
        let view = self.gossip.view();
        let takes_part = self.accepts_changes || !self.sources.known().groups.is_empty();
        let peers = view.members.values().filter(|m| takes_part && m.name != view.me && m.can_answer());
        let is_reloading = cluster.is_reloading(&self.sources.known().groups, self.clock.mono_ns());
        let called = Vec::from_iter(peers.filter(|peer| is_reloading || !self.take_report(cluster, peer)));
        let calls = called.into_iter().map(|peer| {
            let request = GroupsRequest { have: cluster.revision_of(peer) };
            async move { (peer, self.peers.call::<RuleGroups>(peer, &request, CALL_TIMEOUT).await) }
        });
        for (peer, response) in futures::future::join_all(Vec::from_iter(calls)).await {
            let Ok(mut report) = response else { continue };
            if let Some(stored) = report.stored.take().filter(|_| self.accepts_changes)
                && let Err(error) = self.stored.merge(stored, false).await
            {
                tracing::warn!(node = peer.name, err = %error, "cannot take the stored rules of a peer");
            }
            cluster.record_answer(peer, report, self.clock.mono_ns());
        }
        cluster.record_progress(self.progress(), self.clock.now_ms());
        let assigned =
            cluster.assign(&self.sources.known().groups, &view, self.clock.now_ms(), self.clock.mono_ns());
        self.assigned.store(Arc::new(assigned.into_iter().map(|a| (a.loaded.key, a)).collect()));
        let _ = manager.ask(RunGroups(self.assigned.load_full()), CALL_TIMEOUT).await;
        self.publish_problems(view.local_member().is_some_and(|me| me.is_ready()));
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

    pub(super) fn progress_report(&self) -> ProgressReport {
        let known = self.sources.known();
        ProgressReport(GroupsReport::new(known.revision, &known.groups, &self.progress(), false))
    }

    fn progress(&self) -> BTreeMap<u64, GroupProgress> {
        self.running.load().iter().filter_map(|(key, g)| Some((*key, g.status.borrow().progress?))).collect()
    }

    pub(super) fn groups_report(&self, request: GroupsRequest) -> GroupsReport {
        let known = self.sources.known();
        let is_new = request.have != Some(known.revision);
        let mut progress = BTreeMap::new();
        if is_new {
            // A node that has just started cannot call one that has just died.
            progress.extend(self.assigned.load().iter().filter_map(|(key, a)| Some((*key, a.progress?))));
        }
        progress.extend(self.progress());
        GroupsReport {
            stored: is_new.then(|| self.stored.current().as_ref().clone()),
            ..GroupsReport::new(known.revision, &known.groups, &progress, is_new)
        }
    }
}
