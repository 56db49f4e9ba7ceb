//! Makes the calls about scrapes. They run on the network runtime, where the connections to peers are.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::Member;
use koios_peer_calls::CallError;
use koios_placement::scrape_turns::{OfferReceiver, OfferReply, Progress, ScrapePriority};
use koios_scrape::Target;

use super::messages::{InquireScrape, Inquiry, OfferHeader, OfferScrape, OfferedContent, frame};
use super::shared_turns::{Partner, timing};
use super::{Scrape, ScrapeExchange};
use crate::peer_messages::HexKey;

/// An offer may take one millisecond longer for each so many bytes of its page.
const PAGE_BYTES_PER_MS: u64 = 5_000;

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
    /// not get through.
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

    /// Offers a node this node's own scrape of `due`.
    pub async fn offer(
        self: Arc<Self>,
        target: Arc<Target>,
        due: i64,
        to: OfferReceiver,
        scrape: Arc<Scrape>,
    ) -> OfferReply {
        let peers = &self.setup.peers;
        let OfferReceiver { node, slot, patience_ms } = to;
        let Some(member) = self.reachable(&node) else { return OfferReply::Declined };
        let header = OfferHeader {
            from: peers.gossip.view().me.clone(),
            job: target.job.clone(),
            key: HexKey(target.key),
            due,
            slot: slot.0,
            duration_bits: scrape.fetched.seconds.to_bits(),
            content: OfferedContent::of(&scrape.fetched),
            is_continued: scrape.is_continued,
        };
        let bytes = scrape.fetched.body.as_ref().map_or(0, |page| page.bytes.len() as u64);
        let timeout = Duration::from_millis(patience_ms.unsigned_abs() + bytes / PAGE_BYTES_PER_MS);
        let frames = futures::stream::iter(self.frames(scrape.clone()));
        match peers.peers.stream::<OfferScrape, _>(&member, &header, frames, timeout).await {
            Ok(response) => {
                if response.reply == OfferReply::Taken {
                    scrape.add_partner(Partner { node, is_continued: response.is_continued });
                }
                response.reply
            }
            Err(CallError::Unknown(_)) => OfferReply::OldVersion,
            Err(error) => {
                self.count_failure(&error);
                scrape.keep_changes();
                OfferReply::NoAnswer
            }
        }
    }

    fn frames(&self, scrape: Arc<Scrape>) -> impl Iterator<Item = Vec<u8>> + use<> {
        let registry = self.setup.registry.clone();
        let frames = (0..).map_while(move |number| frame(&scrape.fetched, number));
        frames.inspect(move |frame| registry.metrics.sent_bytes.inc_by(frame.len() as u64))
    }

    pub(super) fn count_failure(&self, error: &CallError) {
        self.setup.registry.metrics.failed_sends.inc();
        tracing::debug!(err = error.message(), "could not pass a scrape to a peer");
    }
}
