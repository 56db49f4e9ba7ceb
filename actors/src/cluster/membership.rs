//! Membership: publishes the state of this node by gossip and watches the member list.
//!
//! Message: `SetState`. With it, and every 500 ms, the actor runs its `StatePublisher`. It notifies no other actor: all
//! of them read the published view. Bound: 16 messages. After a panic it starts again
//! with the same gossip service, which it shares with others.

use std::time::Duration;

use actix::{Actor, AsyncContext, Context, Handler, Message};
use koios_cluster::NodeState;
use koios_membership::MembershipSetup;
use koios_membership::publisher::StatePublisher;
use koios_runtime::until_tick;

use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, NodeRuntime};

/// Bound of the mailbox.
const BOUND: usize = 16;
const ROUND: Duration = Duration::from_millis(500);

/// The actor that publishes the state of this node.
pub struct Membership {
    publisher: StatePublisher,
    _exit_guard: ExitGuard,
}

impl Membership {
    /// Starts the actor on a running gossip service.
    pub fn start(runtime: &NodeRuntime, setup: MembershipSetup) -> Mailbox<Self> {
        let mailbox = Mailbox::new("membership", BOUND);
        runtime.start_actor(&mailbox, "control", move |exit_guard| Self {
            publisher: StatePublisher::new(setup.clone()),
            _exit_guard: exit_guard,
        });
        mailbox
    }
}

impl Actor for Membership {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        again(ctx);
    }
}

fn again(ctx: &mut Context<Membership>) {
    ctx.run_later(until_tick(ROUND), |me, ctx| {
        me.publisher.publish(None);
        again(ctx);
    });
}

/// Sets and publishes the state of this node.
#[derive(Message)]
#[rtype(result = "()")]
pub struct SetState(pub NodeState);

impl Handler<BoundedMessage<SetState>> for Membership {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<SetState>, _: &mut Context<Self>) {
        self.publisher.publish(Some(m.body.0));
    }
}

#[cfg(test)]
pub(super) mod tests;
