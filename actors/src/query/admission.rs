//! ActiveQueryTracker: limits how many queries run at the same time.
//!
//! Messages: `AdmitQuery` and `ReleaseQuery`. A query gets a slot at once, or when `fair_queue` says that it is its
//! turn. A waiting query whose caller is gone is skipped. The actor does not run queries itself. Bound: 512
//! messages. After a panic it starts with all slots free and ignores releases of slots that the previous actor gave out.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Context, Handler, Message};
use async_trait::async_trait;
use koios_query::{QueryAdmission, QueryError, QueryPermit};
use koios_scheduler::QueryClass;
use tokio::sync::oneshot;

use super::engine_metrics::EngineMetrics;
use crate::actix_ext::{AskError, BoundedMessage, ExitGuard, Mailbox};
use koios_scheduler::fair_queue::FairQueue;

/// Bound of the mailbox.
pub const BOUND: usize = 512;

/// The actor; see the module documentation.
pub struct ActiveQueryTracker {
    next: u64,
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
    /// A tracker with `places` slots that receives its messages through `mailbox`.
    pub fn new(places: usize, mailbox: Mailbox<ActiveQueryTracker>, exit_guard: ExitGuard) -> Self {
        Self {
            next: 1,
            active: BTreeMap::new(),
            queue: FairQueue::new(places),
            mailbox,
            _exit_guard: exit_guard,
        }
    }

    fn start_queries(&mut self) {
        self.queue.retain(|reply| !reply.is_closed());
        while let Some((class, reply)) = self.queue.pop() {
            let id = self.next;
            self.next += 1;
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
pub struct AdmitQuery(QueryClass);

impl Message for AdmitQuery {
    type Result = Option<PendingAdmission>;
}

/// Receives the slot as soon as one is free.
pub struct PendingAdmission(oneshot::Receiver<RunningQuerySlot>);

impl Handler<BoundedMessage<AdmitQuery>> for ActiveQueryTracker {
    type Result = actix::MessageResult<BoundedMessage<AdmitQuery>>;

    fn handle(
        &mut self,
        m: BoundedMessage<AdmitQuery>,
        _: &mut Context<Self>,
    ) -> actix::MessageResult<BoundedMessage<AdmitQuery>> {
        let (reply, waiting) = oneshot::channel();
        let has_room = self.queue.push(m.body.0, reply);
        self.start_queries();
        actix::MessageResult(has_room.then_some(PendingAdmission(waiting)))
    }
}

struct ReleaseQuery(u64);

impl Message for ReleaseQuery {
    type Result = ();
}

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
    use crate::actix_ext::Supervisor;

    #[actix::test]
    async fn places_are_limited_and_come_back() {
        let arbiter = actix::Arbiter::new();
        let mailbox: Mailbox<ActiveQueryTracker> = Mailbox::new("desk", BOUND);
        let inner = mailbox.clone();
        let supervisor = Supervisor::start(
            &koios_runtime::Tasks::current(),
            mailbox.clone(),
            arbiter.handle(),
            move |f| ActiveQueryTracker::new(1, inner.clone(), f),
        );
        let desk =
            TrackerAdmission(mailbox.clone(), EngineMetrics::new(1, koios_model::SystemClock::shared()));
        let first = desk.admit(QueryClass::default(), 1000).await.unwrap();
        for ms in [0, 20] {
            assert!(matches!(
                desk.admit(QueryClass::default(), ms).await,
                Err(QueryError::TimeoutWaiting(_))
            ));
        }
        drop(first);
        let third = desk.admit(QueryClass::default(), 5000).await.unwrap();
        drop(third);
        supervisor.stop();
        arbiter.stop();
    }
}
