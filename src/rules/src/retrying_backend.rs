//! Waits a limited time for whole answers and for a write quorum, then follows `partial_response_strategy`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use koios_model::Clock;
use koios_promql::VectorSample;

use crate::backend::{RuleAnswer, RuleBackend, RuleFailure, RuleQuery};
use crate::partial_response::PartialStrategy;

/// Twice the time for which answers can be incomplete after a node died, nanoseconds.
const WAIT_NS: u64 = 20_000_000_000;
const RETRY: Duration = Duration::from_millis(500);

/// The backend for one evaluation of a group.
pub(crate) struct RetryingBackend<'a> {
    inner: &'a dyn RuleBackend,
    clock: &'a dyn Clock,
    partial: PartialStrategy,
    /// End of the wait, from the first failure. All rules share it.
    deadline_ns: OnceLock<u64>,
    gave_up: AtomicBool,
}

impl<'a> RetryingBackend<'a> {
    /// Without `waits` nothing is tried again.
    pub(crate) fn new(
        inner: &'a dyn RuleBackend,
        clock: &'a dyn Clock,
        partial: PartialStrategy,
        waits: bool,
    ) -> Self {
        let deadline_ns = if waits { OnceLock::new() } else { OnceLock::from(0) };
        Self { inner, clock, partial, deadline_ns, gave_up: AtomicBool::new(false) }
    }

    /// Whether something was still unavailable at the end of the wait.
    pub(crate) fn gave_up(&self) -> bool {
        self.gave_up.load(Ordering::Relaxed)
    }

    /// Repeats `attempt` until it gives a result that `is_whole`, or the wait is over.
    async fn retry<T, F>(
        &self,
        attempt: impl Fn() -> F,
        is_whole: impl Fn(&T) -> bool,
    ) -> Result<T, RuleFailure>
    where
        F: Future<Output = Result<T, RuleFailure>>,
    {
        loop {
            let result = attempt().await;
            if result.as_ref().map_or_else(|why| matches!(why, RuleFailure::Invalid(_)), &is_whole) {
                return result;
            }
            let now_ns = self.clock.mono_ns();
            if now_ns >= *self.deadline_ns.get_or_init(|| now_ns + WAIT_NS) {
                self.gave_up.store(true, Ordering::Relaxed);
                return result;
            }
            drop(result);
            tokio::time::sleep(RETRY).await;
        }
    }
}

#[async_trait]
impl RuleBackend for RetryingBackend<'_> {
    async fn query(&self, query: RuleQuery<'_>) -> Result<RuleAnswer, RuleFailure> {
        let takes_any = query.partial == PartialStrategy::Warn;
        let query = if takes_any { query } else { RuleQuery { partial: self.partial, ..query } };
        self.retry(|| self.inner.query(query), |answer| takes_any || answer.warning.is_none()).await
    }

    async fn write(&self, samples: &[VectorSample]) -> Result<(), RuleFailure> {
        self.retry(|| self.inner.write(samples), |()| true).await
    }

    async fn compute(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), RuleFailure> {
        self.inner.compute(job).await
    }
}
