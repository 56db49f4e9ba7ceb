//! The nodes that have a part in the scrapes of one target.

use std::sync::Arc;

use koios_cluster::ownership::owners;
use koios_cluster::{ClusterView, Member, NodeRole, NodeState};
use koios_model::ReplicaSlot;

use crate::scrape_balancer::SlotAssignments;
use crate::scrape_handover::HandoverTarget;

/// Number of nodes of which a majority decides which scrape of an interval counts.
const VOTERS: usize = 3;
/// Number of nodes after the holders that may get a scrape in their place.
const SUBSTITUTES: usize = 2;
/// Number of nodes in rank among which a new holder looks for the one that has made the last scrape.
const FORMER_HOLDERS: usize = 8;
/// Number of slots for scrapes without a majority: all but the first, and the last, which is that of remote read.
const RESERVE_SLOTS: usize = ReplicaSlot::MAX as usize - 2;

/// The names of the nodes for one target, as this node sees the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TargetNodes {
    pub(super) me: String,
    /// They store each scrape. The first is the owner.
    pub(super) holders: Vec<String>,
    /// They get a scrape, in this order, while it has fewer than `copies`.
    pub(super) substitutes: Vec<String>,
    /// The other nodes that may have been holders before nodes joined.
    pub(super) former_holders: Vec<String>,
    pub(super) copies: usize,
    /// Dead nodes stay voters, because they may be alive behind a partition. So both sides have the same ones.
    pub(super) voters: Vec<String>,
    /// The slot for scrapes of this node that have no majority. The other nodes have other ones.
    pub(super) reserve_slot: ReplicaSlot,
}

impl TargetNodes {
    /// `is_known_here`: whether the service discovery of this node has the target.
    pub fn new(
        view: &ClusterView,
        target: HandoverTarget,
        is_known_here: bool,
        replicas: u8,
        moves: &SlotAssignments,
    ) -> Self {
        let key = target.key;
        let knows = |member: &Member| match (member.name == view.me, is_known_here) {
            (true, _) => is_known_here,
            (false, true) => target.may_be_owned_by(&member.name, view),
            (false, false) => view.known.has(&member.name, key),
        };
        let scrapes =
            |m: &&Arc<Member>| m.record.state == NodeState::Ready && m.record.roles.has(NodeRole::Scrape);
        let names = |members: &[Arc<Member>], count| {
            Vec::from_iter(owners(members, key, count).iter().map(|member| member.name.clone()))
        };
        let mut members = Vec::from_iter(view.members.values().filter(scrapes).filter(|m| knows(m)).cloned());
        let mut voters = names(&members, RESERVE_SLOTS - 1);
        let rank = voters.iter().position(|name| *name == view.me).unwrap_or(RESERVE_SLOTS - 1);
        voters.truncate(VOTERS);

        members.retain(|member| member.is_alive());
        let copies = usize::from(replicas);
        let ranked = names(&members, copies + SUBSTITUTES);
        let mut former_holders =
            if members.len() > copies + 1 { names(&members, FORMER_HOLDERS) } else { Vec::new() };
        former_holders.retain(|name| *name != view.me);
        let holder = |(slot, name): (u8, &String)| moves.holder(key, ReplicaSlot(slot), name).to_owned();
        let holders = Vec::from_iter((0..replicas).zip(&ranked).map(holder));
        let mut substitutes = Vec::new();
        for name in ranked.iter().chain(&voters) {
            if *name != view.me && !holders.contains(name) && !substitutes.contains(name) {
                substitutes.push(name.clone());
            }
        }
        let reserve_slot = ReplicaSlot(1 + rank as u8);
        Self { me: view.me.clone(), holders, substitutes, former_holders, copies, voters, reserve_slot }
    }

    /// The position of this node among the holders. One that is handing the target over comes after them.
    pub(super) fn position(&self) -> u8 {
        self.holders.iter().position(|name| *name == self.me).unwrap_or(self.holders.len()) as u8
    }

    pub(super) fn other_holders(&self) -> impl Iterator<Item = &String> {
        self.holders.iter().filter(|name| **name != self.me)
    }
}
