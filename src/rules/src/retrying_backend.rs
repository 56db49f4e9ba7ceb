//! Waits a limited time for whole answers and for a write quorum, then follows `partial_response_strategy`.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use koios_model::Clock;
use koios_promql::VectorSample;

use crate::backend::{RuleBackend, RuleFailure, RuleQuery};

/// Twice the time for which answers can be incomplete after a node died, nanoseconds.
const WAIT_NS: u64 = 20_000_000_000;
const RETRY: Duration = Duration::from_millis(500);

/// The backend for one evaluation of a group.
pub(crate) struct RetryingBackend<'a> {
    inner: &'a dyn RuleBackend,
    clock: &'a dyn Clock,
    accepts_partial: bool,
    /// End of the wait, from the first failure. All rules share it.
    deadline_ns: OnceLock<u64>,
    gave_up: AtomicBool,
}

impl<'a> RetryingBackend<'a> {
    /// Without `waits` nothing is tried again.
    pub(crate) fn new(
        inner: &'a dyn RuleBackend,
        clock: &'a dyn Clock,
        accepts_partial: bool,
        waits: bool,
    ) -> Self {
        let deadline_ns = if waits { OnceLock::new() } else { OnceLock::from(0) };
        Self { inner, clock, accepts_partial, deadline_ns, gave_up: AtomicBool::new(false) }
    }

    /// Whether something was still unavailable at the end of the wait.
    pub(crate) fn gave_up(&self) -> bool {
        self.gave_up.load(Ordering::Relaxed)
    }

    async fn retry<T, F>(&self, attempt: impl Fn() -> F) -> Result<T, RuleFailure>
    where
        F: Future<Output = Result<T, RuleFailure>>,
    {
        loop {
            let why = match attempt().await {
                Err(why @ RuleFailure::Unavailable(_)) => why,
                result => return result,
            };
            let now_ns = self.clock.mono_ns();
            if now_ns >= *self.deadline_ns.get_or_init(|| now_ns + WAIT_NS) {
                self.gave_up.store(true, Ordering::Relaxed);
                return Err(why);
            }
            tokio::time::sleep(RETRY).await;
        }
    }
}

#[async_trait]
impl RuleBackend for RetryingBackend<'_> {
    async fn query(&self, query: RuleQuery<'_>) -> Result<Vec<VectorSample>, RuleFailure> {
        match self.retry(|| self.inner.query(query)).await {
            Err(RuleFailure::Unavailable(_)) if self.accepts_partial && !query.partial => {
                self.inner.query(RuleQuery { partial: true, ..query }).await
            }
            result => result,
        }
    }

    async fn write(&self, samples: &[VectorSample]) -> Result<(), RuleFailure> {
        self.retry(|| self.inner.write(samples)).await
    }

    async fn compute(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), RuleFailure> {
        self.inner.compute(job).await
    }
}
