//! Tells a server that hangs from one that is slow, so that not every query waits for its timeout.
//!
//! When a request takes long, the server gets a check: a request that costs it nothing. It is silent from the timeout of
//! that check until its next answer. Checks are made only on behalf of requests, one at a time.

use std::sync::Arc;
use std::time::Duration;

use koios_model::Clock;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

/// A request that has waited this long begins a check.
const CHECK_AFTER: Duration = Duration::from_secs(5);
/// Requests to a silent server wait for a check until it is this old, because the server may be back since the last one.
const CHECK_WAIT: Duration = Duration::from_secs(1);

pub(crate) struct Silence {
    timeout: Duration,
    clock: Arc<dyn Clock>,
    is_silent: watch::Sender<bool>,
    /// The last check, and when it began in monotonic nanoseconds.
    check: Mutex<Option<(JoinHandle<()>, u64)>>,
}

impl Silence {
    /// For a server that may take `timeout` for a request.
    pub fn new(timeout: Duration, clock: Arc<dyn Clock>) -> Self {
        Self { timeout, clock, is_silent: watch::Sender::new(false), check: Mutex::default() }
    }

    /// Runs `request`. `None` if the server is silent, or turns out to be. Any end of a request or check counts as an answer.
    pub async fn unless_silent<T, F: Future<Output = ()> + Send + 'static>(
        &self,
        request: impl Future<Output = T>,
        check: impl Fn() -> F,
    ) -> Option<T> {
        let mut state = self.is_silent.subscribe();
        let is_silent = *state.borrow();
        if is_silent {
            let wait = CHECK_WAIT.saturating_sub(self.begin_check(&check));
            timeout(wait, state.wait_for(|is_silent| !is_silent)).await.ok()?.ok()?;
        }
        let until_silent = async {
            while timeout(CHECK_AFTER.min(self.timeout / 2), state.wait_for(|is_silent| *is_silent))
                .await
                .is_err()
            {
                self.begin_check(&check);
            }
        };
        let answer = tokio::select! {
            answer = request => answer,
            () = until_silent => return None,
        };
        self.check.lock().take().inspect(|(task, _)| task.abort());
        Some(answer)
    }

    /// Begins a check unless one is running. Returns its age.
    fn begin_check<F: Future<Output = ()> + Send + 'static>(&self, check: impl Fn() -> F) -> Duration {
        let (mut last, now_ns) = (self.check.lock(), self.clock.mono_ns());
        last.take_if(|(task, _)| task.is_finished());
        let (_, begun_ns) = last.get_or_insert_with(|| {
            let (check, is_silent) = (timeout(self.timeout, check()), self.is_silent.clone());
            (tokio::spawn(async move { _ = is_silent.send_replace(check.await.is_err()) }), now_ns)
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

    fn silence() -> Silence {
        Silence::new(Duration::from_millis(10), ManualClock::at(0))
    }

    #[tokio::test]
    async fn a_silent_server_gets_no_requests_until_it_answers_a_check() {
        let silence = silence();
        assert_eq!(silence.unless_silent(pending::<u8>(), pending).await, None);
        assert_eq!(silence.unless_silent(ready(1), pending).await, None);
        assert_eq!(silence.unless_silent(ready(2), || ready(())).await, Some(2));
    }

    #[tokio::test]
    async fn a_slow_request_goes_on_while_checks_are_answered() {
        let checks = Semaphore::new(0);
        let check = || {
            checks.add_permits(1);
            ready(())
        };
        assert!(silence().unless_silent(checks.acquire_many(10), check).await.is_some());
    }
}
