//! BlockLoader: loads the blocks that this node owns before queries need them, and closes those that other
//! nodes own.
//!
//! Messages: `RoundDue` every second, `ViewChanged`, `LoadFinished` and `OwnerResponded`. It loads the blocks owned
//! by this node, four at a time. After a start `WarmupState` says that the node is loading, until that is
//! done (`koios_placement::block_warmup`). It closes open blocks of other owners when membership has been
//! unchanged for some time and the owners have confirmed that they have the blocks loaded
//! (`koios_placement::block_unload`). Any node can still serve any block on request. Downloaded data stays in
//! the disk cache while there is room, so it is not downloaded again when a block comes back.
//! Membership publishes the `WarmupState` by gossip. Queries and the requests of peers read the `BlockPool` directly,
//! so they never wait for this actor. Bounds: four loads at a time; one request
//! per peer with at most `BLOCKS_PER_REQUEST_MAX` blocks. After a panic it starts again, but does not report
//! itself as loading again.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, WrapFuture};
use koios_cluster::{ClusterView, Member};
use koios_model::BlockId;
use koios_node_storage::{BlockStorage, StorageError, WarmupState};
use koios_peer_calls::{PeerCalls, PeerClients};
use koios_placement::block_unload::{BlockUnload, UnloadAction};
use koios_placement::block_warmup::{BlockWarmup, WarmupInput};
use koios_query::coordinator::fragment_plan::{block_owners, nodes_on_bucket};
use koios_runtime::until_tick;
use koios_store::{BlockPool, CatalogueView};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::actix_ext::{ExitGuard, Mailbox, NodeRuntime};

/// Bound of the mailbox. Only the actor itself sends messages.
const BOUND: usize = 1;
/// Most blocks per request.
const BLOCKS_PER_REQUEST_MAX: usize = 1000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const ROUND: Duration = Duration::from_secs(1);
/// Number of blocks loaded at a time.
const LOADS: usize = 4;
/// A node that is alone loads blocks of an object store ahead if they have this many series.
const COSTLY_SERIES: u64 = 1000;
/// Rounds between two checks when nothing changed.
const CHECK_INTERVAL: u64 = 60;
/// Rounds between two checks which blocks to close. An owner then responds twice before its first response
/// expires.
const CLOSE_INTERVAL: u64 = 10;

/// Dependencies of the block loader.
#[derive(Clone)]
pub struct BlockLoaderSetup {
    /// The blocks of this node.
    pub storage: Arc<BlockStorage>,
    /// The version of the member list that assigns blocks to nodes.
    pub ownership_view: watch::Receiver<Arc<ClusterView>>,
    /// Shared with membership.
    pub warmup_state: Arc<WarmupState>,
    /// Calls the other owners of blocks.
    pub peers: Arc<PeerClients>,
}

/// Nodes of a bucket by name and generation, and the digest of its blocks.
type BucketVersion = (Vec<(String, u64)>, u64);

/// Decides which blocks this node keeps open.
pub struct BlockLoader {
    setup: BlockLoaderSetup,
    view: Arc<ClusterView>,
    warmup: BlockWarmup,
    unload: BlockUnload,
    round: u64,
    seen: Option<BucketVersion>,
    _exit_guard: ExitGuard,
}

impl BlockLoader {
    /// Starts the actor.
    pub fn start(runtime: &NodeRuntime, setup: BlockLoaderSetup) {
        runtime.start_actor(&Mailbox::new("store", BOUND), "background", move |exit_guard| {
            let mut setup = setup.clone();
            let view = setup.ownership_view.borrow_and_update().clone();
            Self {
                setup,
                view,
                warmup: BlockWarmup::default(),
                unload: BlockUnload::default(),
                round: 0,
                seen: None,
                _exit_guard: exit_guard,
            }
        });
    }

    fn update(&mut self, ctx: &mut Context<Self>) {
        let view = self.view.clone();
        let catalogue = self.setup.storage.view();
        let Some(me) = view.local_member().filter(|m| m.is_ready() && catalogue.was_read()) else { return };
        let stores = nodes_on_bucket(&view, &me.record.bucket);
        let nodes = stores.iter().map(|m| (m.name.clone(), m.generation)).collect();
        let seen = Some((nodes, catalogue.digest()));
        if self.seen != seen || self.round.is_multiple_of(CHECK_INTERVAL) {
            self.seen = seen;
            self.update_warmup(&me.name, &stores, &catalogue);
        }
        self.load(ctx);
        if self.round.is_multiple_of(CLOSE_INTERVAL) {
            self.unload(&me.name, &stores, ctx);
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
        let is_remote = self.setup.storage.bucket.local_root().is_none();
        let is_costly = |id| {
            is_remote && catalogue.blocks().get(&id).is_some_and(|m| m.stats.num_series >= COSTLY_SERIES)
        };
        self.warmup.update(
            self.setup.storage.clock.mono_ns(),
            &WarmupInput { blocks: &blocks, mine: &mine, is_costly: &is_costly, others },
        );
    }

    fn load(&mut self, ctx: &mut Context<Self>) {
        while self.warmup.loading() < LOADS {
            let Some(id) = self.warmup.next_block() else { return };
            let block_pool = self.setup.storage.block_pool.clone();
            let work = self.setup.storage.net.spawn(async move { Ok(block_pool.get(id).await.map(drop)?) });
            ctx.spawn(work.into_actor(self).map(move |joined, _, ctx| {
                ctx.notify(LoadFinished { id, result: joined.unwrap_or_else(|e| Err(e.into())) });
            }));
        }
    }

    fn unload(&mut self, me: &str, stores: &[Arc<Member>], ctx: &mut Context<Self>) {
        let settled = self.setup.warmup_state.settled.load(Ordering::Relaxed);
        let loaded = self.setup.storage.block_pool.open_blocks();
        let owners = |id| block_owners(stores, id);
        for step in self.unload.update(self.setup.storage.clock.mono_ns(), me, &loaded, settled, &owners) {
            match step {
                UnloadAction::AskOwner { node, blocks } => self.request_loaded_blocks(node, &blocks, ctx),
                UnloadAction::Unload(id) if self.setup.storage.block_pool.close_if_unused(id) => {
                    tracing::debug!(block = %id, "block closed; other nodes serve it now");
                }
                UnloadAction::Unload(_) => {}
            }
        }
    }

    fn request_loaded_blocks(&self, owner: Arc<Member>, blocks: &[BlockId], ctx: &mut Context<Self>) {
        let blocks = blocks.iter().take(BLOCKS_PER_REQUEST_MAX).map(BlockId::to_string).collect();
        let peers = self.setup.peers.clone();
        let call = self.setup.storage.net.spawn(async move {
            let response =
                peers.call::<Loaded>(&owner, &LoadedRequest { blocks }, REQUEST_TIMEOUT).await.ok()?;
            let loaded = response.iter().filter_map(|id| id.parse().ok()).collect();
            Some(OwnerResponded { owner, loaded })
        });
        ctx.spawn(call.into_actor(self).map(|joined, _, ctx| {
            // A peer that does not respond gets another request later.
            if let Ok(Some(responded)) = joined {
                ctx.notify(responded);
            }
        }));
    }
}

koios_peer_calls::peer_call! {
    /// Which of the requested blocks the called node has open.
    Loaded = Read("loaded", LoadedRequest) -> Vec<String>;
}

#[derive(Serialize, Deserialize)]
struct LoadedRequest {
    blocks: Vec<String>,
}

/// Lets peers ask which blocks are open in `block_pool`.
pub fn register_calls(calls: &PeerCalls, block_pool: Arc<BlockPool>) {
    calls.register_blocking::<Loaded>(move |LoadedRequest { mut blocks }| {
        blocks.truncate(BLOCKS_PER_REQUEST_MAX);
        blocks.retain(|id| id.parse().is_ok_and(|id| block_pool.is_loaded(id)));
        Ok(blocks)
    });
}

impl Actor for BlockLoader {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        let changes = futures::stream::unfold(self.setup.ownership_view.clone(), |mut views| async move {
            views.changed().await.ok()?;
            let view = views.borrow_and_update().clone();
            Some((ViewChanged(view), views))
        });
        ctx.add_message_stream(changes);
        ctx.notify_later(RoundDue, ROUND);
    }
}

/// Another member list assigns the blocks now. The next round acts on it.
#[derive(Message)]
#[rtype(result = "()")]
struct ViewChanged(Arc<ClusterView>);

impl Handler<ViewChanged> for BlockLoader {
    type Result = ();

    fn handle(&mut self, ViewChanged(view): ViewChanged, _: &mut Context<Self>) {
        self.view = view;
    }
}

/// It is time to compare the open blocks with the catalogue and the member list.
#[derive(Message)]
#[rtype(result = "()")]
struct RoundDue;

impl Handler<RoundDue> for BlockLoader {
    type Result = ();

    fn handle(&mut self, _: RoundDue, ctx: &mut Context<Self>) {
        self.update(ctx);
        ctx.notify_later(RoundDue, until_tick(ROUND));
    }
}

/// A block is open, or could not be opened.
#[derive(Message)]
#[rtype(result = "()")]
struct LoadFinished {
    id: BlockId,
    result: Result<(), StorageError>,
}

impl Handler<LoadFinished> for BlockLoader {
    type Result = ();

    fn handle(&mut self, LoadFinished { id, result }: LoadFinished, ctx: &mut Context<Self>) {
        self.warmup.record_result(self.setup.storage.clock.mono_ns(), id, result.is_ok());
        koios_telemetry::log_state!(result.err(), "could not preload a block, will retry", block = id);
        self.load(ctx);
    }
}

/// Another owner has these blocks open.
#[derive(Message)]
#[rtype(result = "()")]
struct OwnerResponded {
    owner: Arc<Member>,
    loaded: Vec<BlockId>,
}

impl Handler<OwnerResponded> for BlockLoader {
    type Result = ();

    fn handle(&mut self, OwnerResponded { owner, loaded }: OwnerResponded, _: &mut Context<Self>) {
        self.unload.record_loaded(self.setup.storage.clock.mono_ns(), &owner.name, owner.generation, &loaded);
    }
}
