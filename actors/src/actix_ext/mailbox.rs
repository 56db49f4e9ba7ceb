//! A bound on the messages that wait for an actor.
//!
//! An actix mailbox holds `capacity` messages plus one for every clone of its address, so 10,000 callers can
//! put 10,000 messages into a mailbox of 4. Here each message contains a permit, which is returned when the
//! handler has finished: waiting and running messages together never exceed the bound. The supervisor
//! replaces the address behind the mailbox after a restart, so callers can keep their handle.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Addr, Context, Handler, Message, ResponseFuture};
use arc_swap::ArcSwapOption;
use koios_runtime::AskError;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinError;

use super::ask_error::from_mailbox;

/// A message with its permit. Handlers are written for `BoundedMessage<M>`. A handler that responds later
/// must keep the permit until then.
pub struct BoundedMessage<M> {
    /// The message.
    pub body: M,
    /// Dropped when the work is done.
    pub permit: OwnedSemaphorePermit,
}

impl<M: Message> Message for BoundedMessage<M>
where
    M::Result: 'static,
{
    type Result = M::Result;
}

/// The response of a handler that runs `work` on the runtime `net`. `permit` is kept until the work has finished.
pub fn respond_later<T: Send + 'static, E: From<JoinError> + Send + 'static>(
    net: &Handle,
    permit: OwnedSemaphorePermit,
    work: impl Future<Output = Result<T, E>> + Send + 'static,
) -> ResponseFuture<Result<T, E>> {
    let task = net.spawn(work);
    Box::pin(async move {
        let _permit = permit;
        task.await?
    })
}

/// A bounded handle to an actor that stays valid when the actor restarts. Clones share the bound.
pub struct Mailbox<A: Actor> {
    name: &'static str,
    bound: usize,
    permits: Arc<Semaphore>,
    address: Arc<ArcSwapOption<Addr<A>>>,
}

impl<A: Actor> Clone for Mailbox<A> {
    fn clone(&self) -> Self {
        Self {
            name: self.name,
            bound: self.bound,
            permits: self.permits.clone(),
            address: self.address.clone(),
        }
    }
}

impl<A: Actor<Context = Context<A>>> Mailbox<A> {
    /// A mailbox that has no actor yet.
    pub fn new(name: &'static str, bound: usize) -> Self {
        Self { name, bound, permits: Arc::new(Semaphore::new(bound)), address: Arc::default() }
    }

    /// Sets the current address of the actor.
    pub fn set_address(&self, address: Option<Addr<A>>) {
        self.address.store(address.map(Arc::new));
    }

    /// The actor's name.
    pub fn name(&self) -> &'static str {
        self.name
    }

    /// Most messages that wait or run at a time.
    pub fn bound(&self) -> usize {
        self.bound
    }

    /// Messages that wait or are being handled.
    pub fn depth(&self) -> usize {
        self.bound - self.permits.available_permits().min(self.bound)
    }

    /// Sends a message and waits for the result. If the mailbox is full, waits until there is room.
    ///
    /// # Errors
    /// `AskError::Down` when the actor ended before it responded, `TimedOut` after `timeout`.
    pub async fn ask<M>(&self, body: M, timeout: Duration) -> Result<M::Result, AskError>
    where
        M: Message<Result: Send> + Send + 'static,
        A: Handler<BoundedMessage<M>>,
    {
        let late = AskError::TimedOut { actor: self.name };
        let whole = async {
            let permit = self
                .permits
                .clone()
                .acquire_owned()
                .await
                .map_err(|_| AskError::Down { actor: self.name })?;
            let address = self.address.load_full().ok_or(AskError::Down { actor: self.name })?;
            address.send(BoundedMessage { body, permit }).await.map_err(|e| from_mailbox(self.name, e))
        };
        tokio::time::timeout(timeout, whole).await.map_err(|_| late)?
    }

    /// Sends a message without waiting for a result. Fails if the mailbox is full.
    ///
    /// # Errors
    /// `AskError::Overloaded` or `Down`; the message is dropped in both cases.
    pub fn send<M>(&self, body: M) -> Result<(), AskError>
    where
        M: Message<Result = ()> + Send + 'static,
        A: Handler<BoundedMessage<M>>,
    {
        let permit = self.permits.clone().try_acquire_owned();
        let permit = permit.map_err(|_| AskError::Overloaded { actor: self.name, bound: self.bound })?;
        let address = self.address.load_full().ok_or(AskError::Down { actor: self.name })?;
        address.do_send(BoundedMessage { body, permit });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    struct Slow(Arc<AtomicUsize>);

    impl Actor for Slow {
        type Context = Context<Self>;
    }

    #[derive(Message)]
    #[rtype(result = "()")]
    struct Work(Arc<AtomicUsize>);
    impl Drop for Work {
        fn drop(&mut self) {
            self.0.fetch_sub(1, Ordering::SeqCst);
        }
    }

    fn work(alive: &Arc<AtomicUsize>) -> Work {
        alive.fetch_add(1, Ordering::SeqCst);
        Work(alive.clone())
    }

    impl Handler<BoundedMessage<Work>> for Slow {
        type Result = actix::ResponseFuture<()>;
        fn handle(&mut self, m: BoundedMessage<Work>, _: &mut Context<Self>) -> Self::Result {
            let done = self.0.clone();
            Box::pin(async move {
                tokio::time::sleep(Duration::from_millis(1)).await;
                drop(m);
                done.fetch_add(1, Ordering::SeqCst);
            })
        }
    }

    /// The problem in actix: a mailbox with a capacity of 4 takes one more message for each clone of the
    /// address.
    #[actix::test]
    async fn actix_capacity_bounds_nothing() {
        struct Stuck;
        impl Actor for Stuck {
            type Context = Context<Self>;
            fn started(&mut self, ctx: &mut Self::Context) {
                ctx.set_mailbox_capacity(4);
            }
        }
        impl Handler<Work> for Stuck {
            type Result = ();
            fn handle(&mut self, _: Work, _: &mut Context<Self>) {}
        }
        let addr = Stuck.start();
        let alive = Arc::new(AtomicUsize::new(0));
        let clones: Vec<_> = (0..500).map(|_| addr.clone()).collect();
        let taken = clones.iter().filter(|a| a.try_send(work(&alive)).is_ok()).count();
        assert_eq!(taken, 500, "five hundred messages wait in a mailbox of four");
    }

    #[actix::test]
    async fn permits_bound_what_waits_and_runs() {
        let done = Arc::new(AtomicUsize::new(0));
        let alive = Arc::new(AtomicUsize::new(0));
        let mailbox: Mailbox<Slow> = Mailbox::new("slow", 4);
        mailbox.set_address(Some(Slow(done.clone()).start()));
        let mut asks = Vec::new();
        for _ in 0..200 {
            let (mailbox, work) = (mailbox.clone(), work(&alive));
            asks.push(actix::spawn(async move { mailbox.ask(work, Duration::from_secs(20)).await }));
        }
        let mut deepest = 0;
        while done.load(Ordering::SeqCst) < 200 {
            deepest = deepest.max(mailbox.depth());
            tokio::task::yield_now().await;
        }
        assert!(deepest <= 4, "{deepest}");
        for ask in asks {
            ask.await.unwrap().unwrap();
        }
        assert_eq!(alive.load(Ordering::SeqCst), 0);
    }

    #[actix::test]
    async fn a_full_room_and_a_dead_actor_are_told_apart() {
        let alive = Arc::new(AtomicUsize::new(0));
        let mailbox: Mailbox<Slow> = Mailbox::new("slow", 1);
        assert_eq!(
            mailbox.ask(work(&alive), Duration::from_secs(1)).await,
            Err(AskError::Down { actor: "slow" })
        );
        mailbox.set_address(Some(Slow(Arc::default()).start()));
        mailbox.send(work(&alive)).unwrap();
        assert_eq!(mailbox.send(work(&alive)), Err(AskError::Overloaded { actor: "slow", bound: 1 }));
    }
}
