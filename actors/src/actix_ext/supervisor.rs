//! Restarts an actor after a panic.
//!
//! The supervisor of actix restarts an actor only after an orderly stop: a panic in a handler ends the actor
//! and closes its address for good. A `Supervisor` keeps a factory. Each actor that it creates contains an
//! `ExitGuard`. When the actor is dropped, for whatever reason, the guard notifies the supervisor, which
//! creates the next one and sets its address in the mailbox. `Tasks` counts the restarts and spaces them out.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use actix::{Actor, ArbiterHandle, AsyncContext, Context};
use futures::FutureExt;
use koios_runtime::{Instance, Tasks};
use tokio::sync::{mpsc, watch};

use super::mailbox::Mailbox;

/// A field of every supervised actor; its drop tells the supervisor that the actor ended.
#[derive(Debug)]
pub struct ExitGuard {
    /// Gets the message of the panic, if there was one.
    on_end: mpsc::Sender<Option<String>>,
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        let _ =
            self.on_end.try_send(koios_telemetry::take_panic_message().filter(|_| std::thread::panicking()));
    }
}

/// Keeps one actor running until it is dropped. The actor then stops after its last message.
pub struct Supervisor {
    stop: watch::Sender<bool>,
    restarts: Arc<AtomicU64>,
}

impl Supervisor {
    /// Starts an actor made by `factory` on `arbiter`, reachable through `mailbox`, and restarts it when it ends.
    pub fn start<A, F>(tasks: &Tasks, mailbox: Mailbox<A>, arbiter: ArbiterHandle, factory: F) -> Self
    where
        A: Actor<Context = Context<A>>,
        F: Fn(ExitGuard) -> A + Send + Sync + 'static,
    {
        let (stop, stopped) = watch::channel(false);
        let mut instance = tasks.instance(mailbox.name());
        let launcher = Launcher { mailbox, arbiter, factory: Arc::new(factory), stopped };
        let mut ended = launcher.launch(&instance);
        let restarts = Arc::new(AtomicU64::new(0));
        let counter = restarts.clone();
        // Boxed, so that the task is compiled once for all actors.
        tasks.net().spawn(FutureExt::boxed(async move {
            loop {
                let (is_stopped, panic) = tokio::select! {
                    biased;
                    () = until_stopped(launcher.stopped.clone()) => (true, None),
                    panic = ended.recv() => (false, panic.flatten()),
                };
                launcher.mailbox.set_address(None);
                // At the end of the node, a thread drops its actors in any order, so one may end before the owner of its supervisor.
                if is_stopped || (panic.is_none() && !launcher.arbiter.spawn_fn(|| ())) {
                    return;
                }
                counter.fetch_add(1, Ordering::Relaxed);
                instance.wait_before_restart(panic).await;
                ended = launcher.launch(&instance);
            }
        }));
        Self { stop, restarts }
    }

    /// Number of restarts of this actor.
    pub fn restarts(&self) -> u64 {
        self.restarts.load(Ordering::Relaxed)
    }

    /// Stops the actor after its last message, without a restart.
    pub fn stop(&self) {
        self.stop.send_replace(true);
    }
}

async fn until_stopped(mut stopped: watch::Receiver<bool>) {
    let _ = stopped.wait_for(|is_stopped| *is_stopped).await;
}

struct Launcher<A: Actor> {
    mailbox: Mailbox<A>,
    arbiter: ArbiterHandle,
    factory: Arc<dyn Fn(ExitGuard) -> A + Send + Sync>,
    stopped: watch::Receiver<bool>,
}

impl<A: Actor<Context = Context<A>>> Launcher<A> {
    /// Starts an actor behind the mailbox. The result gets a message when the actor ends.
    fn launch(&self, instance: &Instance) -> mpsc::Receiver<Option<String>> {
        let (on_end, ended) = mpsc::channel(1);
        let factory = self.factory.clone();
        let bound = self.mailbox.bound();
        // Only debug builds take requests to panic. A pending future keeps an actor alive, so this one ends at the stop.
        let hook = cfg!(debug_assertions).then(|| (instance.panic_on_request(), self.stopped.clone()));
        let address = A::start_in_arbiter(&self.arbiter, move |ctx| {
            // The permits of the mailbox are the bound, so the actix mailbox must never be smaller.
            ctx.set_mailbox_capacity(bound.max(16));
            if let Some((panic, stopped)) = hook {
                ctx.spawn(actix::fut::wrap_future(async move {
                    tokio::select! {
                        () = panic => {}
                        () = until_stopped(stopped) => {}
                    }
                }));
            }
            factory(ExitGuard { on_end })
        });
        self.mailbox.set_address(Some(address));
        ended
    }
}

#[cfg(test)]
mod tests {
    use super::super::mailbox::BoundedMessage;
    use super::*;
    use actix::{Arbiter, Handler, Message};
    use std::time::Duration;

    struct Touchy {
        _exit_guard: Option<ExitGuard>,
        seen: u32,
    }
    impl Actor for Touchy {
        type Context = Context<Self>;
    }
    impl actix::Supervised for Touchy {}

    #[derive(Message)]
    #[rtype(result = "u32")]
    struct Poke(bool);
    impl Handler<Poke> for Touchy {
        type Result = u32;
        fn handle(&mut self, m: Poke, _: &mut Context<Self>) -> u32 {
            assert!(!m.0, "poked too hard");
            self.seen += 1;
            self.seen
        }
    }
    impl Handler<BoundedMessage<Poke>> for Touchy {
        type Result = u32;
        fn handle(&mut self, m: BoundedMessage<Poke>, ctx: &mut Context<Self>) -> u32 {
            self.handle(m.body, ctx)
        }
    }

    /// The problem in actix: after a panic the actor is gone for good, with or without its supervisor.
    #[actix::test]
    async fn actix_supervisor_does_not_survive_a_panic() {
        let arbiter = Arbiter::new();
        let addr =
            actix::Supervisor::start_in_arbiter(&arbiter.handle(), |_| Touchy { _exit_guard: None, seen: 0 });
        assert_eq!(addr.send(Poke(false)).await, Ok(1));
        assert!(addr.send(Poke(true)).await.is_err());
        assert!(addr.send(Poke(false)).await.is_err(), "closed after the panic");
        arbiter.stop();
    }

    #[actix::test]
    async fn an_actor_that_ends_with_its_thread_has_not_failed() {
        let (arbiter, tasks) = (Arbiter::new(), Tasks::current());
        let mailbox: Mailbox<Touchy> = Mailbox::new("touchy", 8);
        let supervisor = Supervisor::start(&tasks, mailbox.clone(), arbiter.handle(), |f| Touchy {
            _exit_guard: Some(f),
            seen: 0,
        });
        assert_eq!(mailbox.ask(Poke(false), Duration::from_secs(60)).await, Ok(1));
        arbiter.stop();
        arbiter.join().unwrap();
        while tasks.statuses()[0].running > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(supervisor.restarts(), 0);
    }

    #[actix::test]
    async fn a_supervisor_brings_the_actor_back() {
        let arbiter = Arbiter::new();
        let mailbox: Mailbox<Touchy> = Mailbox::new("touchy", 8);
        let tasks = Tasks::current();
        let supervisor = Supervisor::start(&tasks, mailbox.clone(), arbiter.handle(), |f| Touchy {
            _exit_guard: Some(f),
            seen: 0,
        });
        let timeout = Duration::from_secs(5);
        assert_eq!(mailbox.ask(Poke(false), timeout).await, Ok(1));
        assert!(mailbox.ask(Poke(true), timeout).await.is_err());
        let mut back = mailbox.ask(Poke(false), timeout).await;
        for _ in 0..2000 {
            if back.is_ok() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
            back = mailbox.ask(Poke(false), timeout).await;
        }
        assert_eq!(back, Ok(1), "a fresh actor answers behind the same mailbox");
        assert_eq!(tasks.statuses()[0].restarts, 1);
        supervisor.stop();
        arbiter.stop();
    }
}
