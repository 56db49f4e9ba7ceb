//! Stores a scrape with its staleness markers, and counts what becomes of its samples.
//!
//! They are one batch, so a query sees all or none. Only the report series may follow in a second one.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use futures::future::OptionFuture;
use koios_cluster::TimeRange;
use koios_heads::local_push::{head_value, to_push_reason};
use koios_heads::shard_routing::RoutedWrites;
use koios_heads::{ExemplarWrite, IngestError, SampleWrite, SeriesId, ShardAffinity, WriteKey, WriteResult};
use koios_ledger::open_scrapes::StoredScrape;
use koios_model::{Labels, ReplicaSlot, stale_nan};
use koios_remote_api::{DropReason, PushValue};
use koios_scheduler::compute_pool::ComputeError;
use koios_scrape::ScrapeReport;
use koios_tsdb::{HeadValue, RejectReason, ReserveScrape};
use tokio::sync::OwnedMutexGuard;
use tokio::time::Sleep;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{PeerSeries, ScrapeWriter, WriterSetup, WriterState, compute};
use crate::scrape::{NO_ID, OfferResult, Origin, OwnScrape, PeerScrape, Scrape, StoredCopy};

const RELABELLED: DropReason = DropReason::intended("relabelled");
/// The series was never stored, or another scraper has continued it.
const NEEDLESS_MARKER: DropReason = DropReason::intended("needless_staleness_marker");
const FAILED: DropReason = DropReason::rejected(
    "failed_scrape",
    "the page is invalid or exceeds a limit",
    "see the error on /targets",
);
const EXPOSED_TWICE: DropReason = DropReason::rejected(
    "exposed_twice",
    "a series is twice in one scrape",
    "correct the target, or the metric_relabel_configs that make two series equal",
);
const INCONSISTENT: DropReason = DropReason::rejected(
    "inconsistent_histogram",
    "the buckets and the count of a classic histogram contradict each other",
    "correct the target, or turn off convert_classic_histograms_to_nhcb for it",
);
const NOT_WRITTEN: DropReason =
    DropReason::rejected("write_failed", "the storage did not take them", "see the log of the node");

/// What became of a scrape.
pub struct ScrapeOutcome {
    /// What the page had.
    pub report: ScrapeReport,
    /// Duration of the fetch, seconds.
    pub seconds: f64,
    /// Why the storage has not acknowledged the samples.
    pub error: Option<IngestError>,
    /// Samples that the storage rejected, by reason.
    pub refused: HashMap<RejectReason, u64>,
    /// Without an error: the times of the samples, and how much of the scrape is stored.
    pub(crate) held: Option<(TimeRange, StoredScrape)>,
}

/// One batch.
#[derive(Default)]
struct Part {
    /// The positions of samples.
    samples: Range<usize>,
    /// Further ones with their labels, because the head no longer knows their ids.
    renamed: Vec<(usize, Labels)>,
    markers: Vec<WriteKey>,
}

impl Part {
    fn len(&self) -> usize {
        self.samples.len() + self.renamed.len() + self.markers.len()
    }

    /// The position in the scrape of an entry. `None` for a marker.
    fn position(&self, entry: usize) -> Option<usize> {
        self.samples.clone().nth(entry).or_else(|| Some(self.renamed.get(entry - self.samples.len())?.0))
    }
}

/// A scrape that is being stored.
struct Storing {
    writer: OwnedMutexGuard<WriterState>,
    setup: Arc<WriterSetup>,
    scrape: Arc<Scrape>,
    reserve: Option<ReserveScrape>,
    /// The series of each sample, or `NO_ID`.
    ids: Vec<SeriesId>,
    rejected: Vec<(usize, RejectReason)>,
    renamed: Vec<(usize, Labels)>,
    refused: HashMap<RejectReason, u64>,
    /// The position of `up` if it is stored as 0, whatever the scrape says.
    down_at: Option<usize>,
}

fn marker(series: WriteKey, t: i64) -> SampleWrite {
    SampleWrite { series, t, v: stale_nan().into() }
}

impl ScrapeWriter {
    /// Stores a scrape after `pause`. Scrapes that reach a shard together share one sync of its WAL.
    ///
    /// # Errors
    /// After a panic.
    pub async fn store(
        self,
        scrape: Arc<Scrape>,
        slot: ReplicaSlot,
        pause: Option<Sleep>,
    ) -> Result<ScrapeOutcome, ComputeError> {
        let writer = self.lock().await;
        let (setup, (ids, rejected, renamed, refused)) = (writer.setup.clone(), Default::default());
        let me =
            Storing { writer, setup, scrape, reserve: None, ids, rejected, renamed, refused, down_at: None };
        let (me, (first, stored)) = Box::new(me).compute(move |me| me.begin(slot)).await?;
        let reports = Part { samples: first.samples.end..me.ids.len(), ..Part::default() };
        let (mut me, written) = me.write(first, pause).await?;
        me.count_left_out();
        me.writer.is_full = me.refused.contains_key(&RejectReason::SeriesLimit);
        me.down_at = (written.is_err() || me.writer.is_full).then_some(reports.samples.start);
        let (me, reported) = me.write(reports, None).await?;
        let is_written = written.is_ok();
        let (mut me, times) = me.compute(move |me| is_written.then(|| me.note_series())).await?;
        let error = written.and(reported).err();
        let held = times.filter(|_| error.is_none()).map(|times| (times, me.with_refusals(stored)));
        if let Some((_, stored)) = held {
            me.write_exemplars().await;
            me.reply(stored);
        }
        let (report, seconds) = (me.scrape.report.clone(), me.scrape.seconds);
        Ok(ScrapeOutcome { report, seconds, error, refused: me.refused, held })
    }

    /// Writes staleness markers for all series, because the target is gone or goes on elsewhere. Scrapes are stored during `pause`,
    /// and their series get no marker.
    ///
    /// # Errors
    /// After a panic, or when the storage does not take them.
    pub async fn end(
        self,
        at: i64,
        pause: Option<Sleep>,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        let mut writer = self.clone().lock().await;
        let mut ended = writer.live().take();
        if let Some(pause) = pause {
            drop(writer);
            pause.await;
            writer = self.lock().await;
        }
        let (setup, count) = (writer.setup.clone(), ended.len());
        let (writer, routed) = compute(&setup.pool, count, writer, move |writer| {
            let affinity = ShardAffinity::BySource(writer.target.key);
            let mut routed = RoutedWrites::new(writer.setup.router.shard_count(), count, affinity);
            writer.live().remove_from(&mut ended);
            ended.into_iter().for_each(|id| routed.add(marker(WriteKey::Id(id), at)));
            routed
        })
        .await?;
        let count = routed.len as u64;
        let written = setup.router.append(routed).await;
        let (reason, dropped) = written
            .as_ref()
            .map_or((NOT_WRITTEN, count), |written| (NEEDLESS_MARKER, written.rejected.len() as u64));
        setup.account.count(count, count - dropped, 0);
        setup.account.count_dropped(reason, dropped, Some((at, at)), || writer.target.labels.to_string());
        Ok(written.map(drop)?)
    }
}

impl Storing {
    async fn compute<T: Send + 'static>(
        self: Box<Self>,
        step: impl FnOnce(&mut Self) -> T + Send + 'static,
    ) -> Result<(Box<Self>, T), ComputeError> {
        let (setup, series) = (self.setup.clone(), self.scrape.samples.len().max(self.writer.series_count()));
        compute(&setup.pool, series, self, |me| step(me)).await
    }

    /// Returns the first batch, and what its markers stand for.
    fn begin(&mut self, slot: ReplicaSlot) -> (Part, StoredScrape) {
        let (scrape, target) = (&*self.scrape, self.writer.target.key);
        let live = self.writer.live();
        self.reserve =
            (slot.0 > 0).then_some(ReserveScrape { target, slot, t: scrape.due, previous: live.due });
        self.ids = scrape.ids().collect();
        let mut markers = Vec::from_iter(live.ended(scrape, &self.setup.heads).into_iter().map(WriteKey::Id));
        let mut stored = StoredScrape { refused: 0, previous: live.due, has_markers: !markers.is_empty() };
        if let Some((previous, ended)) = scrape.of_peer().and_then(|peer| peer.ended.as_ref()) {
            stored.previous = stored.previous.max(*previous);
            markers.extend(ended.iter().map(|labels| WriteKey::Labels(ReplicaSlot(0), labels.clone())));
        }
        // Only new series can be refused because of their number. `up` must show that, so it is written after them.
        let later = if self.ids.contains(&NO_ID) { scrape.reports } else { 0 };
        (Part { samples: 0..self.ids.len() - later, renamed: Vec::new(), markers }, stored)
    }

    fn routed(&self, part: &Part) -> RoutedWrites {
        let (scrape, affinity) = (&*self.scrape, ShardAffinity::BySource(self.writer.target.key));
        let mut routed = RoutedWrites::new(self.setup.router.shard_count(), part.len(), affinity);
        let write = |at: usize, series: WriteKey| {
            let sample = &scrape.samples[at];
            let v = if self.down_at == Some(at) { HeadValue::Float(0.0) } else { head_value(&sample.v) };
            SampleWrite { series, t: sample.t, v: v.with_start(sample.start) }
        };
        for at in part.samples.clone() {
            match (&scrape.series[at], &scrape.samples[at]) {
                // A call of its own keeps the usual sample in registers.
                (WriteKey::Id(id), &koios_remote_api::PushSample { t, v: PushValue::Float(v), start: 0 })
                    if self.down_at.is_none() =>
                {
                    routed.add(SampleWrite { series: WriteKey::Id(*id), t, v: HeadValue::Float(v) });
                }
                (series, _) => routed.add(write(at, series.clone())),
            }
        }
        for (at, labels) in &part.renamed {
            routed.add(write(*at, WriteKey::Labels(ReplicaSlot(0), labels.clone())));
        }
        part.markers.iter().for_each(|series| routed.add(marker(series.clone(), scrape.due)));
        routed.with_reserve(self.reserve)
    }

    /// Writes a batch. If the head no longer knows the id of a series, its sample is written again with labels.
    async fn write(
        mut self: Box<Self>,
        mut part: Part,
        mut pause: Option<Sleep>,
    ) -> Result<(Box<Self>, Result<(), IngestError>), ComputeError> {
        while part.len() > 0 {
            let (me, (routed, sent)) = self.compute(move |me| (me.routed(&part), part)).await?;
            // No work is left after the pause, so the scrapes of a tick reach their shard before it begins a sync.
            OptionFuture::from(pause.take()).await;
            match me.setup.router.append(routed).await {
                Ok(written) => (self, part) = me.compute(move |me| me.take_result(sent, &written)).await?,
                Err(e) => {
                    me.count_dropped(NOT_WRITTEN, sent.len() as u64);
                    return Ok((me, Err(e)));
                }
            }
        }
        Ok((self, Ok(())))
    }

    /// Notes ids and counts the samples, but for those that are written again. Returns these.
    fn take_result(&mut self, part: Part, written: &WriteResult) -> Part {
        for (entry, id) in written.ids.iter().enumerate() {
            if let Some((at, id)) = part.position(entry).zip(*id) {
                self.ids[at] = id;
            }
        }
        let (mut again, mut needless, before) = (Part::default(), 0, self.rejected.len());
        for &(entry, why) in &written.rejected {
            let Some(at) = part.position(entry) else {
                needless += 1;
                continue;
            };
            if why == RejectReason::UnknownRef {
                self.ids[at] = NO_ID;
                if let Some(labels) = self.writer.labels_at(&self.scrape, at) {
                    again.renamed.push((at, labels));
                    continue;
                }
            }
            self.rejected.push((at, why));
            *self.refused.entry(why).or_default() += 1;
        }
        let account = &self.setup.account;
        for run in self.rejected[before..].chunk_by(|a, b| a.1 == b.1) {
            let times = run.iter().map(|(at, _)| self.scrape.samples[*at].t);
            let labels = || self.writer.labels_at(&self.scrape, run[0].0);
            let example = || labels().unwrap_or_else(|| self.writer.target.labels.clone()).to_string();
            account.count_dropped(
                to_push_reason(run[0].1),
                run.len() as u64,
                times.clone().min().zip(times.max()),
                example,
            );
        }
        self.count_dropped(NEEDLESS_MARKER, needless);
        let stored = (part.len() - written.rejected.len()) as u64;
        account.count(stored + (self.rejected.len() - before) as u64, stored, 0);
        self.renamed.extend(part.renamed);
        again
    }

    /// Counts the exposed samples that were not offered to the storage. Skipped new series are refused for the same reason
    /// as those that were offered.
    fn count_left_out(&mut self) {
        let (report, Some(own)) = (&self.scrape.report, self.scrape.own()) else { return };
        if report.up {
            self.count_dropped(RELABELLED, report.scraped - report.post_relabel);
            self.count_dropped(EXPOSED_TWICE, report.duplicates);
            self.count_dropped(INCONSISTENT, report.inconsistent);
        } else {
            self.count_dropped(FAILED, report.scraped);
        }
        if let Some((samples, example)) = &own.skipped {
            let why = self.refused.keys().copied().find(|why| why.refuses_series());
            let why = why.unwrap_or(RejectReason::NoMemory);
            self.setup.series_limit.count_refused(why, example, *samples);
            *self.refused.entry(why).or_default() += samples;
            self.count_dropped(to_push_reason(why).into(), if report.up { *samples } else { 0 });
        }
    }

    fn count_dropped(&self, reason: DropReason, samples: u64) {
        if samples > 0 {
            let (account, t) = (&self.setup.account, self.scrape.due);
            account.count(samples, 0, 0);
            account.count_dropped(reason, samples, Some((t, t)), || self.writer.target.labels.to_string());
        }
    }

    /// Makes it the last scrape of the writer. Returns the times of its stored samples.
    fn note_series(&mut self) -> TimeRange {
        let scrape = self.scrape.clone();
        self.rejected.sort_unstable_by_key(|(at, _)| *at);
        match &scrape.origin {
            Origin::Own(own) => self.note_own(own),
            Origin::Peer(peer) => self.note_of_peer(peer),
        }
        self.writer.live().replace(&scrape, &self.ids);
        let times = scrape.samples.iter().map(|sample| sample.t).enumerate();
        let others = times.filter(|(at, t)| *t != scrape.due && self.rejection(*at).is_none());
        let (from, until) =
            others.fold((scrape.due, scrape.due), |(from, until), (_, t)| (from.min(t), until.max(t)));
        TimeRange { from, until }
    }

    fn rejection(&self, at: usize) -> Option<RejectReason> {
        self.rejected.binary_search_by_key(&at, |(at, _)| *at).ok().map(|found| self.rejected[found].1)
    }

    fn note_own(&mut self, own: &OwnScrape) {
        let (offers, previous) = (own.offers.lock(), self.writer.live().due);
        let copies = offers.iter().filter_map(|(node, result)| match result {
            OfferResult::Stored(copy) => Some((node, copy)),
            _ => None,
        });
        for (node, copy) in copies.clone() {
            let is_node =
                |peer: &mut PeerSeries| peer.generation == node.generation && peer.node == node.name;
            let known = self.writer.peers.extract_if(.., is_node).next();
            let mut peer = known.unwrap_or_else(|| PeerSeries::new(&node.name, node.generation, previous));
            peer.due = self.scrape.due;
            peer.learn(&self.ids, &copy.ids);
            if let Some(families) = &own.families {
                peer.families = copy.has_metadata.then(|| families.hash());
            }
            self.writer.peers.push(peer);
        }
        self.writer.peers.retain(|peer| peer.due >= previous);

        let is_on_peer = |at: usize| {
            copies.clone().any(|(_, copy)| {
                copy.ids
                    .binary_search_by_key(&at, |(at, _)| *at)
                    .is_ok_and(|found| copy.ids[found].1 != NO_ID)
            })
        };
        let Some(mut parser) = self.writer.parser.take() else { return };
        for (at, labels) in self.scrape.named().chain(self.renamed.iter().map(|(at, labels)| (*at, labels))) {
            let id = Some(self.ids[at]).filter(|id| *id != NO_ID);
            parser.state.set_reference(own.indexes[at], labels, id.map(|id| id.0));
            if self.rejection(at).is_some_and(RejectReason::refuses_series) && !is_on_peer(at) {
                parser.state.forget(own.indexes[at], labels);
            }
        }
        self.writer.parser = Some(parser);
    }

    fn note_of_peer(&mut self, peer: &PeerScrape) {
        let writer = &mut *self.writer;
        writer.parser = None;
        match &mut writer.peers[..] {
            [only] if only.generation == peer.generation && only.node == peer.node => {
                only.due = self.scrape.due
            }
            _ => writer.peers = vec![PeerSeries::new(&peer.node, peer.generation, self.scrape.due)],
        }
        let Some((hash, sent)) = &peer.families else { return };
        if let Some(sent) = sent {
            writer.peer_families = Some((*hash, sent.clone()));
        }
        if let Some((_, families)) = writer.peer_families.as_ref().filter(|(known, _)| known == hash) {
            writer.families.lock().update(families.clone());
        }
    }

    /// A sample does not count as refused if its series has another value at that time.
    fn with_refusals(&self, stored: StoredScrape) -> StoredScrape {
        let refused = self.rejected.iter().filter(|(_, why)| *why != RejectReason::Duplicate);
        let refused =
            refused.fold(0, |digest, (at, _)| xxh3_64_with_seed(&(*at as u64).to_le_bytes(), digest) | 1);
        StoredScrape { refused, ..stored }
    }

    /// Tells the peer that has made the scrape.
    fn reply(&self, stored: StoredScrape) {
        let Some(peer) = self.scrape.of_peer() else { return };
        let ids = self.scrape.named().map(|(at, _)| (at, self.ids[at])).collect();
        let hashes = peer.families.as_ref().zip(self.writer.peer_families.as_ref());
        let copy =
            StoredCopy { stored, ids, has_metadata: hashes.is_some_and(|(sent, known)| sent.0 == known.0) };
        if let Some(reply) = peer.reply.lock().take() {
            // If it waits no longer, it does not count this copy.
            let _ = reply.send(copy);
        }
    }

    /// Writes the exemplars of a scrape after its samples, because exemplars need existing series.
    async fn write_exemplars(&mut self) {
        let exemplars = self.scrape.exemplars.iter().filter(|(at, ..)| self.ids[*at] != NO_ID).cloned();
        let writes = Vec::from_iter(exemplars.map(|(at, exemplar, has_own_time)| ExemplarWrite {
            series: WriteKey::Id(self.ids[at]),
            exemplar,
            has_own_time,
        }));
        if !writes.is_empty() {
            let (target, affinity) =
                (&self.writer.target.labels, ShardAffinity::BySource(self.writer.target.key));
            match self.setup.router.write_exemplars(writes, affinity).await {
                // Exemplars are off, or the target exposes old ones. That is normal and not worth a message per scrape.
                Ok(written) => written.rejected.first().into_iter().for_each(|(_, why)| {
                    tracing::debug!(%target, refused = written.rejected.len(), reason = %why, "exemplars rejected");
                }),
                Err(e) => return tracing::warn!(%target, err = %e, "exemplars not stored"),
            }
        }
        let due = self.scrape.due;
        if let Some(parser) = self.writer.parser.as_mut().filter(|parser| parser.due == due) {
            parser.state.set_exemplars_stored();
        }
    }
}
