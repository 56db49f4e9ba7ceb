//! ActiveQueryTracker: limits how many queries run at the same time.
//!
//! Messages: `AdmitQuery` and `ReleaseQuery`. While nobody waits, a query takes and frees its slot without them, because
//! they cost more than a small query. Otherwise it gets a slot when `fair_queue` says that it is next. A waiting query
//! whose caller is gone is skipped. Bound: 512 messages. After a panic the actor starts with all slots free, and
//! releases of earlier slots are ignored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use actix::{Actor, Context, Handler, Message};
use async_trait::async_trait;
use koios_frontend::EngineMetrics;
use koios_query::{QueryAdmission, QueryError, QueryPermit};
use koios_runtime::AskError;
use koios_scheduler::QueryClass;
use koios_scheduler::fair_queue::FairQueue;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, NodeRuntime};

/// Bound of the mailbox.
const BOUND: usize = 512;

/// Outlives a restart, so that a slot of the previous actor never has the id of a current one.
static NEXT_SLOT_ID: AtomicU64 = AtomicU64::new(0);

/// The actor; see the module documentation.
pub struct ActiveQueryTracker {
    slots: QuerySlots,
    _exit_guard: ExitGuard,
}

/// The slots of a tracker, and its mailbox.
#[derive(Clone)]
pub struct QuerySlots {
    table: Arc<Mutex<SlotTable>>,
    mailbox: Mailbox<ActiveQueryTracker>,
}

struct SlotTable {
    active: BTreeMap<u64, QueryClass>,
    queue: FairQueue<oneshot::Sender<RunningQuerySlot>>,
}

impl SlotTable {
    fn occupy(&mut self, class: QueryClass) -> u64 {
        let id = NEXT_SLOT_ID.fetch_add(1, Ordering::Relaxed);
        self.active.insert(id, class);
        id
    }

    fn release(&mut self, id: u64) {
        if let Some(class) = self.active.remove(&id) {
            self.queue.release(&class);
        }
    }
}

impl QuerySlots {
    /// A slot, if one is free and nobody waits.
    fn try_take(&self, class: QueryClass) -> Option<RunningQuerySlot> {
        let mut table = self.table.lock();
        table
            .queue
            .try_start(&class)
            .then(|| RunningQuerySlot { id: table.occupy(class), slots: self.clone() })
    }
}

/// The right to run one query. Dropping it frees the slot.
struct RunningQuerySlot {
    id: u64,
    slots: QuerySlots,
}

impl Drop for RunningQuerySlot {
    fn drop(&mut self) {
        let mut table = self.slots.table.lock();
        table.release(self.id);
        let has_waiting = table.queue.has_waiting();
        drop(table);
        if has_waiting && self.slots.mailbox.send(ReleaseQuery).is_err() {
            // The mailbox is full of admissions, but the slot must be given out nevertheless.
            let mailbox = self.slots.mailbox.clone();
            if let Ok(handle) = tokio::runtime::Handle::try_current() {
                handle.spawn(async move {
                    let _ = mailbox.ask(ReleaseQuery, Duration::from_secs(60)).await;
                });
            }
        }
    }
}

impl ActiveQueryTracker {
    /// Starts a tracker with this number of slots.
    pub fn start(runtime: &NodeRuntime, count: usize) -> QuerySlots {
        let all_free = move || SlotTable { active: BTreeMap::new(), queue: FairQueue::new(count) };
        let mailbox = Mailbox::new("active-query-tracker", BOUND);
        let slots = QuerySlots { table: Arc::new(Mutex::new(all_free())), mailbox };
        let own = slots.clone();
        // Slots may be taken before the first actor runs.
        let is_restart = Arc::new(AtomicBool::new(false));
        runtime.start_actor(&slots.mailbox, "control", move |exit_guard| {
            if is_restart.swap(true, Ordering::Relaxed) {
                *own.table.lock() = all_free();
            }
            Self { slots: own.clone(), _exit_guard: exit_guard }
        });
        slots
    }

    fn start_queries(&self) {
        self.slots.table.lock().queue.retain(|reply| !reply.is_closed());
        loop {
            let mut table = self.slots.table.lock();
            let Some((class, reply)) = table.queue.pop() else { return };
            let id = table.occupy(class);
            drop(table);
            // If the caller is gone, the slot is released when the value that could not be sent is dropped.
            let _ = reply.send(RunningQuerySlot { id, slots: self.slots.clone() });
        }
    }
}

impl Actor for ActiveQueryTracker {
    type Context = Context<Self>;
}

/// Requests a slot. The result is a receiver for the slot, or `None` if too many queries wait.
#[derive(Message)]
#[rtype(result = "Option<PendingAdmission>")]
pub struct AdmitQuery(QueryClass);

/// Receives the slot as soon as one is free.
pub struct PendingAdmission(oneshot::Receiver<RunningQuerySlot>);

impl Handler<BoundedMessage<AdmitQuery>> for ActiveQueryTracker {
    type Result = actix::MessageResult<BoundedMessage<AdmitQuery>>;

    fn handle(&mut self, m: BoundedMessage<AdmitQuery>, _: &mut Context<Self>) -> Self::Result {
        let (reply, waiting) = oneshot::channel();
        let has_room = self.slots.table.lock().queue.push(m.body.0, reply);
        self.start_queries();
        actix::MessageResult(has_room.then_some(PendingAdmission(waiting)))
    }
}

/// Says that a slot has become free.
#[derive(Message)]
#[rtype(result = "()")]
struct ReleaseQuery;

impl Handler<BoundedMessage<ReleaseQuery>> for ActiveQueryTracker {
    type Result = ();

    fn handle(&mut self, _: BoundedMessage<ReleaseQuery>, _: &mut Context<Self>) {
        self.start_queries();
    }
}

/// Implements the admission trait of the query crate with the tracker.
pub struct TrackerAdmission(pub QuerySlots, pub Arc<EngineMetrics>);

#[async_trait]
impl QueryAdmission for TrackerAdmission {
    async fn admit(&self, class: QueryClass, timeout_ms: u64) -> Result<QueryPermit, QueryError> {
        let (timeout, counted) = (Duration::from_millis(timeout_ms), self.1.begin_query());
        let overloaded = |why: &str| QueryError::Overloaded(why.to_owned());
        let timed_out = || {
            QueryError::TimeoutWaiting(
                "a free slot. Try again, or raise koios.query.max_concurrency".to_owned(),
            )
        };
        let slot = async {
            if let Some(slot) = self.0.try_take(class) {
                return Ok(slot);
            }
            match self.0.mailbox.ask(AdmitQuery(class), timeout).await {
                Ok(Some(waiting)) => {
                    waiting.0.await.map_err(|_| overloaded("the query queue is restarting. Try again"))
                }
                Ok(None) => Err(overloaded("too many queries are waiting. Try again later")),
                Err(AskError::TimedOut { .. }) => Err(timed_out()),
                Err(e) => Err(overloaded(&e.to_string())),
            }
        };
        let slot = tokio::time::timeout(timeout, slot).await;
        counted.end_waiting();
        Ok(QueryPermit::new((slot.map_err(|_| timed_out())??, counted)))
    }

    fn record_answer(&self, fetch_ns: u64, eval_ns: u64, samples: u64) {
        self.1.record_answer(fetch_ns, eval_ns, samples);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admission() -> (NodeRuntime, TrackerAdmission) {
        let runtime = crate::testing::runtime(koios_model::SystemClock::shared());
        let metrics = EngineMetrics::new(1, runtime.clock.clone());
        let admission = TrackerAdmission(ActiveQueryTracker::start(&runtime, 1), metrics);
        (runtime, admission)
    }

    async fn must_wait(admission: &TrackerAdmission, timeout_ms: u64) -> bool {
        matches!(admission.admit(QueryClass::default(), timeout_ms).await, Err(QueryError::TimeoutWaiting(_)))
    }

    #[actix::test]
    async fn slots_are_limited_and_come_back() {
        let (_runtime, admission) = admission();
        let first = admission.admit(QueryClass::default(), 30_000).await.unwrap();
        assert!(must_wait(&admission, 0).await && must_wait(&admission, 20).await);
        drop(first);
        admission.admit(QueryClass::default(), 30_000).await.unwrap();
    }

    #[actix::test]
    #[cfg_attr(not(debug_assertions), ignore = "needs a debug build")]
    async fn a_slot_from_before_a_restart_frees_no_other() {
        let (runtime, admission) = admission();
        let old = admission.admit(QueryClass::default(), 30_000).await.unwrap();
        runtime.tasks.request_panic("active-query-tracker");
        let _current = loop {
            match admission.admit(QueryClass::default(), 30_000).await {
                Ok(slot) => break slot,
                Err(_) => tokio::time::sleep(Duration::from_millis(1)).await,
            }
        };
        drop(old);
        assert!(must_wait(&admission, 100).await);
    }
}
