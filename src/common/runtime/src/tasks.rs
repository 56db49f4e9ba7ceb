//! The long-lived loops and actors of a node: starts a loop again after a panic, and counts both by name.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

use crate::Backoff;

const RESTART_PAUSE_MIN: Duration = Duration::from_millis(20);
const RESTART_PAUSE_MAX: Duration = Duration::from_secs(5);
/// After an instance has run this long, the pause before its next restart is short again.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// Maximum length of the message of a panic that is kept, characters.
const MESSAGE_CHARS_MAX: usize = 300;

/// Boxed, so that the supervisor and its tasks are compiled once, and not for each loop.
type Work = std::pin::Pin<Box<dyn Future<Output = ()> + Send>>;

/// The state of all loops or actors with one name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskStatus {
    /// The label `actor` in metrics.
    pub name: &'static str,
    /// Instances that run now.
    pub running: usize,
    /// Restarts of all instances.
    pub restarts: u64,
}

#[derive(Debug, Default)]
struct Counters {
    running: AtomicUsize,
    restarts: AtomicU64,
    last_failure: Mutex<Option<(Instant, String)>>,
    panic_requests: Notify,
}

/// The network runtime of a node, and everything long-lived on it and on the threads of actors. Clones share the list.
#[derive(Clone, Debug)]
pub struct Tasks {
    net: Handle,
    by_name: Arc<Mutex<BTreeMap<&'static str, Arc<Counters>>>>,
}

impl Tasks {
    /// An empty list for loops that run on `net`.
    pub fn new(net: Handle) -> Self {
        Self { net, by_name: Arc::default() }
    }

    /// An empty list for the runtime of the caller.
    pub fn current() -> Self {
        Self::new(Handle::current())
    }

    /// The runtime, for work that ends by itself.
    pub fn net(&self) -> &Handle {
        &self.net
    }

    /// Runs `work` with a clone of `state`, and with a new clone after each panic. Work that returns is done.
    pub fn supervise<S, F>(
        &self,
        name: &'static str,
        state: S,
        work: impl Fn(S) -> F + Send + 'static,
    ) -> TaskHandle
    where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        self.start(name, Box::new(move || Box::pin(work(state.clone()))))
    }

    /// As `supervise`, on a thread of its own with the same name. So `work` may block, and waits for no other task. It
    /// can use timers and channels, but no sockets.
    ///
    /// # Errors
    /// When the operating system cannot start a thread.
    pub fn supervise_on_thread<S, F>(
        &self,
        name: &'static str,
        state: S,
        work: impl Fn(S) -> F + Send + 'static,
    ) -> std::io::Result<()>
    where
        S: Clone + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        let supervisor = self.supervisor(name, Box::new(move || Box::pin(work(state.clone()))));
        let run = move || {
            let runtime = Builder::new_current_thread().enable_time().build();
            runtime.expect("BUG: a runtime without sockets needs nothing of the system").block_on(supervisor);
        };
        std::thread::Builder::new().name(name.to_owned()).spawn(run).map(drop)
    }

    fn start(&self, name: &'static str, work: Box<dyn Fn() -> Work + Send>) -> TaskHandle {
        TaskHandle(self.net.spawn(self.supervisor(name, work)).abort_handle())
    }

    fn supervisor(&self, name: &'static str, work: Box<dyn Fn() -> Work + Send>) -> Work {
        let mut instance = self.instance(name);
        Box::pin(async move {
            loop {
                let (run, panic) = (work(), instance.panic_on_request());
                // The set aborts the work when the supervisor is stopped.
                let mut set = JoinSet::new();
                set.spawn(async move {
                    tokio::select! {
                        () = run => {}
                        () = panic => {}
                    }
                });
                match set.join_next().await {
                    Some(Err(error)) if error.is_panic() => {
                        let panic = error.into_panic();
                        let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
                        let message = text.or_else(|| panic.downcast().ok().map(|text: Box<String>| *text));
                        instance.wait_before_restart(message).await;
                    }
                    _ => return,
                }
            }
        })
    }

    /// Counts an instance as running until the result is dropped. For the supervisor of actors.
    pub fn instance(&self, name: &'static str) -> Instance {
        let counters = self.by_name.lock().entry(name).or_default().clone();
        counters.running.fetch_add(1, Ordering::Relaxed);
        let backoff = Backoff::new(RESTART_PAUSE_MIN, RESTART_PAUSE_MAX);
        Instance { name, counters, backoff, started: Some(Instant::now()) }
    }

    /// Everything that has run so far, by name.
    pub fn statuses(&self) -> Vec<TaskStatus> {
        let status = |(&name, counters): (&&'static str, &Arc<Counters>)| TaskStatus {
            name,
            running: counters.running.load(Ordering::Relaxed),
            restarts: counters.restarts.load(Ordering::Relaxed),
        };
        self.by_name.lock().iter().map(status).collect()
    }

    /// How long ago an instance with this name last failed, and why.
    pub fn last_failure(&self, name: &str) -> Option<(Duration, String)> {
        let (at, why) = self.by_name.lock().get(name)?.last_failure.lock().clone()?;
        Some((at.elapsed(), why))
    }

    /// Makes one instance with this name panic. For tests.
    pub fn request_panic(&self, name: &str) {
        if let Some(counters) = self.by_name.lock().get(name) {
            counters.panic_requests.notify_one();
        }
    }
}

/// A supervised loop. Dropping the handle leaves the loop running.
#[derive(Debug)]
pub struct TaskHandle(AbortHandle);

impl TaskHandle {
    /// Ends the loop at its next `await`.
    pub fn stop(&self) {
        self.0.abort();
    }
}

/// One loop or actor through all its restarts.
#[derive(Debug)]
pub struct Instance {
    name: &'static str,
    counters: Arc<Counters>,
    backoff: Backoff,
    /// `None` between a failure and the restart.
    started: Option<Instant>,
}

impl Instance {
    /// Counts and logs a failure, with the message of its panic. The pause grows while failures follow each other quickly.
    pub async fn wait_before_restart(&mut self, panic: Option<String>) {
        let why = panic.map_or("it ended unexpectedly".to_owned(), |message| {
            "panic: ".chars().chain(message.chars().take(MESSAGE_CHARS_MAX)).collect()
        });
        *self.counters.last_failure.lock() = Some((Instant::now(), why));
        if let Some(started) = self.started.take() {
            self.counters.running.fetch_sub(1, Ordering::Relaxed);
            if started.elapsed() > STABLE_AFTER {
                self.backoff.reset();
            }
        }
        self.counters.restarts.fetch_add(1, Ordering::Relaxed);
        let pause = self.backoff.next_pause();
        let pause_ms = pause.as_millis() as u64;
        tracing::error!(actor = self.name, pause_ms, "internal task failed; restarting it");
        tokio::time::sleep(pause).await;
        self.counters.running.fetch_add(1, Ordering::Relaxed);
        self.started = Some(Instant::now());
    }

    /// Never returns, and panics after `Tasks::request_panic`.
    pub fn panic_on_request(&self) -> impl Future<Output = ()> + Send + use<> {
        let (name, counters) = (self.name, self.counters.clone());
        async move {
            counters.panic_requests.notified().await;
            panic!("failpoint {name}: this task panics here");
        }
    }
}

impl Drop for Instance {
    fn drop(&mut self) {
        if self.started.is_some() {
            self.counters.running.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::mpsc;

    #[tokio::test]
    async fn a_loop_is_started_again_after_a_panic_until_it_is_stopped() {
        let tasks = Tasks::current();
        let (started, mut starts) = mpsc::channel(1);
        let handle = tasks.supervise("loop", started, |started| async move {
            started.send(()).await.unwrap();
            std::future::pending().await
        });
        starts.recv().await.unwrap();
        tasks.request_panic("loop");
        starts.recv().await.unwrap();
        assert_eq!(tasks.statuses(), [TaskStatus { name: "loop", running: 1, restarts: 1 }]);
        assert_eq!(tasks.last_failure("loop").unwrap().1, "panic: failpoint loop: this task panics here");
        handle.stop();
        assert_eq!(starts.recv().await, None);
        assert_eq!(tasks.statuses()[0].running, 0);
    }

    #[tokio::test]
    async fn a_loop_on_a_thread_may_block_and_is_started_again() {
        let tasks = Tasks::current();
        let (started, mut starts) = mpsc::channel(1);
        let gate = Arc::new(std::sync::Barrier::new(2));
        let work = |(started, gate): (mpsc::Sender<_>, Arc<std::sync::Barrier>)| async move {
            started.send(std::thread::current().name().map(str::to_owned)).await.unwrap();
            gate.wait();
            started.closed().await;
        };
        tasks.supervise_on_thread("disk", (started, gate.clone()), work).unwrap();
        assert_eq!(starts.recv().await.unwrap().as_deref(), Some("disk"));
        tasks.request_panic("disk");
        gate.wait();
        starts.recv().await.unwrap();
        assert_eq!(tasks.statuses(), [TaskStatus { name: "disk", running: 1, restarts: 1 }]);
        gate.wait();
    }

    #[tokio::test]
    async fn work_that_returns_is_not_started_again() {
        let (started, mut starts) = mpsc::channel(2);
        Tasks::current().supervise("once", started, |started| async move { started.send(()).await.unwrap() });
        assert_eq!((starts.recv().await, starts.recv().await), (Some(()), None));
    }
}
