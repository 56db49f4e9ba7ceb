//! Passes one scrape to the other nodes, one after the other, and finds the slot in which it is stored.
//!
//! A node has at most one scrape of an interval. So one that two of three voters have is the only such scrape, and gets
//! slot 0. Any other gets the reserve slot of its scraper, and loses as a whole against the lower slots.

use std::collections::VecDeque;
use std::sync::Arc;

use koios_model::ReplicaSlot;

use super::TargetNodes;

/// What has become of a scrape that was offered to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OfferReply {
    /// The node has it in its WAL.
    Taken,
    /// The interval has another scrape already.
    Superseded,
    /// The node is offering a scrape of its own.
    Offering,
    /// The node does not know the target, or has stopped scraping.
    NoTarget,
    /// The node does not know the call, because its version passes scrapes in another way. As a holder it makes its own.
    OldVersion,
    /// The node has not taken it, and may have another one.
    Declined,
    /// The node may have taken it or not, and is not known to have stored it.
    NoAnswer,
}

/// The node to which a scrape is offered.
#[derive(Debug, PartialEq, Eq)]
pub struct OfferReceiver {
    /// Its name.
    pub node: String,
    /// The slot in which it would store the scrape.
    pub slot: ReplicaSlot,
    /// How long it has for a small scrape, milliseconds.
    pub patience_ms: i64,
}

/// How an offer goes on after a reply.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum OfferCourse {
    Next,
    /// With the same node, after a pause.
    Repeat,
    /// No node has the scrape, and this one takes that of the other node instead.
    Withdraw,
    /// The scrape is not needed.
    Discard,
}

#[derive(Debug)]
pub(super) struct Offer {
    nodes: Arc<TargetNodes>,
    /// The first one has the current offer.
    remaining: VecDeque<String>,
    /// Each voter, and whether it may have another scrape.
    voters: Vec<(String, bool)>,
    /// Set once the slot cannot change any more.
    slot: Option<ReplicaSlot>,
    copies: usize,
    may_be_taken: bool,
    /// The nodes that have not answered.
    silent: Vec<String>,
    pub is_taken: bool,
    pub reply_of_owner: Option<OfferReply>,
}

impl Offer {
    pub fn new(nodes: Arc<TargetNodes>, is_away: &dyn Fn(&str) -> bool) -> Self {
        let others = nodes.other_holders().chain(&nodes.substitutes);
        Self {
            remaining: others.filter(|name| !is_away(name)).cloned().collect(),
            voters: nodes
                .voters
                .iter()
                .map(|name| (name.clone(), *name != nodes.me && is_away(name)))
                .collect(),
            nodes,
            slot: None,
            copies: 1,
            may_be_taken: false,
            silent: Vec::new(),
            is_taken: false,
            reply_of_owner: None,
        }
    }

    /// The node that gets the scrape next; `None` when it has all the copies that it can get.
    pub fn receiver(&self) -> Option<&String> {
        self.remaining
            .front()
            .filter(|name| self.copies < self.nodes.copies || self.nodes.holders.contains(name))
    }

    /// Whether the scrape has a second copy, or can get one without the `receiver`.
    pub fn has_alternative(&self) -> bool {
        self.is_taken || self.remaining.len() > 1
    }

    /// Whether the offer has gone on without this node, and no other has taken the scrape.
    pub fn has_not_reached(&self, node: &str) -> bool {
        !self.is_taken && self.silent.iter().any(|name| name == node)
    }

    /// The slot of the scrape, provided that the next receiver takes it.
    pub fn slot(&self) -> ReplicaSlot {
        let missing = self.voters.iter().filter(|(_, is_missing)| *is_missing).count();
        // Of two voters, the first one decides.
        let has_first = self.voters.first().is_none_or(|(_, is_missing)| !is_missing);
        let has_majority = 2 * missing < self.voters.len() + usize::from(has_first);
        self.slot.unwrap_or(if has_majority { ReplicaSlot(0) } else { self.nodes.reserve_slot })
    }

    /// Takes the reply of the `receiver`.
    pub fn replied(&mut self, reply: OfferReply) -> OfferCourse {
        let Some(node) = self.remaining.pop_front() else { return OfferCourse::Next };
        let is_owner = self.nodes.holders.first() == Some(&node);
        if is_owner {
            self.reply_of_owner = Some(reply);
        }
        match reply {
            OfferReply::Taken => {
                self.slot = Some(self.slot());
                self.copies += 1;
                self.is_taken = true;
            }
            // Of two nodes that offer each other a scrape, the one with the greater name withdraws.
            OfferReply::Offering if self.nodes.me < node => {
                self.remaining.push_front(node);
                return OfferCourse::Repeat;
            }
            OfferReply::Offering if !self.may_be_taken => return OfferCourse::Withdraw,
            OfferReply::Superseded if !self.is_taken => return OfferCourse::Discard,
            OfferReply::NoTarget => self.voters.retain(|(name, _)| *name != node),
            OfferReply::OldVersion => {
                self.voters.retain(|(name, _)| *name != node);
                self.copies += usize::from(self.nodes.holders.contains(&node));
                if is_owner {
                    // It stores its own scrape in slot 0.
                    self.slot = Some(self.nodes.reserve_slot);
                }
            }
            _ => self.voters.iter_mut().for_each(|(name, is_missing)| *is_missing |= *name == node),
        }
        self.may_be_taken |= matches!(reply, OfferReply::Taken | OfferReply::NoAnswer);
        if reply == OfferReply::NoAnswer {
            self.silent.push(node);
        }
        OfferCourse::Next
    }
}
