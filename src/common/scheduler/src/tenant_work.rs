//! Counts the time that asynchronous code takes against a tenant, and moves that of a busy tenant to the compute pool.
//!
//! The tenant belongs to the task, so the code between a request and the pool need not pass it on. While a tenant gives
//! way, each poll of its futures is a computation that waits for its turn. So whatever it makes the node parse, plan or
//! copy holds no network thread.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use koios_model::cooperative::with_cpu_permit;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinHandle;
use tracing::{Instrument, Span};

use crate::compute_pool::{ComputeError, ComputePool};
use crate::tenant_use::{TenantId, tenant_id};

tokio::task_local! {
    static CURRENT: TenantWork;
}

pub(crate) fn current_tenant() -> Option<TenantId> {
    CURRENT.try_with(|work| work.tenant).ok()
}

/// Spawns a future that works for the same tenant and request as the current task, if that has one.
pub fn spawn<F>(net: &Handle, future: F) -> JoinHandle<F::Output>
where
    F: Future<Output: Send> + Send + 'static,
{
    let future = future.in_current_span();
    match TenantWork::current() {
        Some(tenant) => net.spawn(tenant.run(future)),
        None => net.spawn(future),
    }
}

/// Runs `job` on another thread, in the share of the current task's tenant. It is never refused, so the caller bounds
/// the number of its jobs.
///
/// # Errors
/// If the job panicked.
pub async fn compute<T: Send + 'static>(job: impl FnOnce() -> T + Send + 'static) -> Result<T, ComputeError> {
    match TenantWork::current() {
        Some(work) => work.pool.run_unbounded(Some(work.tenant), job).await,
        None => {
            let (span, (sender, result)) = (Span::current(), tokio::sync::oneshot::channel());
            start_blocking(Box::new(move || drop(sender.send(span.in_scope(job)))));
            result.await.map_err(|_| ComputeError::Panicked)
        }
    }
}

/// Tokio panics if a runtime has no blocking thread and the system refuses one, as under a resource limit. The job then runs here.
fn start_blocking(job: Box<dyn FnOnce() + Send>) {
    let job = Arc::new(Mutex::new(Some(job)));
    let run = move || {
        let taken = job.lock().take();
        taken.map(|job| job())
    };
    if catch_unwind(AssertUnwindSafe(|| tokio::task::spawn_blocking(run.clone()))).is_err() {
        run();
    }
}

/// Whether the current task works for a tenant that gives way to others.
pub fn gives_way() -> bool {
    CURRENT.try_with(TenantWork::gives_way).unwrap_or(false)
}

/// The processors, for one tenant.
#[derive(Clone)]
pub struct TenantWork {
    pool: ComputePool,
    tenant: TenantId,
}

impl TenantWork {
    /// Work of the pool's kind for the tenant with this name.
    pub fn new(pool: ComputePool, tenant: &str) -> Self {
        Self { pool, tenant: tenant_id(tenant) }
    }

    fn current() -> Option<Self> {
        CURRENT.try_with(Clone::clone).ok()
    }

    /// Runs a future for the tenant on the current thread.
    pub async fn scope<F: Future>(self, future: F) -> F::Output {
        let mut future = pin!(CURRENT.scope(self.clone(), future));
        std::future::poll_fn(|context| self.count(|| future.as_mut().poll(context))).await
    }

    /// Runs a future for the tenant: on the current thread, or on the pool while the tenant gives way.
    pub async fn run<F>(self, future: F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let (done, mut output) = tokio::sync::oneshot::channel();
        let future = Box::pin(future);
        self.run_to_end(Box::pin(async move { drop(done.send(future.await)) })).await;
        output.try_recv().expect("BUG: a future ended without its output")
    }

    /// Not generic, because it is large and has many callers.
    async fn run_to_end(self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        let mut task =
            Task { future: Some(Box::pin(CURRENT.scope(self.clone(), future))), net: Handle::current() };
        let inline = std::future::poll_fn(|context| {
            if self.gives_way() { Poll::Ready(None) } else { self.count(|| task.poll(context)).map(Some) }
        });
        if inline.await.is_some() {
            return;
        }
        let woken = Arc::new(Woken(Notify::new()));
        loop {
            let waker = Waker::from(woken.clone());
            // Without a CPU permit, because asynchronous code does not expect to be paused while it holds a lock.
            let poll = move || (with_cpu_permit(None, || task.poll(&mut Context::from_waker(&waker))), task);
            match self.pool.run_unbounded(Some(self.tenant), poll).await {
                Ok((Poll::Ready(()), _)) => return,
                Ok((Poll::Pending, pending)) => task = pending,
                // The panic is logged. The caller sees it as if the future had run on its own task.
                Err(error) => std::panic::resume_unwind(Box::new(error)),
            }
            woken.0.notified().await;
        }
    }

    /// Counts bytes that a connection has carried for the tenant. Returns for how long the connection pauses.
    pub fn transfer(&self, bytes: usize) -> Duration {
        let scheduler = &self.pool.scheduler;
        let now_ns = scheduler.clock.mono_ns();
        Duration::from_nanos(scheduler.queue.lock().tenants.transfer(self.tenant, now_ns, bytes as u64))
    }

    fn gives_way(&self) -> bool {
        let scheduler = &self.pool.scheduler;
        scheduler.queue.lock().tenants.gives_way(self.tenant, scheduler.clock.mono_ns())
    }

    fn count<T>(&self, work: impl FnOnce() -> T) -> T {
        let scheduler = &self.pool.scheduler;
        let begun_ns = scheduler.clock.mono_ns();
        let done = work();
        let now_ns = scheduler.clock.mono_ns();
        scheduler.queue.lock().tenants.charge(self.tenant, now_ns, now_ns.saturating_sub(begun_ns));
        done
    }
}

/// A future that finds its own runtime on whichever thread it is polled or dropped.
struct Task<F> {
    future: Option<Pin<Box<F>>>,
    net: Handle,
}

impl<F: Future> Task<F> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<F::Output> {
        let _entered = self.net.enter();
        self.future.as_mut().map_or(Poll::Pending, |future| future.as_mut().poll(context))
    }
}

impl<F> Drop for Task<F> {
    fn drop(&mut self) {
        let _entered = self.net.enter();
        self.future = None;
    }
}

struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn thread_after_a_timer() -> (bool, Option<TenantId>) {
        tokio::time::sleep(Duration::from_millis(1)).await;
        tokio::spawn(async {}).await.unwrap();
        (std::thread::current().name() == Some("compute"), current_tenant())
    }

    #[tokio::test]
    async fn only_a_busy_tenant_beside_another_one_leaves_the_network_thread() {
        let pool = ComputePool::new(2, 8);
        let [busy, light] = ["busy", "light"].map(|name| TenantWork::new(pool.clone(), name));
        let scheduler = &pool.scheduler;
        scheduler.queue.lock().tenants.charge(busy.tenant, scheduler.clock.mono_ns(), u64::MAX);
        for (work, is_on_pool) in [(&busy, false), (&light, false), (&busy, true)] {
            assert_eq!(work.clone().run(thread_after_a_timer()).await, (is_on_pool, Some(work.tenant)));
        }
        let panicked = tokio::spawn(busy.run(async { panic!("planned") })).await;
        assert!(panicked.unwrap_err().is_panic() && pool.has_free_processor());
    }

    #[test]
    fn a_job_is_done_although_no_thread_can_start() {
        let runtime =
            tokio::runtime::Builder::new_current_thread().thread_stack_size(usize::MAX >> 1).build().unwrap();
        assert_eq!(
            runtime.block_on(compute(|| std::thread::current().id())),
            Ok(std::thread::current().id())
        );
    }
}
