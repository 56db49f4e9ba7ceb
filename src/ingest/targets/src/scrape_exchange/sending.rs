//! Asks peers about their turn, offers them scrapes, and tells the ledger who has stored what.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::Member;
use koios_ledger::open_scrapes::HeldScrape;
use koios_peer_calls::CallError;
use koios_placement::scrape_turns::{OfferReceiver, OfferReply, Progress, ScrapePriority};
use koios_proto::peer::{self as pb, ScrapeVerdict};
use koios_scrape::{Target, send_time};

use super::messages::{InquireScrape, Inquiry, decode_copy, encode_scrape, encode_stored};
use super::shared_turns::timing;
use super::{ScrapeExchange, SharedTurns};
use crate::peer_messages::HexKey;
use crate::scrape::{OfferResult, Origin, Scrape};
use crate::scrape_writer::{ScrapeOutcome, ScrapeWriter};

impl ScrapeExchange {
    /// Whether a node is known not to answer.
    pub fn is_away(&self, node: &str) -> bool {
        self.reachable(node).is_none()
    }

    pub(super) fn reachable(&self, node: &str) -> Option<Arc<Member>> {
        let peers = &self.setup.peers;
        let member = peers.gossip.view().members.get(node)?.clone();
        (member.is_alive() && !peers.peers.reachability().is_ejected(node, member.generation))
            .then_some(member)
    }

    /// Asks these nodes whether one of them makes the scrape of `due` before this one. Also returns those to which a scrape would
    /// not get through. Run it on the network runtime.
    pub async fn inquire(
        self: Arc<Self>,
        target: Arc<Target>,
        due: i64,
        nodes: Vec<String>,
        turn: ScrapePriority,
    ) -> (Progress, Vec<String>) {
        let peers = &self.setup.peers;
        let inquiry = Inquiry { from: peers.gossip.view().me.clone(), key: HexKey(target.key), due, turn };
        let timeout = Duration::from_millis(timing(&target).patience_ms().unsigned_abs());
        let members = Vec::from_iter(nodes.iter().filter_map(|node| self.reachable(node)));
        let calls = members.iter().map(|member| peers.peers.call::<InquireScrape>(member, &inquiry, timeout));
        let answers = join_all(Vec::from_iter(calls)).await;
        let is_reached = |answer: &Result<Progress, CallError>| match answer {
            Ok(progress) => *progress != Progress::Stuck,
            Err(error) => matches!(error, CallError::Refused(_) | CallError::Unknown(_)),
        };
        let unreached = members.iter().zip(&answers).filter(|(_, answer)| !is_reached(answer));
        let unreached = unreached.map(|(member, _)| member.name.clone()).collect();
        (answers.into_iter().flatten().max().unwrap_or(Progress::None), unreached)
    }

    /// Offers a node a scrape that `writer` has parsed.
    pub async fn offer(
        self: Arc<Self>,
        target: Arc<Target>,
        writer: ScrapeWriter,
        to: OfferReceiver,
        scrape: Arc<Scrape>,
    ) -> OfferReply {
        let (Some(node), Some(own)) = (self.reachable(&to.node), scrape.own()) else {
            return OfferReply::Declined;
        };
        for with_numbers in [true, false] {
            let (sent, peer) = (scrape.clone(), node.clone());
            let encode = move |writer: &mut _| {
                encode_scrape(writer, &sent, (&peer.name, peer.generation), with_numbers)
            };
            let Ok(Some((offered, named))) =
                writer.clone().with_state(|_| scrape.samples.len(), encode).await
            else {
                break;
            };
            let offered = pb::OfferedScrape {
                job: target.job.clone(),
                key: target.key,
                slot: to.slot.0.into(),
                ..offered
            };
            let send_ms = send_time(target.interval_ms, scrape.due, self.setup.clock.now_ms());
            let reply =
                self.send_scrape(&node, (offered, scrape.samples.len()), send_ms, to.patience_ms).await;
            let result = match reply.unwrap_or_else(|_| Ok(pb::ScrapeReply::default())) {
                Ok(reply) => match reply.verdict() {
                    ScrapeVerdict::NeedsLabels => continue,
                    ScrapeVerdict::Superseded => return OfferReply::Superseded,
                    ScrapeVerdict::Offering => return OfferReply::Offering,
                    ScrapeVerdict::NoTarget => return OfferReply::NoTarget,
                    ScrapeVerdict::Declined => break,
                    ScrapeVerdict::Stored | ScrapeVerdict::Undecided => {
                        decode_copy(&reply, named).map_or(OfferResult::Silent, OfferResult::Stored)
                    }
                },
                Err(CallError::Unknown(_)) => OfferResult::OldVersion,
                Err(error) => {
                    tracing::debug!(err = error.message(), "could not pass a scrape to a peer");
                    OfferResult::Silent
                }
            };
            let reply = match result {
                OfferResult::Stored(_) => OfferReply::Taken,
                OfferResult::Silent => OfferReply::NoAnswer,
                OfferResult::OldVersion => OfferReply::OldVersion,
            };
            self.setup.registry.metrics.failed_sends.inc_by((reply == OfferReply::NoAnswer).into());
            own.offers.lock().push((node, result));
            return reply;
        }
        OfferReply::Declined
    }

    /// Tells the ledger of a scrape that this node has stored, and the nodes that may have it from this one.
    pub fn conclude(
        self: &Arc<Self>,
        target: &Target,
        shared: &SharedTurns,
        scrape: &Scrape,
        outcome: &ScrapeOutcome,
    ) {
        let Some((times, stored)) = outcome.held else { return };
        let (key, due, ledger) = (target.key, scrape.due, &self.setup.ledger);
        let mut held = HeldScrape {
            times,
            interval_ms: target.interval_ms,
            stored,
            partner: None,
            partner_scrapes: false,
        };
        let own = match &scrape.origin {
            Origin::Own(own) => own,
            Origin::Peer(peer) => {
                return ledger.open_scrapes().add(
                    key,
                    due,
                    HeldScrape { partner: Some(peer.node.clone()), ..held },
                );
            }
        };
        held.partner = shared.turns.lock().other_holder().map(str::to_owned);
        let (offers, mut is_in_other_zone) = (own.offers.lock(), false);
        for (node, result) in offers.iter() {
            match result {
                OfferResult::Stored(copy) => {
                    let is_in_zone = self.is_in_zone(&node.name);
                    is_in_other_zone |= !is_in_zone && copy.stored.covers(stored);
                    ledger.open_scrapes().confirm(key, due, copy.stored, is_in_zone);
                }
                OfferResult::OldVersion => held.partner_scrapes |= held.partner.as_ref() == Some(&node.name),
                OfferResult::Silent => {}
            }
        }
        ledger.open_scrapes().add(key, due, held);
        let confirmed =
            pb::ConfirmedScrape { key, due, stored: Some(encode_stored(stored)), is_in_other_zone };
        for (node, _) in offers.iter().filter(|(_, result)| !matches!(result, OfferResult::OldVersion)) {
            self.send_confirmation(node, confirmed);
        }
    }

    /// Whether a node may be in the zone of this one.
    pub(super) fn is_in_zone(&self, node: &str) -> bool {
        let view = self.setup.peers.gossip.view();
        view.local_member()
            .zip(view.members.get(node))
            .is_none_or(|(me, node)| me.record.zone == node.record.zone)
    }
}
