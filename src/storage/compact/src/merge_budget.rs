//! A budget of memory and workers for concurrent merges.
//!
//! A merge acquires a permit for its `estimate` before it starts, and releases it by dropping it. Requests are served
//! in order, so small merges cannot starve a large one. A permit cannot grow, because waiting while holding one could
//! deadlock. Invariant: all permits together are within the budget; a request for more gets the whole budget.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The budget is divided into at most this many units, so that a semaphore can count them.
const UNITS_MAX: u64 = 1 << 24;

/// A budget, shared by its clones.
#[derive(Clone, Debug)]
pub struct MergeBudget {
    bytes: u64,
    unit_bytes: u64,
    units: Arc<Semaphore>,
    workers: Arc<Semaphore>,
}

/// A part of the budget.
#[derive(Debug)]
#[must_use = "it is given back when it is dropped"]
pub struct BudgetPermit {
    _worker: OwnedSemaphorePermit,
    _units: OwnedSemaphorePermit,
}

impl MergeBudget {
    /// So much memory and so many merges at a time, at least one.
    pub fn new(bytes: u64, workers: usize) -> Self {
        let unit_bytes = bytes.div_ceil(UNITS_MAX).max(1);
        let units = Arc::new(Semaphore::new((bytes / unit_bytes) as usize));
        Self { bytes, unit_bytes, units, workers: Arc::new(Semaphore::new(workers.max(1))) }
    }

    /// Waits for `bytes` and one worker. Dropping the future cancels the request.
    pub async fn acquire(&self, bytes: u64) -> BudgetPermit {
        const OPEN: &str = "BUG: nobody closes the semaphores";
        let units = bytes.div_ceil(self.unit_bytes).min(self.bytes / self.unit_bytes) as u32;
        let _worker = self.workers.clone().acquire_owned().await.expect(OPEN);
        BudgetPermit { _worker, _units: self.units.clone().acquire_many_owned(units).await.expect(OPEN) }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use futures::{FutureExt, poll};

    use super::*;

    #[tokio::test]
    async fn shares_stay_within_the_budget_and_all_are_served() {
        let (budget, held, most) = (MergeBudget::new(1000, 4), AtomicU64::new(0), AtomicU64::new(0));
        let merges = async |n: u64| {
            // Some want more than there is.
            for bytes in (0..200).map(|i| (n * 97 + i * 31) % 1300) {
                let (_permit, bytes) = (budget.acquire(bytes).await, bytes.min(1000));
                most.fetch_max(held.fetch_add(bytes, Ordering::SeqCst) + bytes, Ordering::SeqCst);
                tokio::task::yield_now().await;
                held.fetch_sub(bytes, Ordering::SeqCst);
            }
        };
        futures::future::join_all((0..20).map(merges)).await;
        assert_eq!(most.into_inner(), 1000);
        assert_eq!(budget.units.available_permits(), 1000, "everything is free again");
    }

    #[tokio::test]
    async fn a_large_one_is_not_passed_by_small_ones() {
        let budget = MergeBudget::new(100, 9);
        let first = budget.acquire(60).await;
        let [mut large, mut small] = [80, 10].map(|bytes| Box::pin(budget.acquire(bytes)));
        assert!(poll!(&mut large).is_pending() && poll!(&mut small).is_pending());
        assert!(budget.acquire(1).now_or_never().is_none(), "others wait");
        drop(first);
        assert!(large.now_or_never().zip(small.now_or_never()).is_some());
        let _half = budget.acquire(50).await;
        let [mut cancelled, mut next] = [100, 30].map(|bytes| Box::pin(budget.acquire(bytes)));
        assert!(poll!(&mut cancelled).is_pending() && poll!(&mut next).is_pending());
        drop(cancelled);
        assert!(poll!(next).is_ready(), "a cancelled request lets the next one proceed");
    }

    #[tokio::test]
    async fn workers_are_counted_too() {
        let budget = MergeBudget::new(u64::MAX, 2);
        let permits = [budget.acquire(1).await, budget.acquire(1).await];
        assert!(budget.acquire(1).now_or_never().is_none());
        drop(permits);
        assert!(budget.acquire(u64::MAX).now_or_never().is_some());
        assert!(
            MergeBudget::new(0, 0).acquire(9).now_or_never().is_some(),
            "one at a time goes on whatever the budget"
        );
    }
}
