//! RuleAssigner: learns which rule groups the peers know and how far they are, and gives the groups their owners.
//!
//! The actor does so every second (less often in a large cluster), when the ring changes, and for the message `AssignGroups`; one assignment runs at a
//! time. Bound: 64 messages.
//! After a restart the actor gets the whole list of each peer again before it assigns anything.

use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, AtomicResponse, Context, Handler, Message,
    ResponseActFuture, WrapFuture,
};
use koios_ruler::NodeRules;
use koios_rules::assignment::ClusterGroups;
use koios_runtime::until_tick;
use tokio::runtime::Handle;

use crate::actix_ext::{BoundedMessage, ExitGuard};

/// Bound of the mailbox.
pub const BOUND: usize = 64;
const ASSIGN_INTERVAL: Duration = Duration::from_secs(1);

/// The actor that decides which node evaluates which group.
pub struct RuleAssigner {
    rules: Arc<NodeRules>,
    net: Handle,
    cluster: ClusterGroups,
    _exit_guard: ExitGuard,
}

impl RuleAssigner {
    /// An assigner that knows no groups of peers yet.
    pub fn new(rules: Arc<NodeRules>, net: Handle, exit_guard: ExitGuard) -> Self {
        Self { rules, net, cluster: ClusterGroups::default(), _exit_guard: exit_guard }
    }

    /// One assignment, on the network runtime. The actor must handle nothing else until it ends.
    fn assign(&mut self) -> ResponseActFuture<Self, ()> {
        let rules = self.rules.clone();
        let mut cluster = std::mem::take(&mut self.cluster);
        let assignment = self.net.spawn(async move {
            rules.assign(&mut cluster).await;
            cluster
        });
        Box::pin(assignment.into_actor(self).map(|cluster, me, ctx| match cluster {
            Ok(cluster) => me.cluster = cluster,
            // The assignment panicked. The supervisor starts a new actor.
            Err(_) => ctx.stop(),
        }))
    }

    /// Assigns now, and again after each interval or change of the ring, until gossip ends.
    fn assign_regularly(&mut self, ctx: &mut Context<Self>) {
        let mut views = self.rules.gossip.subscribe();
        let view = views.borrow_and_update().clone();
        let (ring, interval) = (view.ring_hash(), view.paced(ASSIGN_INTERVAL));
        let pause = async move {
            let changed = async { views.wait_for(|view| view.ring_hash() != ring).await.is_ok() };
            tokio::time::timeout(until_tick(interval), changed).await != Ok(false)
        };
        ctx.wait(self.assign().map(|(), me, ctx| {
            ctx.spawn(pause.into_actor(me).map(|has_gossip, me, ctx| {
                if has_gossip {
                    me.assign_regularly(ctx);
                }
            }));
        }));
    }
}

impl Actor for RuleAssigner {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.assign_regularly(ctx);
    }
}

/// Assigns the groups now, because they have changed. The response comes when the manager has them.
#[derive(Message)]
#[rtype(result = "()")]
pub struct AssignGroups;

impl Handler<BoundedMessage<AssignGroups>> for RuleAssigner {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, message: BoundedMessage<AssignGroups>, _: &mut Context<Self>) -> Self::Result {
        AtomicResponse::new(Box::pin(self.assign().map(move |(), _, _| drop(message.permit))))
    }
}
