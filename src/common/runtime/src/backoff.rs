//! Pauses between attempts that double up to a limit.

use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// Each pause is shortened at random by up to a quarter, so that nodes that failed together do not retry together.
#[derive(Clone, Debug)]
pub struct Backoff {
    min: Duration,
    max: Duration,
    next: Duration,
}

impl Backoff {
    /// Pauses from `min` to `max`.
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { min, max, next: min }
    }

    /// Returns the next pause and doubles the one after it.
    pub fn next_pause(&mut self) -> Duration {
        let pause = self.next_whole_pause();
        let random = RandomState::new().hash_one(()) % 1024;
        pause - pause.mul_f64(random as f64 / 4096.0)
    }

    /// The same without the random part, for decisions that the simulator must be able to repeat.
    pub fn next_whole_pause(&mut self) -> Duration {
        let pause = self.next.min(self.max);
        self.next = pause.saturating_mul(2);
        pause
    }

    /// Sleeps for the next pause.
    pub async fn wait(&mut self) {
        tokio::time::sleep(self.next_pause()).await;
    }

    /// Begins with the shortest pause again, after a success.
    pub fn reset(&mut self) {
        self.next = self.min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_limit_and_differ() {
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_millis(500));
        for full in [100, 200, 400, 500, 500] {
            let pause = backoff.next_pause().as_millis();
            assert!((full * 3 / 4..=full).contains(&pause), "{pause} for {full}");
        }
        let pauses: std::collections::BTreeSet<_> = (0..20).map(|_| backoff.next_pause()).collect();
        assert!(pauses.len() > 1);
        backoff.reset();
        assert!(backoff.next_pause() <= Duration::from_millis(100));
    }
}
