//! Remote write and large batches, with the actor of a real shard.

use std::sync::Arc;

use koios_cluster::{Liveness, Member, NodeRecord, TimeRange};
use koios_distributor::ha_tracker::HaElections;
use koios_distributor::ha_tracker::holders::{PairHolders, PairMessage};
use koios_distributor::replica_client::to_peer;
use koios_distributor::{LocalReplicaWriter, ReplicaClient};
use koios_heads::LocalPush;
use koios_heads::large_append::PART;
use koios_heads::limits::replica_limits;
use koios_model::{Labels, ManualClock, MatchType, Matcher, ReplicaSlot, RequestMemory};
use koios_peer_calls::ReplicaWriter;
use koios_remote_api::replication::{CopySource, PeerNumbers, ReceivedCopy};
use koios_remote_api::{
    PushBatch, PushError, PushOutcome, PushRejectReason, PushSample, PushSeries, PushValue, SeriesCache,
    WriteBackend,
};
use koios_tsdb::{AppendBatch, SampleEntry, SeriesKey, Shard, ShardOptions};
use parking_lot::Mutex;

use super::shard::tests::{TIMEOUT, start};
use super::{Append, ShardRouter, Truncate};

#[actix::test]
async fn a_cached_series_that_the_head_has_removed_is_created_again() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), ManualClock::at(9000));
    let (shard, _) = Shard::open(ShardOptions::new(dir.path(), 0), clock.clone()).unwrap();
    let (view, (mailbox, stop)) = (shard.view(), start(shard));
    let cache = Arc::new(SeriesCache::new(clock));
    let local = LocalPush::new(ShardRouter::new(vec![mailbox.clone()]), cache.clone(), Arc::default());
    let batch = |times: [i64; 3]| {
        let series = |name, samples| PushSeries::new(Labels::from_pairs([("__name__", name)]), samples);
        let samples = times.map(|t| PushSample { t, v: PushValue::Float(1.0), start: 0 }).into();
        Arc::new(PushBatch {
            series: vec![series("a", 0..2), series("b", 2..3)],
            samples,
            ..PushBatch::default()
        })
    };
    let ids = || Vec::from_iter(cache.identify(&batch([0; 3]).series).into_iter().map(|(_, id)| id));
    assert_eq!(local.push(batch([10, 20, 3000])).await, Ok(PushOutcome::default()));
    assert_eq!(ids(), [Some(1), Some(2)]);
    drop(mailbox.ask(Truncate::Before(2000), TIMEOUT).await.unwrap().unwrap());
    let rejected = local.push(batch([30, 4000, 40])).await.unwrap().rejected;
    assert_eq!(rejected, [0, 2].map(|number| (number, PushRejectReason::TooOld)));
    assert_eq!((ids(), view.stats().series, view.time_range()), (vec![Some(3), Some(2)], 2, (3000, 4000)));
    stop();
}

#[actix::test]
async fn small_and_large_scrapes_mark_their_series() {
    use koios_heads::shard_routing::RoutedWrites;
    use koios_heads::{SampleWrite, ShardAffinity, ShardWriter, WriteKey};

    let dir = tempfile::tempdir().unwrap();
    let (shard, _) = Shard::open(ShardOptions::new(dir.path(), 0), ManualClock::at(9000)).unwrap();
    let (view, (mailbox, stop)) = (shard.view(), start(shard));
    let router = ShardRouter::new(vec![mailbox]);
    for (size, affinity) in [
        (1, ShardAffinity::BySeries),
        (2, ShardAffinity::BySource(0)),
        (2 * PART, ShardAffinity::BySource(0)),
    ] {
        let mut routed = RoutedWrites::new(router.shard_count(), size, affinity);
        for n in 0..size {
            let labels = Labels::from_pairs([("__name__", format!("m_{size}_{n}"))]);
            routed.add(SampleWrite {
                series: WriteKey::Labels(ReplicaSlot::PUSHED, labels),
                t: 1000,
                v: 1.0.into(),
            });
        }
        router.append(routed).await.unwrap();
    }
    assert_eq!(
        koios_tsdb::FoundSeries::new(vec![view], &[], koios_chunk::Window::ALL).scraped(),
        2 + 2 * PART
    );
    stop();
}

fn peer() -> Member {
    let gossip = ([127, 0, 0, 1], 1).into();
    let record = NodeRecord::new("z", gossip, gossip);
    Member { name: "n1".into(), generation: 1, gossip, liveness: Liveness::Alive, record }
}

struct NoHolders;

#[async_trait::async_trait]
impl PairHolders for NoHolders {
    async fn exchange(
        &self,
        _: u64,
        _: &(dyn Fn() -> PairMessage + Sync),
    ) -> Result<Vec<PairMessage>, PushError> {
        Ok(Vec::new())
    }
}

/// A connection to a writer. It notes how many samples of each message had labels, and how many had numbers.
struct Link(LocalReplicaWriter, Mutex<Vec<(usize, usize)>>);

#[async_trait::async_trait]
impl ReplicaClient for Link {
    async fn answers(&self, _: &Member) -> bool {
        true
    }

    async fn write(&self, _: &Member, batch: Vec<u8>, one_zone: bool) -> Result<Vec<u8>, PushError> {
        let copy = ReceivedCopy::read(&batch, &replica_limits(), &self.0.shards.cache).unwrap();
        self.1.lock().push((copy.labelled.samples.len(), copy.samples.len()));
        Ok(self.0.write(batch, one_zone).await.unwrap())
    }

    fn is_ejected(&self, _: &Member) -> bool {
        false
    }
}

#[actix::test]
async fn labels_travel_once_and_again_after_a_cut() {
    let (dir, clock) = (tempfile::tempdir().unwrap(), ManualClock::at(9000));
    let (shard, _) = Shard::open(ShardOptions::new(dir.path().join("head"), 0), clock.clone()).unwrap();
    let (view, (mailbox, stop)) = (shard.view(), start(shard));
    let cache = || Arc::new(SeriesCache::new(clock.clone()));
    let shards = LocalPush::new(ShardRouter::new(vec![mailbox.clone()]), cache(), Arc::default());
    let writer = LocalReplicaWriter {
        disk_hangs: Arc::default(),
        local: Arc::new(shards.clone()),
        elections: Arc::new(HaElections::new(
            Arc::new(shards.clone()),
            Arc::new(NoHolders),
            Default::default(),
            clock.clone(),
            1000,
        )),
        shards,
        ledger: koios_ledger::SharedLedger::open(dir.path(), 0),
        publish_ledger: Arc::new(|| ()),
        clock: clock.clone(),
        memory: RequestMemory::unlimited(),
    };
    let (link, numbers) = (Link(writer, Mutex::default()), Arc::new(PeerNumbers::new(cache())));
    let send = async |names: [&str; 2], times: [i64; 2], one_zone: bool| {
        let series =
            |at: u32| PushSeries::new(Labels::from_pairs([("__name__", names[at as usize])]), at..at + 1);
        let samples = times.map(|t| PushSample { t, v: PushValue::Float(1.0), start: 0 }).into();
        let batch = PushBatch { series: vec![series(0), series(1)], samples, ..PushBatch::default() };
        let source = CopySource::by_numbers(Arc::new(batch), numbers.clone());
        to_peer(&link, &peer(), &source, &[0, 1], &[], one_zone).await.unwrap().rejected
    };
    assert_eq!(send(["a", "b"], [10, 2500], false).await, []);
    assert_eq!(send(["a", "b"], [20, 3000], true).await, []);
    let declared = link.0.ledger.lock().declared().zone;
    assert_eq!(declared, [TimeRange { from: 20, until: 3000 }]);
    drop(mailbox.ask(Truncate::Before(2000), TIMEOUT).await.unwrap().unwrap());
    assert_eq!(send(["a", "b"], [4000, 30], false).await, [(1, PushRejectReason::TooOld)]);
    assert_eq!(send(["a", "c"], [40, 5000], false).await, [(0, PushRejectReason::TooOld)]);
    assert_eq!(*link.1.lock(), [(2, 0), (0, 2), (0, 2), (1, 0), (1, 1)]);
    assert_eq!((view.stats().series, view.time_range().1), (3, 5000));
    stop();
}

fn batch(name: &str, series: usize) -> AppendBatch {
    let entry = |i: usize| SampleEntry {
        series: SeriesKey::New(
            ReplicaSlot(0),
            Labels::from_pairs([("__name__", name), ("i", &i.to_string())]),
        ),
        t: 1_000,
        v: 1.0.into(),
    };
    AppendBatch { entries: (0..series).map(entry).collect(), ..AppendBatch::default() }
}

#[actix::test]
async fn small_batches_pass_large_ones_which_appear_as_a_whole() {
    let dir = tempfile::tempdir().unwrap();
    let (shard, _) = Shard::open(ShardOptions::new(dir.path(), 0), ManualClock::at(2_000)).unwrap();
    let view = shard.view();
    let seen = |name: &str| {
        let named = Matcher::new(MatchType::Equal, "__name__", name).unwrap();
        view.select(&[named], 0, 5_000).unwrap().len()
    };
    let (mailbox, stop) = start(shard);
    let size = 40 * PART + 1;
    let appends = ["large", "second"].map(|name| {
        let (mailbox, large) = (mailbox.clone(), batch(name, size));
        actix::spawn(async move { mailbox.ask(Append(large), TIMEOUT).await })
    });
    while mailbox.depth() < 2 {
        tokio::task::yield_now().await;
    }
    let mut passed = 0;
    while seen("large") == 0 {
        mailbox.ask(Append(batch(&format!("small_{passed}"), 1)), TIMEOUT).await.unwrap().unwrap();
        assert_eq!(seen(&format!("small_{passed}")), 1, "readable at once");
        assert!([0, size].contains(&seen("large")), "a part of a batch is visible");
        passed += 1;
    }
    assert!(passed > 1, "the small batches waited for the large one");
    for append in appends {
        let appended = append.await.unwrap().unwrap().unwrap();
        assert_eq!((appended.refs.len(), appended.rejected.len()), (size, 0));
    }
    assert_eq!((seen("large"), seen("second")), (size, size));
    stop();
}
