//! Sends other nodes what they need of a block, so that two nodes that stay hold each of its series.
//!
//! Only series with too few holders are sent, as a block of their own unless that is all of them. Otherwise every
//! loss of a node would double the data. If a node cannot tell which series it holds, or the block is not compared by
//! series, the block is placed whole. Receivers are selected by rendezvous hashing over the block id, in distinct zones
//! first. If one does not accept the copy, the next one is tried. A second run selects the same nodes, so interrupted
//! copies are resumed. A leaving node copies its newest blocks first: if it is interrupted, the missing blocks are old
//! ones, which are more likely to exist elsewhere. Bound: `BLOCKS_AT_ONCE` blocks at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::StreamExt;
use koios_block::BlockMeta;
use koios_cluster::{Member, owners};
use koios_compact::series_holdings::write_series;
use koios_query::coordinator::fragment_plan::block_key;
use xxhash_rust::xxh64::Xxh64;

use super::CopyError;
use super::holdings::{self, is_compared, with_block};
use super::sender::{CopyStats, send_block};
use super::{CopyAlone, CopyOffer, CopyTarget};
use crate::store::NodeStorage;
use crate::upload::block_uploader::derived_block_id;

const BLOCKS_AT_ONCE: usize = 3;
/// Number of nodes that must hold each series, in as many zones.
const COPIES: u8 = 2;

/// Returns a connection to a node. Call it before reading what is sent: the receiver applies later deletions of series
/// to the copy.
pub type Connect = Arc<dyn Fn(&Arc<Member>) -> Arc<dyn CopyTarget> + Send + Sync>;
/// Called after each copied block with the number of blocks so far.
pub type ReportProgress = Arc<dyn Fn(u64) + Send + Sync>;

/// Copies blocks to other nodes.
pub struct CopyPlacement {
    /// Nodes that may receive copies.
    nodes: Vec<Arc<Member>>,
    /// A connection to each of them.
    targets: Vec<Arc<dyn CopyTarget>>,
    setup: PlacementSetup,
}

/// Dependencies of a placement.
#[derive(Clone)]
pub struct PlacementSetup {
    /// The head and the blocks of this node.
    pub storage: Arc<NodeStorage>,
    /// Directory for blocks that are made for a copy.
    pub out_dir: PathBuf,
    /// Connects to a node.
    pub connect: Connect,
    /// Counters.
    pub stats: Arc<CopyStats>,
}

/// Result of a run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlacementReport {
    /// Number of blocks that other nodes have now.
    pub done: u64,
    /// Blocks that no node accepted, with the reasons.
    pub failed: Vec<String>,
}

/// Where the series of a block are now.
#[derive(Default)]
pub struct PlacedBlock {
    /// The fewest other nodes that hold a series.
    pub copies: u8,
    /// Whether each series is in two zones.
    pub is_zone_safe: bool,
    /// Names of the nodes that hold any series.
    holders: BTreeSet<String>,
    /// Names of the nodes that were sent something.
    pub receivers: Vec<String>,
    /// Errors of the nodes that accepted nothing.
    pub faults: Vec<String>,
}

/// The nodes that hold a series, or a whole block.
#[derive(Clone, Copy)]
struct Holders<'a> {
    /// Number of the series in the block.
    number: u32,
    count: u8,
    first: Option<&'a Member>,
    is_zone_safe: bool,
}

impl<'a> Holders<'a> {
    fn new(number: u32, stays: Option<&'a Member>) -> Self {
        Self { number, count: u8::from(stays.is_some()), first: stays, is_zone_safe: false }
    }

    fn add(&mut self, m: &'a Member) {
        self.count = self.count.saturating_add(1);
        self.is_zone_safe |= self.first.get_or_insert(m).record.zone != m.record.zone;
    }

    fn needs(&self, m: &Member) -> bool {
        self.first.is_none_or(|first| {
            let adds_zone = !self.is_zone_safe && first.record.zone != m.record.zone;
            adds_zone || self.count < COPIES && first.name != m.name
        })
    }
}

impl CopyPlacement {
    /// Connects to the `nodes` that may receive copies.
    pub fn new(setup: PlacementSetup, nodes: Vec<Arc<Member>>) -> Self {
        Self { targets: nodes.iter().map(|m| (setup.connect)(m)).collect(), nodes, setup }
    }

    /// Copies all `blocks` in `root` for a node that leaves. A repeated run sends only what is missing.
    pub async fn run(
        &self,
        root: &Path,
        mut blocks: Vec<Arc<BlockMeta>>,
        progress: ReportProgress,
    ) -> PlacementReport {
        blocks.sort_by_key(|m| std::cmp::Reverse(m.max_time));
        let mut report = PlacementReport::default();
        let mut alone: BTreeMap<(String, bool), (i64, i64)> = BTreeMap::new();
        let place = |meta: Arc<BlockMeta>| async move {
            (self.place(&root.join(meta.ulid.to_string()), &meta, None).await, meta)
        };
        let mut placed = futures::stream::iter(blocks).map(place).buffer_unordered(BLOCKS_AT_ONCE);
        while let Some((block, meta)) = placed.next().await {
            if block.copies == 0 {
                report.failed.push(format!("{}: {}", meta.ulid, block.faults.join("; ")));
                continue;
            }
            report.done += 1;
            progress(report.done);
            // If one of these nodes fails later, its peers must know which data had no other copy.
            for name in block.holders.into_iter().filter(|_| !block.is_zone_safe) {
                let all =
                    alone.entry((name, block.copies >= COPIES)).or_insert((meta.min_time, meta.max_time));
                *all = (all.0.min(meta.min_time), all.1.max(meta.max_time));
            }
        }
        drop(placed);
        for ((name, zone), (from, until)) in alone {
            if let Err(why) = self.target(&name).alone(&CopyAlone { from, until, zone }).await {
                report.failed.push(format!("{name} could not record which blocks have no other copy: {why}"));
            }
        }
        report
    }

    fn target(&self, name: &str) -> &dyn CopyTarget {
        let at = self.nodes.iter().position(|m| m.name == name);
        &*self.targets[at.expect("BUG: a holder is one of the nodes")]
    }

    /// Places the block in `dir`. `stays` is this node, if it goes on holding the block.
    pub async fn place(&self, dir: &Path, meta: &BlockMeta, stays: Option<&Member>) -> PlacedBlock {
        let mut placed = PlacedBlock::default();
        let mut series = self.find_holders(dir, meta, stays, &mut placed.holders).await;
        let mut order = owners(&self.nodes, block_key(meta.ulid), self.nodes.len());
        order.sort_by_key(|m| stays.is_some_and(|me| me.record.zone == m.record.zone));
        for m in order.iter().filter_map(|m| self.nodes.iter().find(|n| n.name == m.name)) {
            let lacking: Vec<u32> = series.iter().filter(|s| s.needs(m)).map(|s| s.number).collect();
            if lacking.is_empty() {
                continue;
            }
            let part = (lacking.len() < series.len()).then_some(lacking);
            match self.send(dir, meta, part, m).await {
                Ok(()) => {
                    series.iter_mut().filter(|s| s.needs(m)).for_each(|s| s.add(m));
                    placed.holders.insert(m.name.clone());
                    placed.receivers.push(m.name.clone());
                }
                Err(why) => {
                    self.setup.stats.failed.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(block = %meta.ulid, node = m.name, err = why.to_string(), "block not copied to this node");
                    placed.faults.push(format!("{} did not accept it: {why}", m.name));
                }
            }
        }
        let fewest = series.iter().map(|s| s.count).min().unwrap_or(COPIES).min(COPIES);
        placed.copies = fewest - u8::from(stays.is_some());
        placed.is_zone_safe = series.iter().all(|s| s.is_zone_safe);
        self.setup.stats.copies.fetch_add(u64::from(placed.copies), Ordering::Relaxed);
        placed
    }

    /// The holders of each series, or one entry for the whole block. Adds their names to `names`.
    async fn find_holders<'a>(
        &'a self,
        dir: &Path,
        meta: &BlockMeta,
        stays: Option<&'a Member>,
        names: &mut BTreeSet<String>,
    ) -> Vec<Holders<'a>> {
        let (mut series, mut is_holder) = (Vec::new(), vec![false; self.nodes.len()]);
        // Other nodes have the samples of a head in their own heads, which are not compared.
        let by_series = is_compared(meta) && !dir.starts_with(&self.setup.out_dir);
        let count = |batch: &koios_compact::series_holdings::SeriesBatch, held: &[holdings::Holdings]| {
            for (at, number) in batch.numbers.iter().enumerate() {
                let mut holders = Holders::new(*number, stays);
                for node in (0..held.len()).filter(|node| held[*node][at].is_some()) {
                    holders.add(&self.nodes[node]);
                    is_holder[node] = true;
                }
                series.push(holders);
            }
        };
        if !by_series
            || holdings::request(&self.setup.storage.pool, dir, &self.targets, false, count).await.is_err()
        {
            let offer = CopyOffer { block: meta.ulid, bytes: 0 };
            let states = futures::future::join_all(self.targets.iter().map(|t| t.offer(&offer))).await;
            is_holder = states.iter().map(|state| state.as_ref().is_ok_and(|s| s.held)).collect();
            series = vec![Holders::new(0, stays)];
            self.nodes.iter().zip(&is_holder).filter(|(_, is)| **is).for_each(|(m, _)| series[0].add(m));
        }
        names.extend(self.nodes.iter().zip(is_holder).filter(|(_, is)| *is).map(|(m, _)| m.name.clone()));
        series
    }

    /// Sends the block in `dir`, or a block with only the series of `part`.
    async fn send(
        &self,
        dir: &Path,
        meta: &BlockMeta,
        part: Option<Vec<u32>>,
        to: &Member,
    ) -> Result<(), CopyError> {
        let (s, target) = (&self.setup, self.target(&to.name));
        let Some(numbers) = part else {
            return send_block(dir, meta.ulid, target, &*s.storage.clock, &s.stats).await;
        };
        let mut digest = Xxh64::new(0);
        numbers.iter().for_each(|n| digest.update(&n.to_le_bytes()));
        let id = derived_block_id(meta.max_time, "part", &format!("{}\n{}", meta.ulid, digest.digest()));
        let (parent, made) = (s.out_dir.clone(), s.out_dir.join(id.to_string()));
        let _ = std::fs::remove_dir_all(&made);
        std::fs::create_dir_all(&parent).map_err(|e| CopyError::directory(&parent, e))?;
        with_block(&s.storage.pool, dir, move |block| write_series(block, &numbers, &parent, id)).await?;
        let sent = send_block(&made, id, target, &*s.storage.clock, &s.stats).await;
        let _ = std::fs::remove_dir_all(&made);
        sent
    }
}
