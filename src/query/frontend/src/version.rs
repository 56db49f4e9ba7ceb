//! The version of the data below each step of a query.
//!
//! Each block, each change of tombstones and each change of a head has a time range and a token. The version of a step
//! is the sum of the hashed tokens that overlap its windows. Every node that a query could ask says its own part, for
//! every query: gossip would be late. If one does not, there is no version.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bincode::config::{Configuration, Limit, LittleEndian, Varint};
use futures::future::try_join_all;
use koios_cluster::{ClusterView, Member};

use koios_query::LocalQuerier;
use koios_query::coordinator::completeness::missing_ranges;
use koios_query::coordinator::fragment_plan::plan_fragments;
use koios_store::{BucketIssue, PREFER_RAW};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::cache::CacheKey;
use crate::frontend::Frontend;
use crate::old_blocks::DataKinds;
use crate::peers::PeerRequest;
use crate::steps::Steps;

/// Beside downsampled or foreign chunks, counters are added up from the start of a chunk, which may lie this long before
/// the range of a query. Milliseconds.
const CHUNK_MS: i64 = 7_200_000;
const BINCODE: Configuration<LittleEndian, Varint, Limit<1024>> = bincode::config::standard().with_limit();

/// For which times versions are needed.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct VersionRequest {
    pub key: CacheKey,
    pub steps: Steps,
    /// Sample times on which a step depends, relative to it. Empty if only the version of the whole range is needed.
    pub windows: Vec<(i64, i64)>,
    /// All sample times that the query reads.
    pub range: (i64, i64),
    pub resolution_ms: i64,
}

/// Sums of tokens for each step, and for the whole range after them. Stored as the differences that are not 0.
type TokenSums = Vec<(usize, u64)>;

/// The part of one node.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeVersion {
    /// Its head, and the tombstones that it has applied.
    own: TokenSums,
    /// The blocks that it sees.
    bucket: TokenSums,
    head_from: i64,
    /// Not read. The previous release cannot do without the field.
    #[serde(skip_deserializing)]
    is_plain: bool,
    kinds: DataKinds,
    /// For how many of the steps it has a result.
    cached_steps: usize,
}

/// Versions of the data of the whole cluster. They are odd, or 0 where a site has none.
#[derive(Debug)]
pub(crate) struct DataVersion {
    /// For each step. Empty if a step may depend on the range of the query.
    pub steps: Vec<u64>,
    pub whole: u64,
    pub kinds: DataKinds,
    /// Time of the oldest sample in a head.
    pub head_from: i64,
    /// The peer that has a result for most of the steps.
    pub holder: Option<Arc<Member>>,
    /// Whether the versions of sites are still to come. Until then, cached steps are taken on trial.
    pub lacks_sites: bool,
}

impl DataVersion {
    /// Adds `SiteReply::versions` of a cluster. Where that has no data, its version is 1 and changes nothing.
    pub fn add_site(&mut self, cluster: &str, versions: &[u64]) {
        let factor = xxh3_64(cluster.as_bytes()) | 1;
        let add = |sum: &mut u64, version: u64| {
            *sum = if *sum == 0 || version == 0 {
                0
            } else {
                sum.wrapping_add((version & !1).wrapping_mul(factor))
            };
        };
        let (whole, steps) = versions.split_last().unwrap_or((&0, &[]));
        if steps.len() != self.steps.len() || !self.kinds.is_plain() {
            self.steps.clear();
        }
        add(&mut self.whole, *whole);
        self.steps.iter_mut().zip(steps).for_each(|(sum, version)| add(sum, *version));
    }
}

fn mix(token: u64, seed: u64) -> u64 {
    xxh3_64_with_seed(&token.to_le_bytes(), seed)
}

impl VersionRequest {
    /// As `SiteRequest::version`. A site has no use for the key.
    pub fn for_sites(&self) -> Vec<u8> {
        let Self { steps: Steps { start, end, step }, windows, range, resolution_ms, .. } = self;
        bincode::encode_to_vec((start, end, step, windows, range, resolution_ms), BINCODE).unwrap_or_default()
    }

    /// `None` if the bytes are malformed.
    pub fn of_site(bytes: &[u8]) -> Option<Self> {
        let ((start, end, step, windows, range, resolution_ms), _) =
            bincode::decode_from_slice(bytes, BINCODE).ok()?;
        Some(Self {
            key: CacheKey::of("", ""),
            steps: Steps { start, end, step },
            windows,
            range,
            resolution_ms,
        })
    }

    fn sums(&self, tokens: &[(i64, i64, u64)]) -> TokenSums {
        let count = self.steps.count();
        let mut differences = vec![0u64; count + 2];
        for &(from, until, token) in tokens {
            let token = mix(token, 0);
            let steps = |(back, ahead): &(i64, i64)| {
                self.steps.within((from.saturating_sub(*ahead), until.saturating_sub(*back)))
            };
            for run in self.windows.iter().map(steps).chain(std::iter::once(count..count + 1)) {
                differences[run.start] = differences[run.start].wrapping_add(token);
                differences[run.end] = differences[run.end].wrapping_sub(token);
            }
        }
        differences.into_iter().enumerate().filter(|(_, difference)| *difference != 0).collect()
    }

    fn expand<'a>(&self, sums: impl IntoIterator<Item = &'a (usize, u64)>) -> Vec<u64> {
        let mut all = vec![0u64; self.steps.count() + 1];
        for (at, difference) in sums {
            if let Some(sum) = all.get_mut(*at) {
                *sum = sum.wrapping_add(*difference);
            }
        }
        (1..all.len()).for_each(|at| all[at] = all[at].wrapping_add(all[at - 1]));
        all
    }

    /// The part of this node, or why it has none.
    pub fn answer(&self, data: &LocalQuerier, cached_steps: usize) -> Result<NodeVersion, String> {
        let ((mint, maxt), from) = (self.range, self.range.0.saturating_sub(CHUNK_MS));
        // The head first, as in a query: what it has dropped by now is in a block that is listed by now.
        let mut own = data.head.changes(from, maxt).ok_or("its head is not open")?;
        let (head_from, catalogue) = (data.head.time_range().0, data.catalogue.load());
        if !catalogue.knows_blocks_from(mint) || catalogue.status().notices().contains_key(&BucketIssue::Read)
        {
            return Err("it cannot read its bucket".to_owned());
        }
        if !catalogue.status().former_ranges(mint, maxt, PREFER_RAW).is_empty() {
            return Err("its blocks are moving to another bucket".to_owned());
        }
        // These decide which external labels the series of a block show.
        let labels = data.block_pool.own_blocks();
        let seed =
            xxh3_64_with_seed(labels.cluster().unwrap_or_default().as_bytes(), labels.labels().hash64());
        let (mut bucket, mut kinds) =
            (Vec::new(), DataKinds { has_own: head_from <= maxt, ..DataKinds::default() });
        let finest = catalogue.covering_block_ranges(mint, maxt, PREFER_RAW);
        for meta in catalogue
            .blocks_in(mint, maxt)
            .filter(|m| m.resolution() <= self.resolution_ms || finest.contains_key(&m.ulid))
        {
            let (id, until) = (meta.ulid, meta.max_time);
            if catalogue.damaged_blocks().contains_key(&id) || catalogue.silent_blocks().contains_key(&id) {
                return Err(format!("it cannot read block {id}"));
            }
            kinds = kinds.and(DataKinds::of(meta));
            let of_site = labels.labels_at_site(meta).map_or(0, |labels| labels.hash64());
            let seed = seed ^ u64::from(!labels.contains(meta)) ^ of_site;
            let token = mix(meta.stats.num_samples, xxh3_64_with_seed(&id.to_u128().to_le_bytes(), seed));
            let deleted_ms = catalogue.marks(id).and_then(|marks| marks.deletions_ms).unwrap_or(0);
            bucket.push((meta.min_time, until, mix(deleted_ms as u64, token)));
            own.extend(data.block_pool.expiry_token(meta).map(|token| (meta.min_time, until, token)));
            own.extend(data.block_pool.tombstone_token(id).map(|token| (meta.min_time, until, token)));
        }
        if !kinds.is_plain() {
            // A reset between the windows of two steps changes the totals of a counter.
            own.iter_mut()
                .chain(&mut bucket)
                .for_each(|token| token.1 = token.1.saturating_add(self.steps.step));
        }
        Ok(NodeVersion {
            own: self.sums(&own),
            bucket: self.sums(&bucket),
            head_from,
            is_plain: kinds.is_plain(),
            kinds,
            cached_steps,
        })
    }

    /// Joins the parts of all nodes. A bucket counts once, so nodes that come and go change nothing for old blocks.
    fn join(&self, me: &str, nodes: &[(&Arc<Member>, NodeVersion)]) -> DataVersion {
        let mut versions = self.expand(nodes.iter().flat_map(|(_, version)| &version.own));
        let mut buckets: BTreeMap<&str, Vec<Vec<u64>>> = BTreeMap::new();
        for (node, version) in nodes {
            if node.name == me || (node.can_answer() && !node.record.bucket.is_empty()) {
                buckets.entry(&node.record.bucket).or_default().push(self.expand(&version.bucket));
            }
        }
        for (bucket, lists) in buckets {
            let factor = xxh3_64(bucket.as_bytes()) | 1;
            for (at, version) in versions.iter_mut().enumerate() {
                // While nodes see different blocks, the answer depends on which one is asked.
                let blocks = if lists.iter().all(|list| list[at] == lists[0][at]) {
                    lists[0][at]
                } else {
                    lists.iter().fold(xxh3_64(me.as_bytes()), |sum, list| mix(list[at], sum))
                };
                *version = version.wrapping_add(blocks.wrapping_mul(factor));
            }
        }
        versions.iter_mut().for_each(|version| *version |= 1);
        let whole = versions.pop().unwrap_or(1);
        let all = || nodes.iter().map(|(_, version)| version);
        let kinds = all().map(|version| version.kinds).fold(DataKinds::default(), DataKinds::and);
        kinds.restrict(&mut versions, self.steps);
        if self.windows.is_empty() {
            versions.clear();
        }
        let holders = nodes.iter().filter(|(_, version)| version.cached_steps > 0);
        DataVersion {
            steps: versions,
            whole,
            kinds,
            head_from: nodes.iter().map(|(_, version)| version.head_from).min().unwrap_or(i64::MAX),
            holder: holders.max_by_key(|(_, version)| version.cached_steps).map(|(node, _)| (*node).clone()),
            lacks_sites: false,
        }
    }
}

impl Frontend {
    /// The version of the cluster's data with this view and with some further tokens, or why there is none.
    pub(crate) async fn version(
        &self,
        view: &ClusterView,
        request: &VersionRequest,
        tokens: &[(i64, i64, u64)],
        timeout: Duration,
    ) -> Result<DataVersion, String> {
        let (coordinator, (mint, maxt)) = (self.querier.coordinator(), request.range);
        let me = view.local_member().ok_or("this node has not joined the cluster")?;
        let plan =
            plan_fragments(view, &coordinator.local_querier.catalogue.load(), &[], &|_| false, request.range);
        if !missing_ranges(&plan.absent, mint, maxt).is_empty() {
            return Err("the answer may be incomplete".to_owned());
        }
        if let Some(slow) = view.peers().find(|m| m.serves_own_data() && coordinator.hedger.lags(&m.name)) {
            return Err(format!("{} is much slower than the other nodes", slow.name));
        }
        let mut own =
            request.answer(&coordinator.local_querier, 0).map_err(|why| format!("{}: {why}", me.name))?;
        let (call, peers) =
            (&PeerRequest::Version(request.clone()), view.peers().filter(|m| m.serves_own_data()));
        let calls = Vec::from_iter(peers.map(|node| async move {
            self.call::<NodeVersion>(node, call, timeout).await.map(|version| (node, version))
        }));
        let mut nodes = try_join_all(calls).await?;
        for (node, version) in &nodes {
            // Until gossip has told, whether this head is asked depends on the range.
            if version.head_from <= maxt && node.record.may_hold_from().is_some_and(|t| version.head_from < t)
            {
                return Err(format!("{} has older samples than it has published", node.name));
            }
        }
        own.own.extend(request.sums(tokens));
        nodes.push((me, own));
        Ok(request.join(&me.name, &nodes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_touches_the_steps_whose_windows_overlap_it() {
        let (steps, windows) = (Steps { start: 0, end: 95, step: 10 }, vec![(-19, 0), (-60, -50)]);
        let request =
            VersionRequest { key: CacheKey::of("", ""), steps, windows, range: (-60, 90), resolution_ms: 0 };
        let touched = |from, until| {
            let sums = request.expand(&request.sums(&[(from, until, 7)]));
            (0..sums.len()).filter(|at| sums[*at] != 0).collect::<Vec<_>>()
        };
        assert_eq!(touched(20, 20), [2, 3, 7, 8, 10]);
        assert_eq!(touched(21, 21), [3, 4, 8, 10]);
        assert_eq!(touched(i64::MIN, -60), [0, 10]);
    }
}
