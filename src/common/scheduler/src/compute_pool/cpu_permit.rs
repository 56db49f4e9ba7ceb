//! The time slices of one computation: where it gives way, pauses and ends.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use koios_model::cooperative::CpuPermit;
use parking_lot::Mutex;

use super::{Owner, Pause, STALL_CHECK_INTERVAL, Scheduler, Waiter};
use crate::light_load::HeavyQuery;
use crate::run_queue::{RunQueue, SLICE_NS, Ticket, rank};

/// The time slices of one computation.
pub(crate) struct PoolPermit {
    scheduler: Arc<Scheduler>,
    owner: Owner,
    /// That of the current time slice.
    ticket: Mutex<Ticket>,
    /// When the current slice began.
    since_ns: AtomicU64,
    /// Time used before the current slice.
    used_ns: AtomicU64,
}

impl PoolPermit {
    /// Counts the current slice and frees its processor.
    fn end(&self, queue: &mut RunQueue<Waiter>, now_ns: u64) {
        let slice_ns = now_ns.saturating_sub(self.since_ns.load(Ordering::Relaxed));
        self.used_ns.fetch_add(slice_ns, Ordering::Relaxed);
        if let Some(tenant) = self.owner.tenant {
            queue.tenants.charge(tenant, now_ns, slice_ns);
        }
        queue.finish_slice(*self.ticket.lock());
    }

    fn pause_for_light_queries(&self, query: &HeavyQuery) {
        let Scheduler { clock, light_load, .. } = &*self.scheduler;
        let mut now_ns = clock.mono_ns();
        if query.pause_ns(light_load, now_ns) == 0 {
            return;
        }
        self.release();
        while let pause_ns @ 1.. = query.pause_ns(light_load, now_ns) {
            std::thread::sleep(Duration::from_nanos(pause_ns));
            let before_ns = std::mem::replace(&mut now_ns, clock.mono_ns());
            query.count_pause(pause_ns.max(now_ns - before_ns));
        }
        self.acquire();
    }

    /// Blocks this thread until its next time slice. `is_running`: whether it has a time slice, which ends first.
    fn wait(&self, is_running: bool) {
        let pause = Arc::new(Pause { granted: OnceLock::new(), thread: std::thread::current() });
        self.scheduler.change(|queue, now| {
            if is_running {
                self.end(queue, now);
            }
            let rank = rank(self.owner.work, self.used_ns.load(Ordering::Relaxed));
            queue.push(queue.ticket(now, rank, self.owner.tenant), Waiter::Paused(pause.clone()));
        });
        *self.ticket.lock() = loop {
            if let Some(ticket) = pause.granted.get() {
                break *ticket;
            }
            std::thread::park_timeout(STALL_CHECK_INTERVAL);
            if pause.granted.get().is_none() {
                self.scheduler.start_if_stalled();
            }
        };
        self.since_ns.store(self.scheduler.clock.mono_ns(), Ordering::Relaxed);
    }
}

impl CpuPermit for PoolPermit {
    fn yield_now(&self) {
        self.owner.heavy.iter().for_each(|query| self.pause_for_light_queries(query));
        // The time of a tenant is counted also while nobody waits.
        if self.owner.tenant.is_none() && !self.scheduler.contended.load(Ordering::Relaxed) {
            return;
        }
        if self.scheduler.clock.mono_ns().saturating_sub(self.since_ns.load(Ordering::Relaxed)) >= SLICE_NS {
            self.wait(true);
        }
    }

    fn release(&self) {
        self.scheduler.change(|queue, now| self.end(queue, now));
    }

    fn acquire(&self) {
        self.wait(false);
    }
}

/// Ends a time slice for good: when the computation has ended or panicked, or never runs because the process ends.
pub(crate) struct EndOnDrop(pub Arc<PoolPermit>);

impl EndOnDrop {
    pub(super) fn begin(scheduler: Arc<Scheduler>, owner: Owner, ticket: Ticket, now_ns: u64) -> Self {
        let since_ns = AtomicU64::new(now_ns);
        Self(Arc::new(PoolPermit {
            scheduler,
            owner,
            ticket: Mutex::new(ticket),
            since_ns,
            used_ns: AtomicU64::new(0),
        }))
    }
}

impl Drop for EndOnDrop {
    fn drop(&mut self) {
        self.0.release();
    }
}
