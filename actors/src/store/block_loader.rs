//! BlockLoader: loads the blocks that this node owns before queries need them, and closes those that other
//! nodes own.
//!
//! Takes no messages; it runs every second. If several nodes use the same bucket, it loads the blocks owned
//! by this node, four at a time. After a start `WarmupState` says that the node is loading, until that is
//! done (`koios_placement::block_warmup`). It closes open blocks of other owners when membership has been
//! unchanged for some time and the owners have confirmed that they have the blocks loaded
//! (`koios_placement::block_unload`). Any node can still serve any block on request. Downloaded data stays in
//! the disk cache while there is room, so it is not downloaded again when a block comes back. It asks the
//! object store again for blocks for which that did not answer. Membership publishes the `WarmupState` by gossip. Bounds: the mailbox is unused; four loads at a time; one request
//! per peer with at most `BLOCKS_PER_REQUEST_MAX` blocks. After a panic it starts again, but does not report
//! itself as loading again.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, WrapFuture};
use arc_swap::ArcSwap;
use koios_cluster::{ClusterView, Member};
use koios_model::{BlockId, Clock};
use koios_placement::block_unload::{BlockUnload, UnloadAction};
use koios_placement::block_warmup::{BlockWarmup, WarmupInput};
use koios_query::coordinator::fragment_plan::{block_owners, nodes_on_bucket};
use koios_store::{BlockPool, CatalogueView};
use serde_json::{Value, json};
use tokio::runtime::Handle;
use tokio::sync::watch;

use crate::actix_ext::ExitGuard;
use crate::ingest::scrape::polled_sources::RequestReport;

/// Most messages: none are sent.
pub const BOUND: usize = 1;
/// Name of the report that says which blocks a node has loaded.
pub const LOADED_REPORT: &str = "loaded";
/// Most blocks per request.
pub const BLOCKS_PER_REQUEST_MAX: usize = 1000;
const ROUND: Duration = Duration::from_secs(1);
/// Number of blocks loaded at a time.
const LOADS: usize = 4;
/// Rounds between two checks when nothing changed.
const LOOK_EVERY: u64 = 60;
/// Rounds between two checks which blocks to close. An owner then responds twice before its first response
/// expires.
const CLOSE_EVERY: u64 = 10;

/// State shared by the block loader and membership.
#[derive(Debug)]
pub struct WarmupState {
    /// This node is still loading blocks, so queries should prefer other nodes.
    pub warming: AtomicBool,
    /// The set of nodes has been unchanged for some time.
    pub settled: AtomicBool,
    /// Nodes that stay in the cluster have all data of this node, so nothing is missing when it stops.
    pub held_by_others: AtomicBool,
}

impl Default for WarmupState {
    /// Loading until the first check, so that a starting node gets no queries too early.
    fn default() -> Self {
        Self {
            warming: AtomicBool::new(true),
            settled: AtomicBool::default(),
            held_by_others: AtomicBool::default(),
        }
    }
}

/// Dependencies of the block loader.
#[derive(Clone)]
pub struct BlockLoaderSetup {
    /// The version of the member list that assigns blocks to nodes.
    pub ownership_view: watch::Receiver<Arc<ClusterView>>,
    /// The list of blocks in the bucket.
    pub catalogue: Arc<ArcSwap<CatalogueView>>,
    /// Opened blocks.
    pub block_pool: Arc<BlockPool>,
    /// Shared with membership.
    pub warmup_state: Arc<WarmupState>,
    /// Requests a report from a peer.
    pub ask: RequestReport,
    /// Runtime for loading and requests.
    pub net: Handle,
    /// Source of the current time.
    pub clock: Arc<dyn Clock>,
}

/// Nodes of a bucket by name and generation, and the digest of its blocks.
type BucketVersion = (Vec<(String, u64)>, u64);

/// The actor; see the module documentation.
pub struct BlockLoader {
    setup: BlockLoaderSetup,
    warmup: BlockWarmup,
    unload: BlockUnload,
    round: u64,
    seen: Option<BucketVersion>,
    _exit_guard: ExitGuard,
}

impl BlockLoader {
    /// A loader that uses the same block pool as queries.
    pub fn new(setup: BlockLoaderSetup, exit_guard: ExitGuard) -> Self {
        let (warmup, unload) = (BlockWarmup::default(), BlockUnload::default());
        Self { setup, warmup, unload, round: 0, seen: None, _exit_guard: exit_guard }
    }

    fn update(&mut self, ctx: &mut Context<Self>) {
        let view = self.setup.ownership_view.borrow().clone();
        let catalogue = self.setup.catalogue.load_full();
        let Some(me) = view.local_member().filter(|m| m.is_ready() && catalogue.was_read()) else { return };
        let stores = nodes_on_bucket(&view, &me.record.bucket);
        let nodes = stores.iter().map(|m| (m.name.clone(), m.generation)).collect();
        let seen = Some((nodes, catalogue.digest()));
        if self.seen != seen || self.round.is_multiple_of(LOOK_EVERY) {
            self.seen = seen;
            self.update_warmup(&me.name, &stores, &catalogue);
        }
        self.load(ctx);
        if self.round.is_multiple_of(CLOSE_EVERY) {
            self.unload(&me.name, &stores, ctx);
            let block_pool = self.setup.block_pool.clone();
            self.setup.net.spawn(async move { block_pool.check_silent().await });
        }
        self.round += 1;
        self.setup.warmup_state.warming.fetch_and(self.warmup.is_warming(), Ordering::Relaxed);
    }

    fn update_warmup(&mut self, me: &str, stores: &[Arc<Member>], catalogue: &CatalogueView) {
        let mut newest: Vec<(i64, BlockId)> =
            catalogue.active_blocks().map(|m| (m.max_time, m.ulid)).collect();
        newest.sort_unstable_by(|a, b| b.cmp(a));
        let blocks: Vec<BlockId> = newest.into_iter().map(|(_, id)| id).collect();
        let mine = |id| block_owners(stores, id).iter().any(|m| m.name == me);
        let others = stores.iter().any(|m| m.name != me);
        self.warmup.update(self.setup.clock.mono_ns(), &WarmupInput { blocks: &blocks, mine: &mine, others });
    }

    fn load(&mut self, ctx: &mut Context<Self>) {
        while self.warmup.loading() < LOADS {
            let Some(id) = self.warmup.next_block() else { return };
            let block_pool = self.setup.block_pool.clone();
            let work = self.setup.net.spawn(async move { block_pool.get(id).await.map(drop) });
            ctx.spawn(work.into_actor(self).map(move |done, me, ctx| {
                let why = match done {
                    Ok(Ok(())) => None,
                    Ok(Err(e)) => Some(e.to_string()),
                    Err(e) => Some(e.to_string()),
                };
                me.warmup.record_result(me.setup.clock.mono_ns(), id, why.is_none());
                if let Some(why) = why {
                    tracing::warn!(block = %id, err = why, "could not preload a block, will retry");
                }
                me.load(ctx);
            }));
        }
    }

    fn unload(&mut self, me: &str, stores: &[Arc<Member>], ctx: &mut Context<Self>) {
        let settled = self.setup.warmup_state.settled.load(Ordering::Relaxed);
        let loaded = self.setup.block_pool.open_blocks();
        let owners = |id| block_owners(stores, id);
        for step in self.unload.update(self.setup.clock.mono_ns(), me, &loaded, settled, &owners) {
            match step {
                UnloadAction::AskOwner { node, blocks } => self.ask_loaded_blocks(node, &blocks, ctx),
                UnloadAction::Unload(id) if self.setup.block_pool.close_if_unused(id) => {
                    tracing::debug!(block = %id, "block closed; other nodes serve it now");
                }
                UnloadAction::Unload(_) => {}
            }
        }
    }

    fn ask_loaded_blocks(&self, node: Arc<Member>, blocks: &[BlockId], ctx: &mut Context<Self>) {
        let asked = (self.setup.ask)(node.clone(), encode_request(blocks));
        let asked = self.setup.net.spawn(asked);
        ctx.spawn(asked.into_actor(self).map(move |said, me, _| {
            // A peer that does not respond gets another request later.
            let Ok(Ok(said)) = said else { return };
            me.unload.record_loaded(me.setup.clock.mono_ns(), &node.name, node.generation, &ids(&said));
        }));
    }
}

fn encode_request(blocks: &[BlockId]) -> String {
    let blocks: Vec<String> = blocks.iter().take(BLOCKS_PER_REQUEST_MAX).map(BlockId::to_string).collect();
    format!("{LOADED_REPORT} {}", json!({ "blocks": blocks }))
}

/// Returns which of the requested blocks are open on this node.
pub fn report(block_pool: &BlockPool, ask: &Value) -> Option<Value> {
    let asked = ask["blocks"].as_array()?.iter().take(BLOCKS_PER_REQUEST_MAX);
    let holds =
        |v: &&Value| v.as_str().and_then(|s| s.parse().ok()).is_some_and(|id| block_pool.is_loaded(id));
    Some(asked.filter(holds).cloned().collect())
}

fn ids(said: &[u8]) -> Vec<BlockId> {
    let said: Vec<String> = serde_json::from_slice(said).unwrap_or_default();
    said.iter().filter_map(|id| id.parse().ok()).collect()
}

impl Actor for BlockLoader {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        again(ctx);
    }
}

fn again(ctx: &mut Context<BlockLoader>) {
    ctx.run_later(ROUND, |me, ctx| {
        me.update(ctx);
        again(ctx);
    });
}
