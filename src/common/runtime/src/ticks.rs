//! Common times for the loops that look for work at short intervals.
//!
//! Waking a thread costs much more than such a look. Loops that wait for the next multiple of their interval wake their
//! thread together. The multiples count from the first call in a process, so the nodes of a cluster have different ones.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::Instant;

static ORIGIN: LazyLock<std::time::Instant> = LazyLock::new(std::time::Instant::now);

/// The time until the next multiple of `interval`. It is more than zero, but may be very short.
pub fn until_tick(interval: Duration) -> Duration {
    let origin = Instant::from_std(*ORIGIN);
    rest_of(interval, Instant::now().saturating_duration_since(origin))
}

/// Waits for the next multiple of `interval`.
pub async fn next_tick(interval: Duration) {
    tokio::time::sleep(until_tick(interval)).await;
}

/// Ticks at once, and then at each multiple of an interval.
#[derive(Debug)]
pub struct Ticker {
    interval: Duration,
    next: Instant,
}

impl Ticker {
    /// A ticker whose first tick is due.
    pub fn new(interval: Duration) -> Self {
        Self { interval, next: Instant::now() }
    }

    /// Sets the interval that follows the next tick.
    pub fn set_interval(&mut self, interval: Duration) {
        self.interval = interval;
    }

    /// Waits for the next tick. Ticks that were missed count as one. Dropping the future loses none.
    pub async fn tick(&mut self) {
        tokio::time::sleep_until(self.next).await;
        self.next = Instant::now() + until_tick(self.interval);
    }
}

fn rest_of(interval: Duration, elapsed: Duration) -> Duration {
    interval.saturating_sub(Duration::from_nanos((elapsed.as_nanos() % interval.as_nanos().max(1)) as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loops_that_begin_at_different_times_wake_together() {
        let ms = Duration::from_millis;
        let woken = |interval, at| at + rest_of(ms(interval), ms(at)).as_millis() as u64;
        assert_eq!([woken(1000, 7003), woken(500, 7640), woken(250, 7999)], [8000; 3]);
        assert_eq!(woken(500, 8000), 8500);
    }
}
