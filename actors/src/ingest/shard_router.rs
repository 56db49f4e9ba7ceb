//! ShardRouter: distributes a batch of samples to the shards of this node.
//!
//! `koios_heads::shard_routing` decides which shard gets which series. The router's only mutable state is
//! whether it is closed, so it is a value and not an actor. The mailboxes of the shards limit how much waits.
//! It does not know other nodes: `distributor` replicates remote write to them.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures::future::join_all;
use koios_cluster::ownership::metric_origins::MetricOrigins;
use koios_heads::append_epochs::AppendEpochs;
use koios_heads::shard_routing::{RoutedWrites, ShardCount};
use koios_heads::write_failures::WriteFailures;
use koios_heads::{ExemplarWrite, ExemplarWriteResult, IngestError, ShardAffinity, ShardWriter, WriteResult};
use koios_model::metadata::MetricMetadata;
use koios_model::{Labels, METRIC_NAME, ReplicaSlot};
use koios_node_storage::HeadShards;
use koios_query::{Coordinator, OldSamples, TargetLeases};
use koios_runtime::AskError;
use koios_tsdb::{ExemplarEntry, ExemplarRejectReason, HeadDeletion, SampleEntry, SeriesKey, WalSyncer};

use super::GetWalSyncer;
use super::shard::{Append, AppendExemplars, AppendMetadata, AwaitAppends, DeleteSamples, ShardActor};
use crate::actix_ext::Mailbox;

/// Longest wait until a shard has stored and synced a batch.
const TIMEOUT: Duration = Duration::from_secs(30);

fn new_series(entry: &SampleEntry) -> Option<&Labels> {
    if let SeriesKey::New(_, labels) = &entry.series { Some(labels) } else { None }
}

/// Routes writes to the shards of this node.
#[derive(Clone)]
pub struct ShardRouter {
    /// Which metrics are scraped and pushed.
    pub origins: Arc<MetricOrigins>,
    /// Whether the shards store what they get.
    pub failures: Arc<WriteFailures>,
    shards: Vec<Mailbox<ShardActor>>,
    closed: Arc<AtomicBool>,
    epochs: Arc<AppendEpochs>,
    series_notice: Arc<ArcSwapOption<String>>,
    storage_error: Arc<ArcSwapOption<String>>,
    promises: Arc<OnceLock<(Arc<OldSamples>, Arc<TargetLeases>)>>,
    start_timestamps: bool,
}

impl ShardRouter {
    /// A router over the shards of this node, in the order of their numbers.
    pub fn new(shards: Vec<Mailbox<ShardActor>>) -> Self {
        let (origins, failures, closed, epochs, series_notice, storage_error, promises) = Default::default();
        Self {
            origins,
            failures,
            shards,
            closed,
            epochs,
            series_notice,
            storage_error,
            promises,
            start_timestamps: false,
        }
    }

    /// Has a pushed write wait until no peer leaves this node out of queries for its samples. Call it once.
    pub fn keep_promises_of(&self, coordinator: &Coordinator) {
        let _ = self.promises.set((coordinator.old_samples.clone(), coordinator.target_leases.clone()));
    }

    /// Sets whether the shards store start timestamps.
    #[must_use]
    pub fn with_start_timestamps(self, start_timestamps: bool) -> Self {
        Self { start_timestamps, ..self }
    }

    /// Sets the text that explains why this node takes no new series; `None` when it does.
    pub fn set_series_notice(&self, notice: Option<String>) {
        self.series_notice.store(notice.map(Arc::new));
    }

    /// Why this node takes no new series, with the metric and the target that have most of them.
    pub fn series_notice(&self) -> Option<Arc<String>> {
        self.series_notice.load_full()
    }

    /// The last error of the storage since the previous call, such as a full disk.
    pub fn take_storage_error(&self) -> Option<Arc<String>> {
        self.storage_error.swap(None)
    }

    /// Mailboxes of the shards.
    pub fn shards(&self) -> &[Mailbox<ShardActor>] {
        &self.shards
    }

    /// Rejects all writes from now on, because the node is shutting down.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Release);
    }

    /// Whether `close` was called.
    pub fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    fn check_open(&self) -> Result<(), IngestError> {
        if self.is_closed() { Err(IngestError::Draining) } else { Ok(()) }
    }
}

#[async_trait::async_trait]
impl HeadShards for ShardRouter {
    /// Shard of a series by its labels.
    fn shard_of(&self, slot: ReplicaSlot, labels: &Labels) -> usize {
        self.shard_count().shard_of(slot, labels)
    }

    /// Waits until all samples of writes that have begun are in the head. `oldest_since_settled` covers all others
    /// since `from`. One caller at a time.
    ///
    /// # Errors
    /// When a write takes too long or a shard does not respond.
    async fn settle(&self, from: i64) -> Result<(), IngestError> {
        self.epochs.settle(from).await?;
        // A write whose caller gave up may still be in a mailbox, or half done.
        for response in join_all(self.shards.iter().map(|s| s.ask(AwaitAppends, TIMEOUT))).await {
            response??;
        }
        Ok(())
    }

    /// Lowest timestamp of the samples that were written since `settle`, milliseconds; `i64::MAX` without any.
    fn oldest_since_settled(&self) -> i64 {
        self.epochs.oldest()
    }

    /// By how much samples of one scrape were older than others so far, milliseconds.
    fn scrape_lag(&self) -> i64 {
        self.epochs.scrape_lag()
    }

    /// Deletes samples. Returns the number of series that had such samples, once the deletion is durable.
    ///
    /// # Errors
    /// When a shard could not delete its part. It is safe to repeat the call.
    async fn delete(&self, deletion: Arc<HeadDeletion>) -> Result<u64, IngestError> {
        let requests = self.shards.iter().map(|s| s.ask(DeleteSamples(deletion.clone()), TIMEOUT));
        let mut series = 0;
        for response in join_all(requests).await {
            series += response??;
        }
        Ok(series)
    }

    async fn wal_syncers(&self, timeout: Duration) -> Result<Vec<WalSyncer>, IngestError> {
        let mut all = Vec::new();
        for shard in self.shards() {
            all.push(shard.ask(GetWalSyncer, timeout).await??);
        }
        Ok(all)
    }
}

#[async_trait::async_trait]
impl ShardWriter for ShardRouter {
    fn shard_count(&self) -> ShardCount {
        ShardCount(self.shards.len())
    }

    fn stores_start_timestamps(&self) -> bool {
        self.start_timestamps
    }

    async fn append(&self, routed: RoutedWrites) -> Result<WriteResult, IngestError> {
        self.check_open()?;
        let RoutedWrites { parts, affinity, len, oldest, newest, rejected, has_labels, .. } = routed;
        if matches!(affinity, ShardAffinity::BySource(_)) {
            self.epochs.record_scrape_lag(newest.saturating_sub(oldest));
        }
        let _running = self.epochs.begin(oldest, newest);
        // Nobody is told of a scrape, so it does not wait.
        let promises = self.promises.get().filter(|_| affinity == ShardAffinity::BySeries);
        let leased_until = promises.filter(|_| has_labels).map_or(0, |(_, leases)| {
            leases.record(parts.iter().flat_map(|(batch, _)| &batch.entries).filter_map(new_series))
        });
        let mut written = WriteResult { ids: vec![None; if has_labels { len } else { 0 }], rejected };
        let requests = parts.into_iter().enumerate().filter(|(_, (b, _))| !b.entries.is_empty()).map(
            |(shard, (mut batch, positions))| async move {
                batch.is_pushed = affinity == ShardAffinity::BySeries;
                batch.names_scraped_series = has_labels && !batch.is_pushed;
                for labels in batch.entries.iter().take_while(|_| has_labels).filter_map(new_series) {
                    self.origins.record_series(labels, batch.is_pushed);
                }
                (shard, positions, self.shards[shard].ask(Append(batch), TIMEOUT).await)
            },
        );
        let responses = join_all(requests).await;
        if let Some((old_samples, leases)) = promises {
            old_samples.announce(oldest).await;
            leases.wait(leased_until).await;
        }
        for (shard, positions, response) in responses {
            if let Ok(Err(IngestError::Storage(why))) = &response {
                self.storage_error.store(Some(Arc::new(why.clone())));
            }
            self.failures.record(matches!(
                response,
                Ok(Err(IngestError::Storage(_))) | Err(AskError::TimedOut { .. })
            ));
            written.merge(shard, &positions, response??);
        }
        // The last cut may have overtaken the batch. Its samples were then refused as too old, which makes senders drop
        // them, or they are missing from the last block.
        self.check_open()?;
        Ok(written)
    }

    async fn write_exemplars(
        &self,
        writes: Vec<ExemplarWrite>,
        affinity: ShardAffinity,
    ) -> Result<ExemplarWriteResult, IngestError> {
        self.check_open()?;
        let mut written = ExemplarWriteResult::default();
        let mut parts: Vec<(Vec<ExemplarEntry>, Vec<usize>)> = vec![Default::default(); self.shards.len()];
        for (at, w) in writes.into_iter().enumerate() {
            let (shard, series) = self.shard_count().route(w.series, affinity);
            let Some((entries, positions)) = parts.get_mut(shard) else {
                written.rejected.push((at, ExemplarRejectReason::UnknownSeries));
                continue;
            };
            entries.push(ExemplarEntry { series, exemplar: w.exemplar, has_own_time: w.has_own_time });
            positions.push(at);
        }
        let requests = parts.into_iter().enumerate().filter(|(_, (e, _))| !e.is_empty()).map(
            |(shard, (entries, positions))| async move {
                (positions, self.shards[shard].ask(AppendExemplars(entries), TIMEOUT).await)
            },
        );
        for (positions, response) in join_all(requests).await {
            let done = response??;
            written.stored += done.stored;
            written.rejected.extend(done.rejected.into_iter().map(|(i, why)| (positions[i], why)));
        }
        written.rejected.sort_unstable_by_key(|(at, _)| *at);
        Ok(written)
    }

    async fn write_metadata(&self, metadata: Vec<(String, MetricMetadata)>) -> Result<usize, IngestError> {
        self.check_open()?;
        let mut parts: Vec<Vec<(String, MetricMetadata)>> = vec![Vec::new(); self.shards.len()];
        for (name, m) in metadata {
            let shard = self.shard_of(ReplicaSlot(0), &Labels::from_pairs([(METRIC_NAME, name.as_str())]));
            parts[shard].push((name, m));
        }
        let requests = parts.into_iter().enumerate().filter(|(_, part)| !part.is_empty());
        let requests = requests.map(|(shard, part)| self.shards[shard].ask(AppendMetadata(part), TIMEOUT));
        let mut changed = 0;
        for response in join_all(requests).await {
            changed += response??;
        }
        Ok(changed)
    }
}

#[cfg(test)]
mod tests {
    use actix::Arbiter;
    use koios_heads::{HeadViews, SampleWrite, WriteKey};
    use koios_model::ManualClock;
    use koios_runtime::Tasks;
    use koios_tsdb::{HeadValue, Shard, ShardOptions};

    use super::*;
    use crate::actix_ext::Supervisor;

    #[actix::test]
    async fn a_write_that_the_shutdown_overtakes_is_to_be_sent_again() {
        let dir = tempfile::tempdir().unwrap();
        let (options, heads) = (ShardOptions::new(dir.path(), 0), Arc::new(HeadViews::new(1)));
        let actor = move |exit_guard| {
            let open = || Shard::open(options.clone(), ManualClock::at(2_000)).map(|opened| opened.0);
            ShardActor::new(0, open, &heads, Tasks::current(), exit_guard)
        };
        let mailbox = Mailbox::new("shard", 1);
        // On this thread, the shard cannot respond before the test waits.
        let supervisor = Supervisor::start(&Tasks::current(), mailbox.clone(), Arbiter::current(), actor);
        let router = ShardRouter::new(vec![mailbox]);
        let mut routed = RoutedWrites::new(router.shard_count(), 1, ShardAffinity::BySeries);
        let series = WriteKey::Labels(ReplicaSlot(0), Labels::from_pairs([(METRIC_NAME, "m")]));
        routed.add(SampleWrite { series, t: 1_000, v: HeadValue::Float(1.0) });
        let mut write = std::pin::pin!(router.append(routed));
        assert!(futures::poll!(&mut write).is_pending());
        router.close();
        assert!(matches!(write.await, Err(IngestError::Draining)));
        supervisor.stop();
    }
}
