//! Stores the copies of samples that peers received, and the samples of the HA pairs that this node owns.

use std::sync::Arc;

use koios_cluster::UnreplicatedTracker;
use koios_heads::limits::replica_limits;
use koios_model::{Clock, RequestMemory};
use koios_peer_calls::{CallRefusal, ReplicaWriter};
use koios_remote_api::ha_pairs::Sender;
use koios_remote_api::replica_messages::write_outcome;
use koios_remote_api::replication::ReceivedCopy;
use koios_remote_api::{PushOutcome, WriteBackend};
use parking_lot::Mutex;

use super::distributor::declare_unreplicated;
use super::ha_tracker::HaElections;
use super::local_push::LocalPush;

/// The receiving side of the writes between nodes.
pub struct LocalReplicaWriter {
    /// This node's shards, behind the limits on series.
    pub local: Arc<dyn WriteBackend>,
    /// The same shards, for series that they have already.
    pub shards: LocalPush,
    /// The HA pairs that this node owns.
    pub elections: Arc<HaElections>,
    /// Time ranges of which only this node's zone has a copy.
    pub zone_unreplicated: Arc<Mutex<UnreplicatedTracker>>,
    /// Publishes those ranges to the peers at once.
    pub publish_unreplicated: Arc<dyn Fn() + Send + Sync>,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
    /// Memory that requests share.
    pub memory: Arc<RequestMemory>,
}

/// Memory that the decoding of a message begins with, as a multiple of its size.
const DECODED_SIZE_FACTOR: usize = 4;

impl LocalReplicaWriter {
    /// Returns the reply.
    async fn store(
        &self,
        message: &[u8],
        one_zone: bool,
    ) -> Result<Vec<u8>, Box<dyn std::error::Error + Send + Sync>> {
        let (memory, expected) = (self.memory.request(), DECODED_SIZE_FACTOR * message.len());
        memory.add(expected as u64)?;
        let (sender, batch) = Sender::read_header(message).unzip();
        let copy = ReceivedCopy::read(batch.unwrap_or(message), &replica_limits(), &self.shards.cache)?;
        memory.add(copy.memory_bytes().saturating_sub(expected) as u64)?;
        if let Some(sender) = sender {
            if !copy.samples.is_empty() {
                return Err("the samples of an HA pair came without labels".into());
            }
            return Ok(write_outcome(&self.elections.push(&sender, copy.labelled).await?));
        }
        for samples in [&copy.labelled.samples, &copy.samples] {
            if one_zone && declare_unreplicated(&self.zone_unreplicated, samples, self.clock.now_ms())? {
                (self.publish_unreplicated)();
            }
        }
        let labelled = async {
            if copy.labelled.is_empty() {
                Ok(PushOutcome::default())
            } else {
                self.local.push(copy.labelled.clone()).await
            }
        };
        let (outcome, numbered) =
            futures::join!(labelled, self.shards.push_numbered(&copy.ids, &copy.samples));
        Ok(copy.reply(outcome?, &numbered?, &self.shards.cache))
    }
}

#[async_trait::async_trait]
impl ReplicaWriter for LocalReplicaWriter {
    async fn write(&self, batch: Vec<u8>, one_zone: bool) -> Result<Vec<u8>, CallRefusal> {
        self.store(&batch, one_zone).await.map_err(|e| CallRefusal::Unavailable(e.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use koios_cluster::{Member, TimeRange};
    use koios_model::{Labels, ManualClock};
    use koios_remote_api::replication::{CopySource, PeerNumbers};
    use koios_remote_api::{
        PushBatch, PushError, PushRejectReason, PushSample, PushSeries, PushValue, SeriesCache,
    };
    use koios_tsdb::{Shard, ShardOptions};

    use super::super::distributor::tests::member;
    use super::super::distributor::{ReplicaClient, to_peer};
    use super::super::ha_tracker::tests::Seat;
    use super::super::shard::Truncate;
    use super::super::shard::tests::{TIMEOUT, start};
    use super::super::shard_router::ShardRouter;
    use super::*;

    /// A connection to a writer. It notes how many samples of each message had labels, and how many had numbers.
    struct Link(LocalReplicaWriter, Mutex<Vec<(usize, usize)>>);

    #[async_trait::async_trait]
    impl ReplicaClient for Link {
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
            local: Arc::new(shards.clone()),
            elections: Arc::new(HaElections::new(
                Arc::new(shards.clone()),
                Arc::new(Seat::default()),
                Default::default(),
                clock.clone(),
                1000,
            )),
            shards,
            zone_unreplicated: Arc::new(Mutex::new(UnreplicatedTracker::open_for_zone(dir.path(), false, 0))),
            publish_unreplicated: Arc::new(|| ()),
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
            to_peer(&link, &member("n1", "z"), &source, &[0, 1], &[], one_zone).await.unwrap().rejected
        };
        assert_eq!(send(["a", "b"], [10, 2500], false).await, []);
        assert_eq!(send(["a", "b"], [20, 3000], true).await, []);
        let declared = link.0.zone_unreplicated.lock().ranges().to_vec();
        assert_eq!(declared, [TimeRange { from: 20, until: 3000 }]);
        drop(mailbox.ask(Truncate::Before(2000), TIMEOUT).await.unwrap().unwrap());
        assert_eq!(send(["a", "b"], [4000, 30], false).await, [(1, PushRejectReason::TooOld)]);
        assert_eq!(send(["a", "c"], [40, 5000], false).await, [(0, PushRejectReason::TooOld)]);
        assert_eq!(*link.1.lock(), [(2, 0), (0, 2), (0, 2), (1, 0), (1, 1)]);
        assert_eq!((view.stats().series, view.time_range().1), (3, 5000));
        stop();
    }
}
