//! Answers the calls of peers about scrapes.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_model::ReplicaSlot;
use koios_peer_calls::{CallRefusal, Frames, PeerCalls};
use koios_placement::scrape_turns::{OfferReply, Progress};

use super::messages::{FetchChanges, InquireScrape, Inquiry, OfferHeader, OfferResponse, OfferScrape};
use super::shared_turns::Partner;
use super::{Scrape, ScrapeExchange, SharedTurns, Substitution};

fn checked_slot(number: u8) -> Result<ReplicaSlot, CallRefusal> {
    if number < ReplicaSlot::MAX {
        Ok(ReplicaSlot(number))
    } else {
        Err(CallRefusal::failed(format!("slot {number} does not exist")))
    }
}

impl ScrapeExchange {
    /// Answers the peers.
    pub fn register(self: &Arc<Self>, calls: &PeerCalls) {
        let exchange = self.clone();
        calls.register::<InquireScrape, _>(move |inquiry| {
            std::future::ready(Ok(exchange.answer_inquiry(&inquiry)))
        });
        let exchange = self.clone();
        calls.register_stream::<OfferScrape, _>(move |header, frames| {
            exchange.clone().answer_offer(header, frames)
        });
        let exchange = self.clone();
        calls.register::<FetchChanges, _>(move |request| exchange.clone().answer_changes(request));
    }

    fn answer_inquiry(&self, inquiry: &Inquiry) -> Progress {
        let Some(shared) = self.find(inquiry.key.0) else { return Progress::None };
        let is_connected = shared.contact.lock().is_connected();
        let peer = (inquiry.turn, inquiry.from.as_str());
        let progress =
            shared.turns.lock().answer_inquiry(self.setup.clock.now_ms(), inquiry.due, peer, is_connected);
        shared.changed.notify_one();
        progress
    }

    async fn answer_offer(
        self: Arc<Self>,
        header: OfferHeader,
        frames: Frames,
    ) -> Result<OfferResponse, CallRefusal> {
        let slot = checked_slot(header.slot)?;
        let usual_bytes =
            self.find(header.key.0).map_or(0, |shared| shared.usual_bytes.load(Ordering::Relaxed));
        let fetched = header.read_scrape(frames, self.setup.memory.request_beyond(usual_bytes * 2)).await?;
        let running_ms = ((self.setup.clock.mono_ns() - self.started_ns) / 1_000_000) as i64;
        if header.due < self.setup.clock.now_ms() - running_ms {
            return Ok(OfferResponse { reply: OfferReply::Declined, is_continued: false });
        }
        let Some(shared) = self.find(header.key.0).or_else(|| self.substitute(&header)) else {
            return Ok(OfferResponse { reply: OfferReply::NoTarget, is_continued: false });
        };
        let now_ms = self.setup.clock.now_ms();
        let is_continued = shared.is_continued(header.due, &fetched);
        // The scraper would wait here for staleness markers. A substitute may have them.
        if !header.is_continued && shared.turns.lock().is_storage_behind(now_ms) {
            return Ok(OfferResponse { reply: OfferReply::Declined, is_continued });
        }
        let scraper = Partner { node: header.from.clone(), is_continued: header.is_continued };
        let scrape = Arc::new(Scrape::of_peer(fetched, is_continued, scraper));
        let reply = shared.turns.lock().answer_offer(now_ms, header.due, &header.from, slot, scrape);
        shared.changed.notify_one();
        Ok(OfferResponse { reply, is_continued })
    }

    /// Begins to take the scrapes of a target that this node knows and does not hold.
    fn substitute(&self, header: &OfferHeader) -> Option<Arc<SharedTurns>> {
        let target = self.setup.registry.known_target(&header.job, header.key.0, header.due)?;
        let shared = self.open(&target);
        let substitution = Substitution { target, _turns: shared.clone() };
        self.substitutions.lock().entry(header.job.clone()).or_default().push(substitution);
        Some(shared)
    }
}
