//! Makes the calls about scrapes. They run on the network runtime, where the connections to peers are.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use koios_cluster::Member;
use koios_model::{Labels, ReplicaSlot};
use koios_peer_calls::CallError;
use koios_placement::scrape_turns::{OfferReply, Progress, ScrapePriority};
use koios_scrape::Target;

use super::messages::{
    InquireScrape, Inquiry, OfferHeader, OfferScrape, OfferedContent, ScrapeChanges, StoreChanges, frame,
};
use super::shared_turns::timing;
use super::{Scrape, ScrapeExchange, ScrapeOrigin};
use crate::peer_messages::{CALL_TIMEOUT, HexKey};

/// An offer may take one millisecond longer than other calls for each so many bytes of its page.
const PAGE_BYTES_PER_MS: u64 = 5_000;
/// Most samples in one message with changes.
const CHANGES_PER_MESSAGE: usize = 2_000;

impl ScrapeExchange {
    /// Whether a node is known not to answer.
    pub fn is_away(&self, node: &str) -> bool {
        self.reachable(node).is_none()
    }

    fn reachable(&self, node: &str) -> Option<Arc<Member>> {
        let peers = &self.setup.peers;
        let member = peers.gossip.view().members.get(node)?.clone();
        (member.is_alive() && !peers.peers.reachability().is_ejected(node, member.generation))
            .then_some(member)
    }

    /// Asks these nodes whether one of them makes the scrape of `due` before this one.
    pub async fn inquire(
        self: Arc<Self>,
        target: Arc<Target>,
        due: i64,
        nodes: Vec<String>,
        turn: ScrapePriority,
    ) -> Progress {
        let peers = &self.setup.peers;
        let inquiry = Inquiry { from: peers.gossip.view().me.clone(), key: HexKey(target.key), due, turn };
        let timeout = Duration::from_millis(timing(&target).patience_ms().unsigned_abs());
        let members = Vec::from_iter(nodes.iter().filter_map(|node| self.reachable(node)));
        let calls = members.iter().map(|member| peers.peers.call::<InquireScrape>(member, &inquiry, timeout));
        join_all(Vec::from_iter(calls)).await.into_iter().flatten().max().unwrap_or(Progress::None)
    }

    /// Offers a node this node's own scrape of `due`.
    pub async fn offer(
        self: Arc<Self>,
        target: Arc<Target>,
        due: i64,
        node: String,
        slot: ReplicaSlot,
        scrape: Arc<Scrape>,
    ) -> OfferReply {
        let peers = &self.setup.peers;
        let Some(member) = self.reachable(&node) else { return OfferReply::Declined };
        let ScrapeOrigin::Own { is_continued, in_need_of_changes } = &scrape.origin else {
            unreachable!("BUG: only its scraper offers a scrape")
        };
        if self.old_peers.lock().get(&node) == Some(&member.generation) {
            return OfferReply::OldVersion;
        }
        let header = OfferHeader {
            from: peers.gossip.view().me.clone(),
            job: target.job.clone(),
            key: HexKey(target.key),
            due,
            slot: slot.0,
            duration_bits: scrape.fetched.seconds.to_bits(),
            content: OfferedContent::of(&scrape.fetched),
            is_continued: *is_continued,
        };
        let bytes = scrape.fetched.body.as_ref().map_or(0, |page| page.bytes.len() as u64);
        let timeout = CALL_TIMEOUT + Duration::from_millis(bytes / PAGE_BYTES_PER_MS);
        let frames = futures::stream::iter(self.frames(scrape.clone()));
        match peers.peers.stream::<OfferScrape, _>(&member, &header, frames, timeout).await {
            Ok(response) => {
                if response.needs_changes {
                    in_need_of_changes.lock().push(node);
                }
                response.reply
            }
            Err(CallError::Unknown(_)) => {
                let view = peers.gossip.view();
                let mut old_peers = self.old_peers.lock();
                old_peers.retain(|name, _| view.members.contains_key(name));
                old_peers.insert(node, member.generation);
                OfferReply::OldVersion
            }
            Err(error) => {
                self.count_failure(&error);
                OfferReply::NoAnswer
            }
        }
    }

    fn frames(&self, scrape: Arc<Scrape>) -> impl Iterator<Item = Vec<u8>> + use<> {
        let registry = self.setup.registry.clone();
        let frames = (0..).map_while(move |number| frame(&scrape.fetched, number));
        frames.inspect(move |frame| registry.metrics.sent_bytes.inc_by(frame.len() as u64))
    }

    /// Sends the changes of a scrape to these nodes. What does not arrive is copied when its block is compared.
    pub async fn send_changes(
        self: Arc<Self>,
        key: u64,
        due: i64,
        slot: ReplicaSlot,
        nodes: Vec<String>,
        samples: Vec<(Labels, f64)>,
    ) {
        for node in nodes {
            let Some(member) = self.reachable(&node) else { continue };
            for part in samples.chunks(CHANGES_PER_MESSAGE) {
                let samples = part.iter().map(|(labels, v)| (labels.clone(), v.to_bits())).collect();
                let changes = ScrapeChanges { key: HexKey(key), due, slot: slot.0, samples };
                if let Err(error) =
                    self.setup.peers.peers.call::<StoreChanges>(&member, &changes, CALL_TIMEOUT).await
                {
                    self.count_failure(&error);
                    break;
                }
            }
        }
    }

    fn count_failure(&self, error: &CallError) {
        self.setup.registry.metrics.failed_sends.inc();
        tracing::debug!(err = error.message(), "could not pass a scrape to a peer");
    }
}
