//! ActiveQueryTracker: limits how many queries run at the same time.
//!
//! Messages: `AdmitQuery` and `ReleaseQuery`. A query gets a slot at once, or when `fair_queue` says that it is
//! next. A waiting query whose caller is gone is skipped. The actor does not run queries itself. Bound: 512
//! messages. After a panic it starts with all slots free and ignores releases of slots that the previous actor gave out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use actix::{Actor, Context, Handler, Message};
use async_trait::async_trait;
use koios_frontend::EngineMetrics;
use koios_query::{QueryAdmission, QueryError, QueryPermit};
use koios_runtime::AskError;
use koios_scheduler::QueryClass;
use koios_scheduler::fair_queue::FairQueue;
use tokio::sync::oneshot;

use crate::actix_ext::{BoundedMessage, ExitGuard, Mailbox, NodeRuntime};

/// Bound of the mailbox.
const BOUND: usize = 512;

/// Outlives a restart, so that a slot of the previous actor never has the id of a current one.
static NEXT_SLOT_ID: AtomicU64 = AtomicU64::new(0);

/// The actor; see the module documentation.
pub struct ActiveQueryTracker {
    active: BTreeMap<u64, QueryClass>,
    queue: FairQueue<oneshot::Sender<RunningQuerySlot>>,
    mailbox: Mailbox<ActiveQueryTracker>,
    _exit_guard: ExitGuard,
}

/// The right to run one query. Dropping it frees the slot.
struct RunningQuerySlot {
    id: u64,
    mailbox: Mailbox<ActiveQueryTracker>,
}

impl Drop for RunningQuerySlot {
    fn drop(&mut self) {
        if self.mailbox.send(ReleaseQuery(self.id)).is_err() {
            // The mailbox is full of admissions, but the slot must be released nevertheless.
            let (mailbox, id) = (self.mailbox.clone(), self.id);
            if let Ok(handle) = tokio::runtime::Handle::try_current() {
                handle.spawn(async move {
                    let _ = mailbox.ask(ReleaseQuery(id), Duration::from_secs(60)).await;
                });
            }
        }
    }
}

impl ActiveQueryTracker {
    /// Starts a tracker with this number of slots.
    pub fn start(runtime: &NodeRuntime, slots: usize) -> Mailbox<Self> {
        let mailbox = Mailbox::new("active-query-tracker", BOUND);
        let own = mailbox.clone();
        runtime.start_actor(&mailbox, "control", move |exit_guard| Self {
            active: BTreeMap::new(),
            queue: FairQueue::new(slots),
            mailbox: own.clone(),
            _exit_guard: exit_guard,
        });
        mailbox
    }

    fn start_queries(&mut self) {
        self.queue.retain(|reply| !reply.is_closed());
        while let Some((class, reply)) = self.queue.pop() {
            let id = NEXT_SLOT_ID.fetch_add(1, Ordering::Relaxed);
            self.active.insert(id, class);
            // If the caller is gone, the slot is released when the value that could not be sent is dropped.
            let _ = reply.send(RunningQuerySlot { id, mailbox: self.mailbox.clone() });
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
        let has_room = self.queue.push(m.body.0, reply);
        self.start_queries();
        actix::MessageResult(has_room.then_some(PendingAdmission(waiting)))
    }
}

#[derive(Message)]
#[rtype(result = "()")]
struct ReleaseQuery(u64);

impl Handler<BoundedMessage<ReleaseQuery>> for ActiveQueryTracker {
    type Result = ();

    fn handle(&mut self, m: BoundedMessage<ReleaseQuery>, _: &mut Context<Self>) {
        if let Some(class) = self.active.remove(&m.body.0) {
            self.queue.release(&class);
            self.start_queries();
        }
    }
}

/// Implements the admission trait of the query crate with the tracker.
pub struct TrackerAdmission(pub Mailbox<ActiveQueryTracker>, pub Arc<EngineMetrics>);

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
            match self.0.ask(AdmitQuery(class), timeout).await {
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
