//! Sends other nodes what they need of a block, so that two nodes that stay hold each of its samples.
//!
//! Only samples with too few holders are sent, as a block of their own unless that is all of them. Otherwise every
//! loss of a node would double the data. A node that cannot tell what it holds counts as holding nothing. A block that is
//! not compared by samples is placed whole. Receivers are selected by rendezvous hashing over the block id, in distinct zones
//! first. If one does not accept the copy, the next one is tried. A second run selects the same nodes, so interrupted
//! copies are resumed.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use koios_block::BlockMeta;
use koios_cluster::{Member, owners};
use koios_compact::series_holdings::{Times, write_samples};
use koios_model::BlockId;
use koios_node_storage::NodeStorage;
use koios_node_storage::block_ids::derived_block_id;
use koios_query::coordinator::fragment_plan::block_key;
use xxhash_rust::xxh64::Xxh64;

use crate::compared_series::{ComparedSeries, HeadSeries};
use crate::error::CopyError;
use crate::holders::{COPIES, Comparison};
use crate::holdings::{self, is_compared, with_block};
use crate::protocol::{CopyAlone, CopyOffer, CopyTarget};
use crate::sender::{CopyStats, send_block};

/// Returns a connection to a node. Call it before reading what is sent: the receiver applies later deletions of series
/// to the copy.
pub type Connect = Arc<dyn Fn(&Arc<Member>) -> Arc<dyn CopyTarget> + Send + Sync>;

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

/// Where the series of a block are now.
#[derive(Default)]
pub struct PlacedBlock {
    /// The fewest other nodes that hold a series.
    pub copies: u8,
    /// Whether each series is in two zones.
    pub is_zone_safe: bool,
    /// Names of the nodes that hold any series.
    holders: BTreeSet<String>,
    /// Names of the nodes that were sent something, and the time of their oldest sample.
    pub receivers: Vec<(String, i64)>,
    /// Errors of the nodes that accepted nothing.
    pub faults: Vec<String>,
}

/// What other heads lack of a part of this one.
pub(crate) struct LackingInHeads {
    /// By the hash of a series: the first and the last time with too few holders.
    pub series: HashMap<u64, Times>,
    /// Whether all other samples are in two zones.
    pub is_zone_safe: bool,
}

impl CopyPlacement {
    /// Connects to the `nodes` that may receive copies.
    pub fn new(setup: PlacementSetup, nodes: Vec<Arc<Member>>) -> Self {
        Self { targets: nodes.iter().map(|m| (setup.connect)(m)).collect(), nodes, setup }
    }

    /// Tells the holders of blocks that were placed without this node which times are on one node or in one zone now. If such
    /// a holder fails later, its peers must know that.
    ///
    /// # Errors
    /// When a holder cannot record it.
    pub async fn tell_holders(&self, placed: &[(Arc<BlockMeta>, PlacedBlock)]) -> Result<(), CopyError> {
        let mut alone: BTreeMap<(&str, bool), (i64, i64)> = BTreeMap::new();
        for (meta, block) in placed.iter().filter(|(_, block)| !block.is_zone_safe) {
            for name in &block.holders {
                let all =
                    alone.entry((name, block.copies >= COPIES)).or_insert((meta.min_time, meta.max_time));
                *all = (all.0.min(meta.min_time), all.1.max(meta.max_time));
            }
        }
        let mut result = Ok(());
        for ((name, zone), (from, until)) in alone {
            if let Err(why) = self.target(name).alone(&CopyAlone { from, until, zone }).await {
                result = Err(CopyError::Refused(format!(
                    "{name} could not record which blocks have no other copy: {why}"
                )));
            }
        }
        result
    }

    fn target(&self, name: &str) -> &dyn CopyTarget {
        let at = self.nodes.iter().position(|m| m.name == name);
        &*self.targets[at.expect("BUG: a holder is one of the nodes")]
    }

    /// Places the block in `dir`. `stays` is this node, if it goes on holding the block.
    pub async fn place(&self, dir: &Path, meta: &BlockMeta, stays: Option<&Member>) -> PlacedBlock {
        match self.compare(dir, meta, stays).await {
            Ok(comparison) => self.send_lacking(dir, meta, comparison).await,
            Err(why) => PlacedBlock { faults: vec![why.to_string()], ..PlacedBlock::default() },
        }
    }

    /// Finds the samples of the block in `dir` that have too few holders.
    ///
    /// # Errors
    /// When the block cannot be read.
    pub async fn compare<'a>(
        &'a self,
        dir: &Path,
        meta: &BlockMeta,
        stays: Option<&'a Member>,
    ) -> Result<Comparison<'a>, CopyError> {
        let mut comparison = Comparison::new(&self.nodes, stays);
        comparison.errors = if is_compared(meta) {
            let pool = &self.setup.storage.pool;
            holdings::request(
                pool,
                ComparedSeries::Block(dir.to_owned()),
                &self.targets,
                |batch, series, answers| {
                    comparison.add_series(batch, series, answers);
                },
            )
            .await?
        } else {
            let offer = CopyOffer { block: meta.ulid, bytes: 0, max_time: Some(meta.max_time) };
            let states = futures::future::join_all(self.targets.iter().map(|t| t.offer(&offer))).await;
            let times = (meta.min_time, meta.max_time);
            comparison.add_part((0, times), |node| states[node].as_ref().is_ok_and(|s| s.held));
            states.into_iter().map(Result::err).collect()
        };
        comparison.needy.sort_by_key(|s| s.part);
        Ok(comparison)
    }

    /// Compares a part of the head of `me` with the heads of the other nodes.
    pub(crate) async fn compare_heads(
        &self,
        head: HeadSeries,
        me: &Member,
    ) -> Result<LackingInHeads, CopyError> {
        let hashes = head.hashes.clone();
        let mut comparison = Comparison::new(&self.nodes, Some(me));
        let pool = &self.setup.storage.pool;
        holdings::request(pool, ComparedSeries::Head(head), &self.targets, |batch, series, answers| {
            comparison.add_series(batch, series, answers);
        })
        .await?;
        let mut series: HashMap<u64, Times> = HashMap::new();
        // The parts of a series ascend.
        for (number, times) in comparison.needy.iter().map(|holders| holders.part) {
            series.entry(hashes[number as usize]).or_insert(times).1 = times.1;
        }
        Ok(LackingInHeads { series, is_zone_safe: comparison.is_zone_safe })
    }

    /// Sends the samples that a comparison has found to have too few holders.
    pub async fn send_lacking<'a>(
        &'a self,
        dir: &Path,
        meta: &BlockMeta,
        comparison: Comparison<'a>,
    ) -> PlacedBlock {
        let Comparison { stays, mut needy, is_whole, is_zone_safe, is_holder, errors, .. } = comparison;
        let holders = self.nodes.iter().zip(is_holder).filter(|(_, is)| *is).map(|(m, _)| m.name.clone());
        let mut placed = PlacedBlock { holders: holders.collect(), ..PlacedBlock::default() };
        let order = owners(&self.nodes, block_key(meta.ulid), self.nodes.len());
        let position = |m: &Arc<Member>| self.nodes.iter().position(|n| n.name == m.name);
        let mut order = Vec::from_iter(order.iter().filter_map(position));
        let is_near = |at: usize| stays.is_some_and(|me| me.record.zone == self.nodes[at].record.zone);
        order.sort_by_key(|at| (errors[*at].is_some(), is_near(*at)));
        for m in order.into_iter().map(|at| &self.nodes[at]) {
            let parts = Vec::from_iter(needy.iter().filter(|s| s.needs(m)).map(|s| s.part));
            let Some(from) = parts.iter().map(|(_, times)| times.0).min() else { continue };
            let parts = (!is_whole || parts.len() < needy.len()).then_some(parts);
            let sent = self.send(dir, meta, parts, m).await;
            let error = sent.as_ref().err().map(|why| format!("{}: {why}", meta.ulid));
            koios_telemetry::log_state!(error, "block not copied to this node", node = m.name);
            match sent {
                Ok(()) => {
                    needy.iter_mut().filter(|s| s.needs(m)).for_each(|s| s.add(m));
                    placed.holders.insert(m.name.clone());
                    placed.receivers.push((m.name.clone(), from));
                }
                Err(why) => {
                    self.setup.stats.failed.fetch_add(1, Ordering::Relaxed);
                    placed.faults.push(format!("{} did not accept it: {why}", m.name));
                }
            }
        }
        let fewest = needy.iter().map(|s| s.count).min().unwrap_or(COPIES).min(COPIES);
        placed.copies = fewest - u8::from(stays.is_some());
        placed.is_zone_safe = is_zone_safe && needy.iter().all(|s| s.is_zone_safe);
        self.setup.stats.copies.fetch_add(placed.receivers.len() as u64, Ordering::Relaxed);
        placed
    }

    /// Sends the block in `dir`, or a block with only these `parts`.
    async fn send(
        &self,
        dir: &Path,
        meta: &BlockMeta,
        parts: Option<Vec<(u32, Times)>>,
        to: &Member,
    ) -> Result<(), CopyError> {
        let (s, target) = (&self.setup, self.target(&to.name));
        let Some(parts) = parts else {
            return send_block(dir, meta.ulid, target, &*s.storage.clock, &s.stats).await;
        };
        let (id, made) = self.write_part(dir, meta, parts).await?;
        let sent = send_block(&made, id, target, &*s.storage.clock, &s.stats).await;
        koios_runtime::disk::remove_dir(&made);
        sent
    }

    /// Writes some samples of a block as another one. The same samples get the same id.
    async fn write_part(
        &self,
        dir: &Path,
        meta: &BlockMeta,
        parts: Vec<(u32, Times)>,
    ) -> Result<(BlockId, PathBuf), CopyError> {
        let mut digest = Xxh64::new(0);
        for (number, (first, last)) in &parts {
            digest.update([i64::from(*number), *first, *last].map(i64::to_le_bytes).as_flattened());
        }
        let id = derived_block_id(meta.max_time, "part", &format!("{}\n{}", meta.ulid, digest.digest()));
        let parent = self.setup.out_dir.clone();
        let made = parent.join(id.to_string());
        koios_runtime::disk::remove_dir(&made);
        koios_runtime::disk::create_dir(&parent).map_err(|e| CopyError::directory(&parent, e))?;
        with_block(&self.setup.storage.pool, dir, move |block| write_samples(block, &parts, &parent, id))
            .await?;
        Ok((id, made))
    }
}
