//! Divides a batch among the nodes of a ring, and counts its quorums, without ranking the nodes for each series.
//!
//! In a ring of up to three nodes every series goes to all of them. In a larger one, a cache has the nodes of each series
//! for as long as the ring stays the same. Series with the same nodes are counted together. Their spares differ, so
//! those are found only when a node has failed. Replica labels do not count, so the series of an HA pair have the same nodes.
//!
//! Bound: `SeriesCache::passing_room` entries of 32 bytes. Other series are ranked each time.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use koios_cluster::ownership::replica_placement::{
    FACTOR_MAX, QuorumUnavailable, place_series, series_key_of_hash, survives_zone_loss,
};
use koios_cluster::{Member, ReplicaPlacement};
use koios_model::Clock;
use koios_placement::QuorumWrite;
use koios_placement::quorum_write::{ReplicaResult, ReplicaWrite, WriteOutcome};
use koios_remote_api::fingerprint::FingerprintTable;
use koios_remote_api::replication::CopySource;
use koios_remote_api::{PushBatch, PushRejectReason, PushSeries, SeriesCache};

/// Series that have exemplars but no samples, by node.
pub(super) type ExemplarOnlySeries = BTreeMap<String, (Arc<Member>, Vec<u32>)>;

/// The results of one node, by sample.
type Results = Vec<(u32, ReplicaResult<PushRejectReason>)>;

/// The nodes that a series is sent to first, as ascending positions in the ring; `u16::MAX` where there are fewer.
type Owners = [u16; FACTOR_MAX];

/// The owners of series, each with the `WriteRing::digest` for which they were found.
pub(super) struct OwnerCache {
    table: FingerprintTable<(u64, Owners)>,
    series: Arc<SeriesCache>,
}

impl OwnerCache {
    pub(super) fn new(series: Arc<SeriesCache>, clock: Arc<dyn Clock>) -> Self {
        Self { table: FingerprintTable::new(clock), series }
    }
}

/// The nodes that may store a batch, and whether they take writes when it arrives.
pub(super) struct WriteRing {
    nodes: Vec<Arc<Member>>,
    /// Names of the nodes that take no writes.
    unusable: Vec<String>,
    /// The same for all rings that share an `OwnerCache`.
    replica_labels: Arc<[String]>,
}

/// Where the parts of a batch are sent first.
pub(super) struct WritePlan<'a> {
    pub(super) quorum: BatchQuorum<'a>,
    pub(super) sends: Vec<ReplicaWrite>,
    pub(super) bare: ExemplarOnlySeries,
    /// Why the series cannot be placed.
    pub(super) why: Option<String>,
}

impl WriteRing {
    /// `None` when there is no other node than `me`.
    pub(super) fn new(
        nodes: Vec<Arc<Member>>,
        me: &str,
        usable: impl Fn(&Member) -> bool,
        replica_labels: Arc<[String]>,
    ) -> Option<Self> {
        let unusable = nodes.iter().filter(|m| !usable(m)).map(|m| m.name.clone()).collect();
        nodes.iter().any(|m| m.name != me).then_some(Self { nodes, unusable, replica_labels })
    }

    /// There are two nodes. One copy is enough, but it must be recorded which node has it.
    pub(super) fn is_pair(&self) -> bool {
        self.nodes.len() == 2
    }

    /// All copies may be in one zone, but it must be recorded that no other zone has one.
    pub(super) fn may_be_one_zone(&self) -> bool {
        !survives_zone_loss(&self.nodes)
    }

    fn has_spares(&self) -> bool {
        self.nodes.len() > FACTOR_MAX
    }

    /// A hash of all that placement depends on.
    fn digest(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.nodes.iter().for_each(|m| (&m.name, &m.record.zone, m.record.weight).hash(&mut hasher));
        self.unusable.hash(&mut hasher);
        hasher.finish()
    }

    /// Quorum, zones and errors are the same for all hashes.
    fn placement(&self, hash: u64) -> Result<ReplicaPlacement, QuorumUnavailable> {
        place_series(&self.nodes, series_key_of_hash("", hash), &|m| !self.unusable.contains(&m.name))
    }

    /// The hash of the stored labels without the replica labels.
    fn hash_of(&self, series: &PushSeries) -> u64 {
        if self.replica_labels.is_empty() {
            return series.hash64();
        }
        koios_chunk::key_of(series.labels().iter(), &self.replica_labels)
    }

    fn rank(&self, series: &PushSeries) -> Owners {
        let chosen = self.placement(self.hash_of(series)).map(|placed| placed.nodes).unwrap_or_default();
        let mut positions = (0..).zip(&self.nodes).filter(|(_, m)| chosen.iter().any(|c| Arc::ptr_eq(c, m)));
        std::array::from_fn(|_| positions.next().map_or(u16::MAX, |(at, _)| at))
    }

    fn owners(&self, source: &CopySource, cache: &OwnerCache) -> Vec<Owners> {
        let (digest, mut reader) = (self.digest(), cache.table.reader());
        let cached = Vec::from_iter(source.fingerprints().iter().map(|fingerprint| reader.get(*fingerprint)));
        drop(reader);
        let (mut all, mut changes) = (Vec::with_capacity(cached.len()), Vec::new());
        for (at, cached) in cached.into_iter().enumerate() {
            all.push(match cached {
                Some((ring, owners)) if ring == digest => owners,
                _ => {
                    let owners = self.rank(&source.batch.series[at]);
                    changes.push((source.fingerprints()[at], Some((digest, owners))));
                    owners
                }
            });
        }
        cache.table.update(&changes, cache.series.passing_room());
        all
    }

    /// The distinct placements of the series, without spares, and for each series the position of its own.
    fn placements(
        &self,
        source: &CopySource,
        cache: &OwnerCache,
    ) -> (Vec<Result<ReplicaPlacement, QuorumUnavailable>>, Vec<u32>) {
        let (quorum, zones) = match self.placement(0) {
            Ok(any) if self.has_spares() => (any.quorum, any.zones),
            for_all => return (vec![for_all], vec![0; source.batch.series.len()]),
        };
        let (mut placed, mut positions) = (Vec::new(), BTreeMap::new());
        let position = |owners: Owners| {
            *positions.entry(owners).or_insert_with(|| {
                let nodes =
                    owners.iter().filter_map(|at| self.nodes.get(usize::from(*at))).cloned().collect();
                placed.push(Ok(ReplicaPlacement { nodes, spares: Vec::new(), quorum, zones }));
                placed.len() as u32 - 1
            })
        };
        let of_series = self.owners(source, cache).into_iter().map(position).collect();
        (placed, of_series)
    }

    pub(super) fn plan<'a>(&'a self, source: &'a CopySource, cache: &OwnerCache) -> WritePlan<'a> {
        let (batch, (placed, of_series)) = (&*source.batch, self.placements(source, cache));
        let why = placed.first().and_then(|first| first.as_ref().err()).map(ToString::to_string);
        let (mut bare, mut of_sample) = (ExemplarOnlySeries::new(), Vec::with_capacity(batch.samples.len()));
        for (at, (series, placement)) in (0..).zip(batch.series.iter().zip(of_series)) {
            if let (true, Ok(replicas)) = (series.samples.is_empty(), &placed[placement as usize]) {
                for m in &replicas.nodes {
                    bare.entry(m.name.clone()).or_insert_with(|| (m.clone(), Vec::new())).1.push(at);
                }
            }
            series.samples.clone().for_each(|_| of_sample.push(placement));
        }
        let (write, sends) = QuorumWrite::grouped(placed, of_sample);
        let quorum = BatchQuorum { ring: self, batch, write, responses: self.has_spares().then(Vec::new) };
        WritePlan { quorum, sends, bare, why }
    }
}

/// The `QuorumWrite` of a batch, by sample.
pub(super) struct BatchQuorum<'a> {
    ring: &'a WriteRing,
    batch: &'a PushBatch,
    write: QuorumWrite<PushRejectReason>,
    /// The responses so far, while `write` lacks the spares.
    responses: Option<Vec<(Arc<Member>, Results)>>,
}

impl BatchQuorum<'_> {
    /// Returns requests to spares.
    pub(super) fn record_response(&mut self, node: Arc<Member>, results: Results) -> Vec<ReplicaWrite> {
        let further = self.write.record_response(&node.name, &results);
        if let Some(responses) = &mut self.responses {
            responses.push((node, results));
        }
        further
    }

    /// Returns requests to spares.
    pub(super) fn record_failure(&mut self, node: &str) -> Vec<ReplicaWrite> {
        if let Some(responses) = self.responses.take() {
            let placed = self
                .batch
                .series
                .iter()
                .map(|series| self.ring.placement(self.ring.hash_of(series)))
                .collect();
            // Its first requests are those that were sent already, and only failures lead to others.
            self.write = QuorumWrite::grouped(placed, self.batch.series_indexes()).0;
            for (node, results) in responses {
                self.write.record_response(&node.name, &results);
            }
        }
        self.write.record_failure(node)
    }

    pub(super) fn outcome(&self) -> Option<WriteOutcome<PushRejectReason>> {
        self.write.outcome()
    }
}

#[cfg(test)]
mod tests {
    use koios_model::ManualClock;
    use koios_remote_api::replication::PeerNumbers;

    use super::super::tests::{batch, member};
    use super::*;

    fn shown(sends: &[ReplicaWrite]) -> Vec<(&str, &[u32])> {
        sends.iter().map(|send| (send.node.name.as_str(), &send.series[..])).collect()
    }

    #[test]
    fn the_same_nodes_are_asked_as_if_each_sample_were_placed_while_the_ring_changes() {
        assert_placed_like(batch(40), &[], &batch(40));
    }

    #[test]
    fn named_replica_labels_change_neither_owners_nor_spares() {
        let (plain, names) = (batch(40), ["copy".to_owned(), "replica".to_owned()]);
        assert_placed_like(plain.clone(), &names, &plain);
        for (name, value) in [("replica", "a"), ("replica", "b"), ("copy", "a")] {
            let mut replica = PushBatch::clone(&plain);
            for series in &mut replica.series {
                *series = PushSeries::new(series.labels().with(name, value), series.samples.clone());
            }
            let replica = Arc::new(replica);
            assert_placed_like(replica.clone(), &names, &plain);
            assert_placed_like(replica.clone(), &[], &replica);
        }
    }

    /// Checks that each sample of `pushed` goes to the nodes that all labels of the same sample of `like` lead to.
    fn assert_placed_like(pushed: Arc<PushBatch>, replica_labels: &[String], like: &PushBatch) {
        let series = Arc::new(SeriesCache::new(ManualClock::at(0)));
        let source = CopySource::by_numbers(pushed, Arc::new(PeerNumbers::new(series.clone())));
        let cache = OwnerCache::new(series, ManualClock::at(0));
        for (size, zones, down) in
            (2..8).flat_map(|n| (1..4).flat_map(move |z| [9, 9, 1].map(|down| (n, z, down))))
        {
            let nodes = Vec::from_iter(
                (0..size).map(|n| Arc::new(member(&format!("n{n}"), &format!("z{}", n % zones)))),
            );
            let usable = |m: &Member| m.name != format!("n{down}");
            let place = |at: u32| {
                place_series(&nodes, series_key_of_hash("", like.series[at as usize].hash64()), &usable)
            };
            let (mut model, first) =
                QuorumWrite::new(source.batch.series_indexes().into_iter().map(place).collect());
            let ring = WriteRing::new(nodes.clone(), "n0", usable, replica_labels.into()).unwrap();
            let WritePlan { mut quorum, sends, .. } = ring.plan(&source, &cache);
            assert_eq!(shown(&sends), shown(&first));
            for (number, send) in sends.into_iter().enumerate() {
                let name = send.node.name.clone();
                let results = Vec::from_iter(send.series.iter().map(|at| (*at, ReplicaResult::Stored)));
                let (expected, further) = match number % 2 {
                    0 => (model.record_response(&name, &results), quorum.record_response(send.node, results)),
                    _ => (model.record_failure(&name), quorum.record_failure(&name)),
                };
                assert_eq!((shown(&further), quorum.outcome()), (shown(&expected), model.outcome()));
            }
        }
    }
}
