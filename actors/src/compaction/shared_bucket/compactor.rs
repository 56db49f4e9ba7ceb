//! SharedCompactor: schedules the compaction rounds on a bucket that other nodes use too.
//!
//! Takes no messages. A round runs every minute, and more often if blocks are short. The work on groups runs
//! on the network runtime and the compute pool and may take longer than a round. After a panic the supervisor
//! starts the actor again. Running work continues with its leases, and the next round finds unfinished work.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, AsyncContext, Context, WrapFuture};
use tokio::runtime::Handle;

use super::scheduler::CompactionScheduler;
use crate::actix_ext::ExitGuard;

/// Bound of the mailbox, which is not used.
pub const BOUND: usize = 1;

/// The actor; see the module documentation.
pub struct SharedCompactor {
    /// `None` while a round is running.
    lead: Option<CompactionScheduler>,
    make: Arc<dyn Fn() -> CompactionScheduler + Send + Sync>,
    every: Duration,
    net: Handle,
    _exit_guard: ExitGuard,
}

impl SharedCompactor {
    /// A compactor that starts a round each `every`.
    pub fn new(
        make: Arc<dyn Fn() -> CompactionScheduler + Send + Sync>,
        every: Duration,
        net: Handle,
        exit_guard: ExitGuard,
    ) -> Self {
        Self { lead: None, make, every, net, _exit_guard: exit_guard }
    }
}

impl Actor for SharedCompactor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        tick(self, ctx);
    }
}

fn tick(me: &SharedCompactor, ctx: &mut Context<SharedCompactor>) {
    ctx.run_later(me.every, |me, ctx| {
        let mut lead = me.lead.take().unwrap_or_else(|| (me.make)());
        let work = me.net.spawn(async move {
            let outcome = lead.run_round().await;
            (lead, outcome)
        });
        ctx.spawn(work.into_actor(me).map(|joined, me, ctx| {
            match joined {
                Ok((lead, outcome)) => {
                    me.lead = Some(lead);
                    if let Err(why) = outcome {
                        tracing::warn!(err = why, "compaction round failed, will retry");
                    }
                }
                Err(e) => tracing::error!(err = %e, "internal error in a compaction round"),
            }
            tick(me, ctx);
        }));
    });
}
