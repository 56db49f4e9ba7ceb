//! Runs CPU work: queries, large scrapes, writing blocks, compaction.
//!
//! Arbiters and network threads must never compute for long. Here as many computations run at a time as there are
//! processors, and `run_queue` decides which. One that runs for long is paused at the next
//! `koios_model::cooperative::yield_now`, keeps its thread, and continues later. So the number of threads is the number
//! of computations that have begun. Bound: the waiting and paused computations. A panic in one does not affect the
//! others.

mod cpu_permit;

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::Thread;
use std::time::Duration;

use koios_model::cooperative::with_cpu_permit;
use koios_model::{Clock, SystemClock};
use parking_lot::Mutex;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;

use self::cpu_permit::EndOnDrop;
use crate::light_load::{HeavyQuery, LightLoad, LightQuery};
use crate::run_queue::{RunQueue, STALLED_NS, Ticket, Work, rank};
use crate::tenant_use::{TenantId, tenant_id};
use crate::tenant_work::current_tenant;

/// Runs a computation and ends its time slice before it passes on the result.
type Job = Box<dyn FnOnce(EndOnDrop) + Send>;

/// Time between two checks whether the running computations can be paused.
const STALL_CHECK_INTERVAL: Duration = Duration::from_nanos(STALLED_NS);

/// Why a job gave no result.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ComputeError {
    /// The queue is full; the number is its bound.
    #[error("too many computations are waiting ({0}). Try again later")]
    Full(usize),
    /// The job panicked; the panic is in the log.
    #[error("internal error. This is a bug; the log has the details")]
    Panicked,
}

/// The processors, for one kind of work. Clones share them.
#[derive(Clone)]
pub struct ComputePool {
    pub(crate) scheduler: Arc<Scheduler>,
    work: Work,
    /// Against whom computations count, if not against the tenant of the current task.
    tenant: Option<TenantId>,
}

impl ComputePool {
    /// A pool in which `processors` computations run at a time and `bound` wait. For background work; see `for_work`.
    pub fn new(processors: usize, bound: usize) -> Self {
        let (processors, bound) = (processors.max(1), bound.max(1));
        let mut threads = Builder::new_current_thread();
        threads.thread_name("compute").max_blocking_threads(usize::MAX >> 1);
        let scheduler = Scheduler {
            queue: Mutex::new(RunQueue::new(processors)),
            contended: AtomicBool::new(false),
            clock: SystemClock::shared(),
            threads: threads.build().map_err(|e| tracing::error!(err = %e, "no compute threads")).ok(),
            processors,
            bound,
            begun: AtomicUsize::new(0),
            light_load: Arc::default(),
        };
        Self { scheduler: Arc::new(scheduler), work: Work::Background, tenant: None }
    }

    /// The same processors for another kind of work.
    pub fn for_work(&self, work: Work) -> Self {
        Self { work, ..self.clone() }
    }

    /// The same processors in the share of the tenant with this name.
    pub fn for_tenant(&self, name: &str) -> Self {
        Self { tenant: Some(tenant_id(name)), ..self.clone() }
    }

    fn tenant(&self) -> Option<TenantId> {
        self.tenant.or_else(current_tenant)
    }

    /// Number of computations that run at a time.
    pub fn processors(&self) -> usize {
        self.scheduler.processors
    }

    /// Whether a computation of the current task would run at once.
    pub fn has_free_processor(&self) -> bool {
        self.scheduler.queue.lock().has_free_processor(self.scheduler.clock.mono_ns(), self.tenant())
    }

    /// Counts a light query until the result is dropped. Heavy ones pause while light ones need half of the processors.
    pub fn begin_light_query(&self) -> LightQuery {
        self.scheduler.light_load.begin(self.scheduler.processors / 2, self.scheduler.clock.mono_ns())
    }

    /// Runs `job` on the pool, for its tenant or that of the current task.
    ///
    /// # Errors
    /// `Full` without waiting when the queue is full, `Panicked` when the job panicked.
    pub async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ComputeError> {
        let scheduler = &self.scheduler;
        let limit =
            if self.work == Work::Scrape { usize::MAX } else { scheduler.processors + scheduler.bound };
        let count = |begun: usize| (begun < limit).then_some(begun + 1);
        if scheduler.begun.try_update(Ordering::Relaxed, Ordering::Relaxed, count).is_err() {
            return Err(ComputeError::Full(scheduler.bound));
        }
        let begun = QueueSlot(scheduler.clone());
        let job = move || {
            let _begun = begun;
            job()
        };
        self.run_unbounded(self.tenant(), job).await
    }

    /// Runs `job` without a place in the bounded queue. For callers that bound their jobs themselves.
    pub(crate) async fn run_unbounded<T: Send + 'static>(
        &self,
        tenant: Option<TenantId>,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ComputeError> {
        let (sender, mut result) = oneshot::channel();
        let span = tracing::Span::current();
        let job = move |cpu_permit: EndOnDrop| {
            let done = span.in_scope(|| with_cpu_permit(Some(cpu_permit.0.clone()), job));
            drop(cpu_permit);
            let _ = sender.send(done);
        };
        self.enqueue(tenant, Box::new(job));
        loop {
            match tokio::time::timeout(STALL_CHECK_INTERVAL, &mut result).await {
                Ok(done) => return done.map_err(|_| ComputeError::Panicked),
                Err(_) => self.scheduler.start_if_stalled(),
            }
        }
    }

    fn enqueue(&self, tenant: Option<TenantId>, job: Job) {
        let owner = Owner { work: self.work, tenant, heavy: HeavyQuery::current() };
        self.scheduler.change(|queue, now| {
            queue.push(queue.ticket(now, rank(self.work, 0), tenant), Waiter::New(owner, job));
        });
    }
}

/// Shared by all clones of a pool and by its computations.
pub(crate) struct Scheduler {
    pub queue: Mutex<RunQueue<Waiter>>,
    /// Whether somebody waits for a time slice.
    contended: AtomicBool,
    pub clock: Arc<dyn Clock>,
    /// Only for its blocking threads: they start when needed and end when they have been idle.
    threads: Option<Runtime>,
    processors: usize,
    bound: usize,
    /// Computations that count against the bound.
    begun: AtomicUsize,
    light_load: Arc<LightLoad>,
}

/// A place in the bounded queue.
struct QueueSlot(Arc<Scheduler>);

impl Drop for QueueSlot {
    fn drop(&mut self) {
        self.0.begun.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Whose computation it is.
pub(crate) struct Owner {
    work: Work,
    tenant: Option<TenantId>,
    heavy: Option<Arc<HeavyQuery>>,
}

/// A computation that waits for a time slice.
pub(crate) enum Waiter {
    New(Owner, Job),
    Paused(Arc<Pause>),
}

/// A thread that waits for its time slice.
pub(crate) struct Pause {
    granted: OnceLock<Ticket>,
    thread: Thread,
}

impl Scheduler {
    /// Changes the queue, and lets the next one run if a processor is free.
    fn change(self: &Arc<Self>, change: impl FnOnce(&mut RunQueue<Waiter>, u64)) {
        self.start(|queue, now| {
            change(queue, now);
            queue.pop(now)
        });
    }

    fn start(self: &Arc<Self>, pop: impl FnOnce(&mut RunQueue<Waiter>, u64) -> Option<(Ticket, Waiter)>) {
        let now = self.clock.mono_ns();
        let next = {
            let mut queue = self.queue.lock();
            let next = pop(&mut queue, now);
            self.contended.store(queue.waiting() > 0, Ordering::Relaxed);
            next
        };
        match next {
            None => {}
            Some((ticket, Waiter::Paused(pause))) => {
                let _ = pause.granted.set(ticket);
                pause.thread.unpark();
            }
            Some((ticket, Waiter::New(owner, job))) => {
                let cpu_permit = EndOnDrop::begin(self.clone(), owner, ticket, now);
                if let Some(threads) = &self.threads {
                    threads.spawn_blocking(move || job(cpu_permit));
                }
            }
        }
    }

    fn start_if_stalled(self: &Arc<Self>) {
        if self.contended.load(Ordering::Relaxed) {
            self.start(RunQueue::pop_if_stalled);
        }
    }
}

impl Drop for Scheduler {
    fn drop(&mut self) {
        // The last owner may be a thread that must not block, or one of the pool's own.
        if let Some(threads) = self.threads.take() {
            threads.shutdown_background();
        }
    }
}

#[cfg(test)]
mod tests {
    use koios_model::cooperative::{blocking, yield_now};

    use super::*;

    #[tokio::test]
    async fn panics_fail_alone_and_the_queue_is_bounded() {
        let pool = ComputePool::new(1, 1);
        assert_eq!(pool.run(|| 1 + 1).await, Ok(2));
        assert_eq!(pool.run(|| -> u8 { panic!("planned") }).await, Err(ComputeError::Panicked));
        assert_eq!(pool.run(|| 3).await, Ok(3), "the processor is free again");

        let (hold, held) = crossbeam::channel::bounded::<()>(0);
        let waits = move || {
            let _ = held.recv();
        };
        let first = tokio::spawn({
            let pool = pool.clone();
            async move { pool.run(waits).await }
        });
        let second = tokio::spawn({
            let pool = pool.clone();
            async move { pool.run(|| ()).await }
        });
        while pool.scheduler.begun.load(Ordering::Relaxed) < 2 {
            tokio::task::yield_now().await;
        }
        assert_eq!(pool.run(|| ()).await, Err(ComputeError::Full(1)));
        assert_eq!(pool.for_work(Work::Scrape).run(|| 4).await, Ok(4), "scrapes are not refused");
        drop(hold);
        first.await.unwrap().unwrap();
        second.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn the_computations_of_a_pool_for_a_tenant_count_against_it() {
        let pool = ComputePool::new(1, 1);
        pool.for_tenant("a").run(|| std::thread::sleep(Duration::from_millis(1))).await.unwrap();
        let is_charged = |name| pool.scheduler.queue.lock().tenants.used_ns(tenant_id(name), 0) > 0.0;
        assert_eq!(["a", "b"].map(is_charged), [true, false]);
    }

    /// Computes until `stop` is set.
    async fn endless(pool: ComputePool, stop: Arc<AtomicBool>) {
        let work = move || {
            while !stop.load(Ordering::Relaxed) {
                yield_now();
            }
        };
        pool.run(work).await.unwrap();
    }

    #[tokio::test]
    async fn short_work_does_not_wait_for_long_work() {
        let (pool, stop) = (ComputePool::new(2, 100).for_work(Work::Query), Arc::new(AtomicBool::new(false)));
        let long: Vec<_> = (0..10).map(|_| tokio::spawn(endless(pool.clone(), stop.clone()))).collect();
        while pool.scheduler.begun.load(Ordering::Relaxed) < 10 {
            tokio::task::yield_now().await;
        }
        // Without pauses the first of these would never end.
        for i in 0..20 {
            assert_eq!(pool.run(move || i).await, Ok(i));
        }
        stop.store(true, Ordering::Relaxed);
        for work in long {
            work.await.unwrap();
        }
        assert!(pool.has_free_processor());
    }

    #[tokio::test]
    async fn whoever_waits_for_another_computation_lets_it_run() {
        let pool = ComputePool::new(1, 10);
        let (tx, rx) = crossbeam::channel::bounded(0);
        let waits = pool.run(move || blocking(|| rx.recv().unwrap()));
        let answers = pool.run(move || tx.send(5).unwrap());
        let (got, _) = tokio::join!(waits, answers);
        assert_eq!(got, Ok(5));
    }
}
