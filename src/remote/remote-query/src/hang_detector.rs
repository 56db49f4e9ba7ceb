//! Tells a server that hangs from one that is slow, so that not every query waits for its timeout.
//!
//! When a request takes long, the server gets a check: a request that costs it nothing. It hangs from the timeout of that
//! check, or that of a proxy, until a check ends otherwise. Checks are made only on behalf of requests, one at a time.

use std::sync::Arc;
use std::time::Duration;

use koios_model::Clock;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// A request that has waited this long begins a check.
const CHECK_AFTER: Duration = Duration::from_secs(5);
/// Requests to a hanging server wait for a check until it is this old, because the server may be back since the last one.
const CHECK_WAIT: Duration = Duration::from_secs(1);

/// Knows whether one server hangs.
pub struct HangDetector {
    timeout: Duration,
    clock: Arc<dyn Clock>,
    hangs: watch::Sender<bool>,
    /// The last check, and when it began in monotonic nanoseconds.
    check: Mutex<Option<(JoinHandle<()>, u64)>>,
}

impl HangDetector {
    /// For a server that may take `timeout` for a request.
    pub fn new(timeout: Duration, clock: Arc<dyn Clock>) -> Self {
        Self { timeout, clock, hangs: watch::Sender::new(false), check: Mutex::default() }
    }

    /// Runs `request`. `None` if the server hangs, or turns out to. `check` returns whether the server itself has answered.
    pub async fn unless_hanging<T, E, F: Future<Output = bool> + Send + 'static>(
        &self,
        request: impl Future<Output = Result<T, E>>,
        check: impl Fn() -> F,
    ) -> Option<Result<T, E>> {
        let mut state = self.hangs.subscribe();
        let hangs = *state.borrow();
        if hangs {
            let wait = CHECK_WAIT.saturating_sub(self.begin_check(&check));
            timeout(wait, state.wait_for(|hangs| !hangs)).await.ok()?.ok()?;
        }
        let until_hanging = async {
            while timeout(CHECK_AFTER.min(self.timeout / 2), state.wait_for(|hangs| *hangs)).await.is_err() {
                self.begin_check(&check);
            }
        };
        let answer = tokio::select! {
            answer = request => answer,
            () = until_hanging => return None,
        };
        // An error may be a timeout.
        self.check.lock().take_if(|_| answer.is_ok()).inspect(|(task, _)| task.abort());
        Some(answer)
    }

    /// Begins a check unless one is running. Returns its age.
    fn begin_check<F: Future<Output = bool> + Send + 'static>(&self, check: impl Fn() -> F) -> Duration {
        let (mut last, now_ns) = (self.check.lock(), self.clock.mono_ns());
        last.take_if(|(task, _)| task.is_finished());
        let (_, begun_ns) = last.get_or_insert_with(|| {
            let (check, hangs) = (timeout(self.timeout, check()), self.hangs.clone());
            let clock = self.clock.clone();
            let task = tokio::spawn(async move {
                // A quick failure delays no query, and each of them should get its reason.
                let is_quick = || Duration::from_nanos(clock.mono_ns().saturating_sub(now_ns)) < CHECK_WAIT;
                hangs.send_replace(!check.await.is_ok_and(|has_answered| has_answered || is_quick()));
            });
            (task, now_ns)
        });
        Duration::from_nanos(now_ns.saturating_sub(*begun_ns))
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use koios_model::ManualClock;
    use tokio::sync::Semaphore;

    use super::*;

    fn detector() -> HangDetector {
        HangDetector::new(Duration::from_millis(10), ManualClock::at(0))
    }

    async fn answer(number: u8) -> Result<u8, ()> {
        Ok(number)
    }

    #[tokio::test]
    async fn a_check_that_fails_late_shows_a_hang_also_after_its_request_has_failed() {
        let clock = ManualClock::at(0);
        let detector = HangDetector::new(Duration::from_secs(60), clock.clone());
        detector.begin_check(|| ready(false));
        clock.advance_ms(30_000);
        assert_eq!(detector.unless_hanging(ready(Err::<u8, _>(())), pending).await, Some(Err(())));
        assert_eq!(detector.unless_hanging(pending::<Result<u8, ()>>(), || ready(true)).await, None);
        assert_eq!(detector.unless_hanging(answer(1), || ready(false)).await, Some(Ok(1)), "a quick failure");
    }

    #[tokio::test]
    async fn a_hanging_server_gets_no_requests_until_it_answers_a_check() {
        let detector = detector();
        assert_eq!(detector.unless_hanging(pending::<Result<u8, ()>>(), pending).await, None);
        assert_eq!(detector.unless_hanging(answer(1), pending).await, None);
        assert_eq!(detector.unless_hanging(answer(2), || ready(true)).await, Some(Ok(2)));
    }

    #[tokio::test]
    async fn a_slow_request_goes_on_while_checks_are_answered() {
        let checks = Semaphore::new(0);
        let check = || {
            checks.add_permits(1);
            ready(true)
        };
        assert!(detector().unless_hanging(checks.acquire_many(10), check).await.is_some());
    }
}
