//! Leaving the cluster: this node's vote on which node may stop, its own permission to stop, and copies of its blocks.
//!
//! Messages: `CastVote`, `RequestStop`, `WaitToStop`, `KeepsHead`, `EndSingleCopies`, `HandOverBlocks`. Each of them may be repeated.
//! The rules of voting are in `koios_placement::stop_permission`. Calls to peers run on the network runtime, so the actor
//! votes while it waits for them. Invariant: a vote that was given, and what an operator has announced, outlive a
//! restart of the actor (`DepartureState`). Bound: `BOUND` messages.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Context, Handler, Message, MessageResult, ResponseFuture};
use koios_block_copies::CopyError;
use koios_block_copies::departure::{DepartureSetup, DepartureState, VoteCall};
use koios_block_copies::hand_over::StopPlan;
use koios_block_copies::stop_permission::StopAnswer;
use koios_cluster::view::departure::Departure;
use koios_peer_calls::{CallRefusal, PeerCalls};
use koios_placement::stop_permission::{Vote, VoteIntent, VoteRequest};
use koios_runtime::AskError;
use tokio::sync::OwnedSemaphorePermit;

use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, NodeRuntime};

const NAME: &str = "departure";
/// Bound of the mailbox. Requests of operators stay in it for seconds, and must leave room for votes.
const BOUND: usize = 256;
/// Longer than all voting rounds and the wait for another node that leaves.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Pause before a message is sent again to an actor that is restarting.
const RESEND_INTERVAL: Duration = Duration::from_millis(20);

struct DepartureActor {
    state: Arc<DepartureState>,
    _exit_guard: ExitGuard,
}

impl Actor for DepartureActor {
    type Context = Context<Self>;
}

impl DepartureActor {
    /// Runs `work` on the network runtime, which owns the connections. The result is `None` after a panic.
    fn on_net<F>(
        &self,
        permit: OwnedSemaphorePermit,
        work: impl FnOnce(Arc<DepartureState>) -> F,
    ) -> ResponseFuture<Option<F::Output>>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let task = self.state.setup.storage.net.spawn(work(self.state.clone()));
        Box::pin(async move {
            let _permit = permit;
            task.await.ok()
        })
    }
}

/// A peer requests this node's vote.
#[derive(Clone, Message)]
#[rtype(result = "Vote")]
struct CastVote(VoteRequest);

impl Handler<BoundedMessage<CastVote>> for DepartureActor {
    type Result = MessageResult<BoundedMessage<CastVote>>;

    fn handle(&mut self, message: BoundedMessage<CastVote>, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.state.vote(&message.body.0))
    }
}

#[derive(Clone, Message)]
#[rtype(result = "Option<StopAnswer>")]
struct RequestStop {
    returns: bool,
}

impl Handler<BoundedMessage<RequestStop>> for DepartureActor {
    type Result = ResponseFuture<Option<StopAnswer>>;

    fn handle(&mut self, message: BoundedMessage<RequestStop>, _: &mut Context<Self>) -> Self::Result {
        let returns = message.body.returns;
        self.on_net(message.permit, |state| async move { state.request_for_operator(returns).await })
    }
}

#[derive(Clone, Message)]
#[rtype(result = "Option<StopPlan>")]
struct WaitToStop;

impl Handler<BoundedMessage<WaitToStop>> for DepartureActor {
    type Result = ResponseFuture<Option<StopPlan>>;

    fn handle(&mut self, message: BoundedMessage<WaitToStop>, _: &mut Context<Self>) -> Self::Result {
        self.on_net(message.permit, DepartureState::wait_to_stop)
    }
}

#[derive(Clone, Message)]
#[rtype(result = "bool")]
struct KeepsHead;

impl Handler<BoundedMessage<KeepsHead>> for DepartureActor {
    type Result = bool;

    fn handle(&mut self, _: BoundedMessage<KeepsHead>, _: &mut Context<Self>) -> bool {
        self.state.keeps_head()
    }
}

#[derive(Clone, Message)]
#[rtype(result = "Result<(), CopyError>")]
struct EndSingleCopies;

impl Handler<BoundedMessage<EndSingleCopies>> for DepartureActor {
    type Result = ResponseFuture<Result<(), CopyError>>;

    fn handle(&mut self, message: BoundedMessage<EndSingleCopies>, _: &mut Context<Self>) -> Self::Result {
        let state = self.state.clone();
        Box::pin(async move {
            let _permit = message.permit;
            state.end_unreplicated_ranges().await
        })
    }
}

#[derive(Clone, Message)]
#[rtype(result = "Option<Result<(), CopyError>>")]
struct HandOverBlocks(Duration);

impl Handler<BoundedMessage<HandOverBlocks>> for DepartureActor {
    type Result = ResponseFuture<Option<Result<(), CopyError>>>;

    fn handle(&mut self, message: BoundedMessage<HandOverBlocks>, _: &mut Context<Self>) -> Self::Result {
        let limit = message.body.0;
        self.on_net(message.permit, |state| state.hand_over_blocks(limit))
    }
}

/// Sends messages to the departure actor, and waits for it while it restarts.
#[derive(Clone)]
pub struct DepartureHandle(Mailbox<DepartureActor>);

impl DepartureHandle {
    /// Starts the actor.
    pub fn start(setup: DepartureSetup, runtime: &NodeRuntime) -> Self {
        let state = Arc::new(DepartureState::new(setup));
        state.publish(Departure::Stays);
        let mailbox = Mailbox::new(NAME, BOUND);
        runtime.start_actor(&mailbox, "control", move |exit_guard| DepartureActor {
            state: state.clone(),
            _exit_guard: exit_guard,
        });
        Self(mailbox)
    }

    /// Answers the requests of peers for a vote.
    pub fn register(&self, calls: &PeerCalls) {
        let handle = self.clone();
        calls.register::<VoteCall, _>(move |request| {
            let handle = handle.clone();
            // After a refusal, the peer would count the majority without this node.
            async move {
                handle
                    .ask(CastVote(request), RESPONSE_TIMEOUT)
                    .await
                    .map_err(|e| CallRefusal::Unavailable(e.to_string()))
            }
        });
    }

    /// Requests the permission to stop for an operator. `returns`: the node will restart with its data directory.
    pub async fn request_stop(&self, returns: bool) -> StopAnswer {
        self.ask(RequestStop { returns }, RESPONSE_TIMEOUT)
            .await
            .ok()
            .flatten()
            .unwrap_or(StopAnswer::Unknown)
    }

    /// The node that has this node's vote to stop, if the actor tells within `timeout`.
    pub async fn vote_holder(&self, timeout: Duration) -> Option<String> {
        // No node has an empty name, so this releases nothing.
        let request = VoteRequest { node: String::new(), generation: 0, round: 0, wish: VoteIntent::Release };
        let vote = self.ask(CastVote(request), timeout).await.ok()?;
        Some(vote.holder).filter(|holder| !holder.is_empty())
    }

    /// Waits until this node may leave. Returns the time limit for `hand_over_blocks`, if its blocks are to be copied.
    pub async fn wait_to_stop(&self) -> Option<Duration> {
        self.ask(WaitToStop, RESPONSE_TIMEOUT).await.ok()??.copy_limit
    }

    /// Whether the head stays on the disk for an announced restart, instead of becoming blocks.
    pub async fn keeps_head(&self) -> bool {
        self.ask(KeepsHead, RESPONSE_TIMEOUT).await.unwrap_or(false)
    }

    /// Ends all unreplicated ranges after the head was uploaded to a bucket that another node reads. Otherwise results
    /// would have a warning for them while this node starts again.
    ///
    /// # Errors
    /// When the ranges cannot be saved.
    pub async fn end_unreplicated_ranges(&self) -> Result<(), CopyError> {
        self.ask(EndSingleCopies, RESPONSE_TIMEOUT).await?
    }

    /// Copies all blocks within `limit`, after the head was written to blocks. Then the other nodes know that this node
    /// has no data that they lack.
    ///
    /// # Errors
    /// Why data may exist only on this node.
    pub async fn hand_over_blocks(&self, limit: Duration) -> Result<(), CopyError> {
        self.ask(HandOverBlocks(limit), limit + RESPONSE_TIMEOUT)
            .await?
            .ok_or(AskError::Down { actor: NAME })?
    }

    async fn ask<M>(&self, message: M, timeout: Duration) -> Result<M::Result, AskError>
    where
        M: Message<Result: Send> + Clone + Send + 'static,
        DepartureActor: Handler<BoundedMessage<M>>,
    {
        let attempts = async move {
            loop {
                match self.0.ask(message.clone(), timeout).await {
                    Err(AskError::Down { .. }) => tokio::time::sleep(RESEND_INTERVAL).await,
                    result => return result,
                }
            }
        };
        tokio::time::timeout(timeout, attempts).await.unwrap_or(Err(AskError::TimedOut { actor: NAME }))
    }
}

#[cfg(test)]
mod tests;
