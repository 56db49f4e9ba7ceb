//! Gathers the scrapes of many targets, and their confirmations, into one call for each peer and tick.
//!
//! Bound: the scrapes whose scrapers wait for a reply, and the confirmations of `CONFIRMATION_DELAY`.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use koios_cluster::Member;
use koios_peer_calls::CallError;
use koios_proto::peer as pb;
use koios_proto::prost::Message;
use tokio::sync::{oneshot, watch};

use super::ScrapeExchange;
use super::messages::CopyScrapes;
use crate::peer_messages::CALL_TIMEOUT;
use crate::scrape_writer::INLINE_SERIES;

const FRAME_BYTES: usize = 1 << 20;
/// A call may take one millisecond longer for each so many samples.
const SAMPLES_PER_MS: usize = 25;
/// A confirmation waits this long for scrapes to the same node. That is longer than between two calls with scrapes.
const CONFIRMATION_DELAY: Duration = Duration::from_millis(400);

/// What the scrapes of one call have in common.
#[derive(Clone, PartialEq, Eq, Hash)]
struct BatchKey {
    node: String,
    generation: u64,
    send_ms: i64,
    patience_ms: i64,
    /// The key of a large target. It travels alone, because the reply waits for all scrapes of a call.
    large: Option<u64>,
}

type Reply = Result<pb::ScrapeReply, CallError>;

#[derive(Default)]
struct Batch {
    scrapes: Vec<pb::OfferedScrape>,
    replies: Vec<oneshot::Sender<Reply>>,
    samples: usize,
}

/// What is not sent yet.
#[derive(Default)]
pub(super) struct Outbox {
    batches: HashMap<BatchKey, Batch>,
    /// By node, with a receiver of `WriterSetup::unfinished`.
    confirmed: HashMap<String, (Vec<pb::ConfirmedScrape>, watch::Receiver<()>)>,
}

impl ScrapeExchange {
    /// Sends a scrape of so many samples at `send_ms`.
    pub(super) fn send_scrape(
        self: &Arc<Self>,
        to: &Arc<Member>,
        (scrape, samples): (pb::OfferedScrape, usize),
        send_ms: i64,
        patience_ms: i64,
    ) -> oneshot::Receiver<Reply> {
        let large = (samples > INLINE_SERIES).then_some(scrape.key);
        let key = BatchKey { node: to.name.clone(), generation: to.generation, send_ms, patience_ms, large };
        let mut outbox = self.outbox.lock();
        let batch = outbox.batches.entry(key).or_insert_with_key(|key| {
            let (me, to, key) = (self.clone(), to.clone(), key.clone());
            let wait = Duration::from_millis((send_ms - self.setup.clock.now_ms()).max(0).unsigned_abs());
            self.setup.peers.net.spawn(async move {
                tokio::time::sleep(wait).await;
                let batch = me.outbox.lock().batches.remove(&key).unwrap_or_default();
                let patience_ms = patience_ms.unsigned_abs() + (batch.samples / SAMPLES_PER_MS) as u64;
                me.call(&to, batch, Duration::from_millis(patience_ms)).await;
            });
            Batch::default()
        });
        let (reply, replied) = oneshot::channel();
        batch.scrapes.push(scrape);
        batch.replies.push(reply);
        batch.samples += samples;
        replied
    }

    /// Tells a node soon that this one has stored a scrape that it has offered there.
    pub(super) fn send_confirmation(self: &Arc<Self>, to: &Arc<Member>, confirmed: pb::ConfirmedScrape) {
        match self.outbox.lock().confirmed.entry(to.name.clone()) {
            Entry::Occupied(mut waiting) => waiting.get_mut().0.push(confirmed),
            Entry::Vacant(none) => {
                let (me, to, first) = (self.clone(), to.clone(), (confirmed.key, confirmed.due));
                none.insert((vec![confirmed], self.setup.writer.unfinished.subscribe()));
                self.setup.peers.net.spawn(async move {
                    tokio::time::sleep(CONFIRMATION_DELAY).await;
                    let waiting =
                        me.outbox.lock().confirmed.get(&to.name).map(|(all, _)| (all[0].key, all[0].due));
                    if waiting == Some(first) {
                        me.call(&to, Batch::default(), CALL_TIMEOUT).await;
                    }
                });
            }
        }
    }

    async fn call(&self, to: &Member, Batch { scrapes, replies, .. }: Batch, timeout: Duration) {
        let (confirmed, _unfinished) = self.outbox.lock().confirmed.remove(&to.name).unzip();
        let peers = &self.setup.peers;
        let batch = pb::ScrapeBatch {
            node: peers.gossip.view().me.clone(),
            generation: peers.gossip.health().generation(),
            numbers_generation: to.generation,
            patience_ms: timeout.as_millis() as u32,
            scrapes,
            confirmed: confirmed.unwrap_or_default(),
        };
        let bytes = batch.encode_to_vec();
        let length = bytes.len();
        self.setup.registry.metrics.sent_bytes.inc_by(length as u64);
        let frames =
            (0..length).step_by(FRAME_BYTES).map(move |at| bytes[at..length.min(at + FRAME_BYTES)].to_vec());
        drop(batch);
        // The scraper of a reply may be gone.
        match peers.peers.stream::<CopyScrapes, _>(to, &length, futures::stream::iter(frames), timeout).await
        {
            Ok(response) => {
                replies.into_iter().zip(response.0.replies).for_each(|(to, reply)| _ = to.send(Ok(reply)))
            }
            Err(error) => replies.into_iter().for_each(|to| _ = to.send(Err(error.clone()))),
        }
    }
}
