//! Queries for which there was no memory wait here, and then run one after the other: each may have had room
//! alone. Other reads of clients count as queries.
//!
//! Limits: a query waits at most `TIMEOUT`, and only `QUIET` while no other query runs, of this node or for a peer. Then it fails.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use koios_model::{NoMemory, RequestMemory};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::deadline::Deadline;
use crate::request_admission::RequestAdmission;

/// Longest wait for memory.
const TIMEOUT: Duration = Duration::from_secs(15);
/// Longest wait while no other query runs. The result of the last one may still be on its way to a client.
const QUIET: Duration = Duration::from_secs(2);
/// Time between two looks at the free memory.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Each refusal makes a query wait one such interval longer, up to this many. A peer's memory cannot be looked at.
const PAUSE_INTERVALS_MAX: u32 = 8;

/// Queries that run, and the one that tries again.
pub struct MemoryQueue {
    running: AtomicUsize,
    peer_requests: Arc<RequestAdmission>,
    first: Arc<Semaphore>,
    quiet: Duration,
}

/// The state of a query that waits or tries again.
#[derive(Default)]
pub struct MemoryWaiter {
    permit: Option<OwnedSemaphorePermit>,
    until: Option<Deadline>,
    /// How long it has waited while no other query ran.
    quiet: Duration,
    refusals: u32,
}

/// Counts a running query.
pub struct Running<'a>(&'a MemoryQueue);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Relaxed);
    }
}

impl MemoryQueue {
    /// For a node whose memory these requests take too.
    pub fn new(peer_requests: Arc<RequestAdmission>) -> Self {
        Self { running: AtomicUsize::new(0), peer_requests, first: Arc::new(Semaphore::new(1)), quiet: QUIET }
    }

    /// Counts a query until the returned value is dropped.
    pub fn begin(&self) -> Running<'_> {
        self.running.fetch_add(1, Relaxed);
        Running(self)
    }

    /// Waits until a query that was refused may try again. Returns false when it has waited long enough, or
    /// when `deadline` has passed. Call it while the query does not count as running.
    pub async fn wait(
        &self,
        waiter: &mut MemoryWaiter,
        refused: NoMemory,
        memory: &RequestMemory,
        deadline: &Deadline,
    ) -> bool {
        let until = waiter.until.get_or_insert_with(|| deadline.within(TIMEOUT));
        waiter.refusals += 1;
        let pause = CHECK_INTERVAL * waiter.refusals.min(PAUSE_INTERVALS_MAX);
        while !until.time_left().is_zero() && waiter.quiet < self.quiet {
            if waiter.permit.is_none() {
                match tokio::time::timeout(until.time_left(), self.first.clone().acquire_owned()).await {
                    Ok(Ok(permit)) => waiter.permit = Some(permit),
                    _ => return false,
                }
            }
            tokio::time::sleep(pause.min(until.time_left())).await;
            let is_alone = self.running.load(Relaxed) == 0 && !self.peer_requests.has_large();
            waiter.quiet = if is_alone { waiter.quiet + pause } else { Duration::ZERO };
            if memory.available() >= refused.needed {
                return true;
            }
            // It may never fit, and the next one may need less.
            waiter.permit = None;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use koios_model::SystemClock;

    use super::*;
    use crate::request_queue::RequestKind;

    #[tokio::test]
    async fn one_after_the_other_and_not_for_ever() {
        let (free, clock) = (Arc::new(AtomicU64::new(10)), SystemClock::shared());
        let measured = free.clone();
        let memory = RequestMemory::new(Box::new(move || measured.load(Relaxed)), clock.clone());
        let peers = RequestAdmission::new(8, 1, clock.clone());
        let queue = MemoryQueue { quiet: CHECK_INTERVAL * 2, ..MemoryQueue::new(peers.clone()) };
        let refused = NoMemory { needed: 50, available: 10 };
        let deadline = Deadline::after(clock, Duration::MAX);
        let wait = async |waiter: &mut MemoryWaiter| queue.wait(waiter, refused, &memory, &deadline).await;
        assert!(!wait(&mut MemoryWaiter::default()).await, "nobody else runs, so it will never have room");
        for (kind, goes_on_waiting) in [(RequestKind::Small, false), (RequestKind::Head, true)] {
            let _permit =
                peers.admit((([127, 0, 0, 1], 1).into(), Default::default()), kind, TIMEOUT).await.unwrap();
            let waited = tokio::time::timeout(QUIET, wait(&mut MemoryWaiter::default())).await;
            assert_eq!(waited.is_err(), goes_on_waiting, "{kind:?}");
        }
        let (other, mut first) = (queue.begin(), MemoryWaiter::default());
        let freed = async {
            tokio::time::sleep(CHECK_INTERVAL * 6).await;
            free.store(60, Relaxed);
        };
        assert!(tokio::join!(wait(&mut first), freed).0, "another query has ended");
        let mut second = MemoryWaiter::default();
        assert!(tokio::time::timeout(CHECK_INTERVAL, wait(&mut second)).await.is_err(), "not its turn");
        drop((first, other));
        assert!(wait(&mut second).await);
        drop(second);

        let (_other, (mut large, mut small)) = (queue.begin(), Default::default());
        let too_much = NoMemory { needed: 61, ..refused };
        tokio::select! {
            biased;
            _ = queue.wait(&mut large, too_much, &memory, &deadline) => panic!("the small one has waited behind it"),
            has_room = wait(&mut small) => assert!(has_room),
        }
    }
}
