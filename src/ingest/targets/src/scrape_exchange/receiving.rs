//! Answers the calls of peers about scrapes.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use koios_model::{MemoryUse, ReplicaSlot};
use koios_peer_calls::{CallRefusal, Frames, PeerCalls, Protobuf};
use koios_placement::scrape_turns::{OfferReply, Progress};
use koios_proto::peer::{self as pb, ScrapeVerdict};
use koios_proto::prost::Message;
use tokio::sync::oneshot;

use super::messages::{CopyScrapes, InquireScrape, Inquiry, decode_scrape, decode_stored, encode_copy};
use super::{ScrapeExchange, SharedTurns, Substitution};
use crate::scrape::StoredCopy;

/// A longer batch is decoded on the compute pool, bytes. One of this length takes a millisecond, or some if its series are new.
const INLINE_BYTES: usize = 128 << 10;
/// The memory that a batch gets in any case, bytes: enough for the numbered samples of the largest page.
const USUAL_BYTES: u64 = 16 << 20;
/// A scrape of known series takes at most this many times the bytes of its page.
const USUAL_PAGES: u64 = 8;

/// What tells when a scrape is stored, or why it is not taken.
type OfferAnswer = Result<oneshot::Receiver<StoredCopy>, ScrapeVerdict>;

impl ScrapeExchange {
    /// Answers the peers.
    pub fn register(self: &Arc<Self>, calls: &PeerCalls) {
        let exchange = self.clone();
        calls.register::<InquireScrape, _>(move |inquiry| {
            std::future::ready(Ok(exchange.answer_inquiry(&inquiry)))
        });
        let exchange = self.clone();
        calls.register_stream::<CopyScrapes, _>(move |length, frames| {
            exchange.clone().answer_batch(length, frames)
        });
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

    /// Answers when the scrapes are in the WAL, or when most of the caller's time is over.
    async fn answer_batch(
        self: Arc<Self>,
        length: usize,
        mut frames: Frames,
    ) -> Result<Protobuf<pb::ScrapeReplies>, CallRefusal> {
        let memory = self.setup.memory.request_beyond(USUAL_BYTES);
        memory.add(2 * length as u64).map_err(CallRefusal::failed)?;
        let mut bytes = Vec::new();
        while let Some(frame) = frames.next().await?.filter(|frame| bytes.len() + frame.len() <= length) {
            bytes.extend(frame);
        }
        if bytes.len() < length {
            return Err(CallRefusal::failed("a frame of the scrapes is missing"));
        }
        let pool = &self.setup.writer.pool;
        let me = self.clone();
        let take = move || me.take_batch(&bytes);
        let (taken, patience) = if length <= INLINE_BYTES {
            take()?
        } else {
            pool.run(take).await.map_err(CallRefusal::failed)??
        };
        let mut deadline = std::pin::pin!(tokio::time::sleep(patience * 3 / 4));
        let mut replies = Vec::with_capacity(taken.len());
        for taken in taken {
            replies.push(match taken {
                Ok(stored) => tokio::select! {
                    biased;
                    copy = stored => copy.map(|copy| encode_copy(&copy)).unwrap_or_default(),
                    () = &mut deadline => pb::ScrapeReply::default(),
                },
                Err(verdict) => pb::ScrapeReply { verdict: verdict.into(), ..Default::default() },
            });
        }
        Ok(Protobuf(pb::ScrapeReplies { replies }))
    }

    /// Also returns how long the caller waits.
    fn take_batch(&self, bytes: &[u8]) -> Result<(Vec<OfferAnswer>, Duration), CallRefusal> {
        let batch = pb::ScrapeBatch::decode(bytes).map_err(CallRefusal::failed)?;
        let is_in_zone = self.is_in_zone(&batch.node);
        let mut open = self.setup.ledger.open_scrapes();
        for (confirmed, stored) in batch.confirmed.iter().filter_map(|c| Some((c, c.stored?))) {
            open.confirm(
                confirmed.key,
                confirmed.due,
                decode_stored(stored),
                is_in_zone && !confirmed.is_in_other_zone,
            );
        }
        drop(open);
        // A node that is replaying its WAL would store nothing.
        let is_open = self.setup.writer.heads.all().is_ok();
        let take =
            |offered| if is_open { self.take_scrape(&batch, offered) } else { Err(ScrapeVerdict::Declined) };
        let taken = batch.scrapes.iter().map(take).collect();
        Ok((taken, Duration::from_millis(batch.patience_ms.into())))
    }

    fn take_scrape(&self, batch: &pb::ScrapeBatch, offered: &pb::OfferedScrape) -> OfferAnswer {
        let clock = &self.setup.clock;
        let running_ms = ((clock.mono_ns() - self.started_ns) / 1_000_000) as i64;
        if offered.due < clock.now_ms() - running_ms || offered.slot >= ReplicaSlot::MAX.into() {
            return Err(ScrapeVerdict::Declined);
        }
        let shared =
            self.find(offered.key).or_else(|| self.substitute(offered)).ok_or(ScrapeVerdict::NoTarget)?;
        // The scraper would wait here in vain. A substitute may be quicker.
        if shared.turns.lock().is_storage_behind(clock.now_ms()) {
            return Err(ScrapeVerdict::Declined);
        }
        let generation = self.setup.peers.gossip.health().generation();
        let decoded =
            decode_scrape(&self.setup.writer, generation, (batch, offered), self.memory_for(&shared));
        let decoded = decoded.map_err(|why| {
            tracing::debug!(job = offered.job, err = %why, "could not take the scrape of a peer");
            ScrapeVerdict::Declined
        })?;
        let (scrape, stored) = decoded.ok_or(ScrapeVerdict::NeedsLabels)?;
        let slot = ReplicaSlot(offered.slot as u8);
        let reply = shared.turns.lock().answer_offer(
            clock.now_ms(),
            offered.due,
            &batch.node,
            slot,
            Arc::new(scrape),
        );
        shared.changed.notify_one();
        match reply {
            OfferReply::Taken => Ok(stored),
            OfferReply::Superseded => Err(ScrapeVerdict::Superseded),
            OfferReply::Offering => Err(ScrapeVerdict::Offering),
            OfferReply::NoTarget => Err(ScrapeVerdict::NoTarget),
            OfferReply::Declined | OfferReply::OldVersion | OfferReply::NoAnswer => {
                Err(ScrapeVerdict::Declined)
            }
        }
    }

    /// A scrape of the usual size is taken even when memory is short.
    fn memory_for(&self, shared: &SharedTurns) -> MemoryUse {
        self.setup.memory.request_beyond(USUAL_PAGES * shared.usual_bytes.load(Ordering::Relaxed))
    }

    /// Begins to take the scrapes of a target that this node knows and does not hold.
    fn substitute(&self, offered: &pb::OfferedScrape) -> Option<Arc<SharedTurns>> {
        let target = self.setup.registry.known_target(&offered.job, offered.key, offered.due)?;
        let shared = self.open(&target);
        let substitution = Substitution { target, _turns: shared.clone() };
        self.substitutions.lock().entry(offered.job.clone()).or_default().push(substitution);
        Some(shared)
    }
}
