//! Lets requests of peers wait until this node can serve them.
//!
//! `request_queue` decides the order. A request waits as long as its peer does: if the peer gives up, or most of the
//! time that it gave is over, the request leaves the queue.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::{Deadline, QueueLength};
use koios_model::Clock;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::request_queue::{QueueFull, RequestKind, RequestQueue, Sender};

/// The part of its time that a request may wait. Afterwards an answer would hardly come in time.
const WAIT_SHARE: f64 = 0.9;

/// Why a request was not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NotAdmitted {
    /// Too many wait already.
    Full(QueueFull),
    /// Its time was over before its turn came.
    TooLate(QueueLength),
}

impl std::fmt::Display for NotAdmitted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Full(full) => write!(f, "{} requests of other nodes wait already", full.waiting),
            Self::TooLate(length) => {
                write!(f, "the request waited until its time was over; {} others still wait", length.waiting)
            }
        }
    }
}

struct AdmissionState {
    queue: RequestQueue,
    /// Wake the requests that wait, by id.
    waiting: HashMap<u64, oneshot::Sender<()>>,
}

/// Admits a limited number of requests at a time. Share it with `Arc`.
pub struct RequestAdmission {
    clock: Arc<dyn Clock>,
    state: Mutex<AdmissionState>,
}

/// A place in the queue, and later the right to be served. Dropping it gives both up.
pub struct RequestPermit {
    admission: Arc<RequestAdmission>,
    id: u64,
    /// When the peer stops waiting.
    deadline: Deadline,
}

impl RequestAdmission {
    /// Admits `slots` requests at a time, on a machine with `processors`.
    pub fn new(slots: usize, processors: usize, clock: Arc<dyn Clock>) -> Arc<Self> {
        let state = AdmissionState { queue: RequestQueue::new(slots, processors), waiting: HashMap::new() };
        Arc::new(Self { clock, state: Mutex::new(state) })
    }

    /// Waits for a permit. `timeout` is the time that the sender gives.
    ///
    /// # Errors
    /// When the queue is full or the time is over.
    pub async fn admit(
        self: &Arc<Self>,
        sender: Sender,
        kind: RequestKind,
        timeout: Duration,
    ) -> Result<RequestPermit, NotAdmitted> {
        let (now_ns, deadline) = (self.clock.mono_ns(), Deadline::after(self.clock.clone(), timeout));
        let (permit, started) = {
            let mut state = self.state.lock();
            let id = state.queue.push(sender, kind, now_ns).map_err(NotAdmitted::Full)?;
            (RequestPermit { admission: self.clone(), id, deadline }, state.wait_for(id))
        };
        permit.wait(started).await
    }

    /// Whether a request runs or waits that is not small.
    pub(crate) fn has_large(&self) -> bool {
        self.state.lock().queue.has_large()
    }

    /// How many requests wait now, and how long.
    pub fn length(&self) -> QueueLength {
        self.state.lock().queue.length(self.clock.mono_ns())
    }
}

impl RequestPermit {
    /// How long the peer still waits.
    pub fn time_left(&self) -> Duration {
        self.deadline.time_left()
    }

    async fn wait(self, started: oneshot::Receiver<()>) -> Result<Self, NotAdmitted> {
        if let Ok(Ok(())) = tokio::time::timeout(self.time_left().mul_f64(WAIT_SHARE), started).await {
            return Ok(self);
        }
        let admission = self.admission.clone();
        drop(self);
        Err(NotAdmitted::TooLate(admission.length()))
    }

    /// Lets other requests run during `work`, which waits for the peer. Then waits for a slot again.
    ///
    /// # Errors
    /// When the time of the request is over.
    pub async fn pause_during<T>(self, work: impl Future<Output = T>) -> Result<(Self, T), NotAdmitted> {
        {
            let mut state = self.admission.state.lock();
            state.queue.pause(self.id);
            state.start_next();
        }
        let Ok(done) = tokio::time::timeout(self.time_left(), work).await else {
            return Err(NotAdmitted::TooLate(self.admission.length()));
        };
        let started = {
            let mut state = self.admission.state.lock();
            state.queue.resume(self.id, self.admission.clock.mono_ns());
            state.wait_for(self.id)
        };
        Ok((self.wait(started).await?, done))
    }
}

impl AdmissionState {
    /// Returns what tells a request in the queue that it may run.
    fn wait_for(&mut self, id: u64) -> oneshot::Receiver<()> {
        let (start, started) = oneshot::channel();
        self.waiting.insert(id, start);
        self.start_next();
        started
    }

    fn start_next(&mut self) {
        while let Some(id) = self.queue.start_next() {
            // If nobody waits for it any more, its permit is being dropped and frees the slot again.
            if let Some(start) = self.waiting.remove(&id) {
                let _ = start.send(());
            }
        }
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        let mut state = self.admission.state.lock();
        state.waiting.remove(&self.id);
        state.queue.remove(self.id);
        state.start_next();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use koios_model::ManualClock;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn the_next_waits_for_its_turn_and_not_for_ever() {
        let admission = RequestAdmission::new(1, 1, ManualClock::at(0));
        let admit = |timeout| {
            admission.admit((([127, 0, 0, 1], 1).into(), Default::default()), RequestKind::Small, timeout)
        };
        let first = admit(LONG).await.ok().unwrap();
        let mut second = Box::pin(admit(LONG));
        let mut third = Box::pin(admit(LONG));
        assert!((&mut second).now_or_never().is_none() && (&mut third).now_or_never().is_none());
        assert_eq!(admission.length().waiting, 2);
        let late = admit(Duration::from_millis(1)).await.err();
        assert_eq!(late, Some(NotAdmitted::TooLate(QueueLength { waiting: 2, oldest_ms: 0 })));
        drop(second);
        let mut paused = Box::pin(first.pause_during(std::future::pending::<()>()));
        assert!((&mut paused).now_or_never().is_none());
        let third = third.await.ok().unwrap();
        assert_eq!(admission.length(), QueueLength::default());
        let (third, done) = third.pause_during(async { 7 }).await.ok().unwrap();
        assert_eq!(done, 7);
        drop((third, paused));
        assert!(admit(LONG).now_or_never().is_some_and(|permit| permit.is_ok()), "nothing is left behind");
    }
}
