//! Tells which samples may have been stored after a given moment.
//!
//! Whoever copies a time range of the head must know which samples of that range came too late for the copy. `settle`
//! starts a new epoch and waits until all appends of the last one are in the head. From then on `oldest` is the lowest
//! timestamp of all appends that are not certain to be in the head. Two epochs exist at a time.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

/// Longest wait for running appends: as long as an append may take.
const TIMEOUT: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// An append has not ended in time.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("an append takes longer than {} s", TIMEOUT.as_secs())]
pub struct SlowAppend;

/// The running appends and the oldest timestamp of the current and the last epoch.
#[derive(Debug)]
pub struct AppendEpochs {
    epoch: AtomicU64,
    running: [AtomicU64; 2],
    oldest: [AtomicI64; 2],
    /// Appends that end before this time are left out of `oldest`, milliseconds.
    from: AtomicI64,
    scrape_lag: AtomicI64,
}

impl Default for AppendEpochs {
    fn default() -> Self {
        let oldest = [AtomicI64::new(i64::MAX), AtomicI64::new(i64::MAX)];
        Self {
            epoch: AtomicU64::new(0),
            running: Default::default(),
            oldest,
            from: AtomicI64::new(i64::MIN),
            scrape_lag: AtomicI64::new(0),
        }
    }
}

/// Counts an append as running until it is dropped.
pub struct RunningAppend<'a> {
    epochs: &'a AppendEpochs,
    index: usize,
}

impl Drop for RunningAppend<'_> {
    fn drop(&mut self) {
        self.epochs.running[self.index].fetch_sub(1, Ordering::SeqCst);
    }
}

impl AppendEpochs {
    /// Records an append with timestamps from `oldest` to `newest`, until the result is dropped.
    pub fn begin(&self, oldest: i64, newest: i64) -> RunningAppend<'_> {
        loop {
            let epoch = self.epoch.load(Ordering::SeqCst);
            let index = (epoch % 2) as usize;
            self.running[index].fetch_add(1, Ordering::SeqCst);
            let running = RunningAppend { epochs: self, index };
            // Otherwise `settle` may have counted before this append did.
            if self.epoch.load(Ordering::SeqCst) == epoch {
                if newest >= self.from.load(Ordering::SeqCst) {
                    self.oldest[index].fetch_min(oldest, Ordering::SeqCst);
                }
                return running;
            }
        }
    }

    /// Starts a new epoch and waits until the appends of the last one have ended. One caller at a time. Appends
    /// that end before `from` do not count, so that a sender that lags behind holds up no copy of later times.
    ///
    /// # Errors
    /// When an append takes too long.
    pub async fn settle(&self, from: i64) -> Result<(), SlowAppend> {
        let epoch = self.epoch.load(Ordering::SeqCst);
        let (last, next) = ((epoch % 2) as usize, ((epoch + 1) % 2) as usize);
        self.wait_for(next).await?;
        self.oldest[next].store(i64::MAX, Ordering::SeqCst);
        self.from.store(from, Ordering::SeqCst);
        self.epoch.store(epoch + 1, Ordering::SeqCst);
        self.wait_for(last).await
    }

    async fn wait_for(&self, index: usize) -> Result<(), SlowAppend> {
        let ended = async {
            while self.running[index].load(Ordering::SeqCst) > 0 {
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };
        let waited = tokio::time::timeout(TIMEOUT, ended).await;
        waited.map_err(|_| SlowAppend)
    }

    /// Records by how much a sample of a scrape was older than the scrape, milliseconds. Targets can set timestamps.
    pub fn record_scrape_lag(&self, lag_ms: i64) {
        self.scrape_lag.fetch_max(lag_ms, Ordering::Relaxed);
    }

    /// Highest recorded lag, milliseconds.
    pub fn scrape_lag(&self) -> i64 {
        self.scrape_lag.load(Ordering::Relaxed)
    }

    /// Lowest timestamp of the appends since the last call of `settle`; `i64::MAX` without any.
    pub fn oldest(&self) -> i64 {
        let epoch = self.epoch.load(Ordering::SeqCst);
        self.oldest[(epoch % 2) as usize].load(Ordering::SeqCst)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn appends_before_the_epoch_have_ended_and_later_ones_count() {
        let epochs = AppendEpochs::default();
        let early = epochs.begin(5, 5);
        {
            let mut settled = std::pin::pin!(epochs.settle(0));
            assert!(
                tokio::time::timeout(CHECK_INTERVAL * 4, &mut settled).await.is_err(),
                "the early append still runs"
            );
            let late = epochs.begin(70, 70);
            drop(early);
            settled.await.unwrap();
            assert_eq!(epochs.oldest(), 70);
            drop(late);
        }
        epochs.settle(0).await.unwrap();
        assert_eq!(epochs.oldest(), i64::MAX);
        drop(epochs.begin(9, 9));
        assert_eq!(epochs.oldest(), 9);
    }

    #[tokio::test]
    async fn only_appends_that_reach_the_copied_time_count() {
        let epochs = AppendEpochs::default();
        epochs.settle(50).await.unwrap();
        drop(epochs.begin(10, 49));
        assert_eq!(epochs.oldest(), i64::MAX);
        drop(epochs.begin(20, 50));
        assert_eq!(epochs.oldest(), 20);
    }
}
