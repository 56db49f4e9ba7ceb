//! Waits a limited time for whole answers and for a write quorum, then follows `partial_response_strategy`.
//!
//! A group with alerts waits only for an answer without which a rule would fail, and only until its next evaluation is due.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use koios_model::Clock;
use koios_promql::VectorSample;

use crate::backend::{RuleAnswer, RuleBackend, RuleFailure, RuleQuery};
use crate::partial_response::PartialStrategy;
use crate::rule::RuleGroup;

/// Twice the time for which answers can be incomplete after a node died, nanoseconds.
const WAIT_NS: u64 = 20_000_000_000;
/// The wait of a group with alerts whose next evaluation is due: the time to eject a peer, nanoseconds.
const WAIT_MIN_NS: u64 = 2_000_000_000;
const RETRY: Duration = Duration::from_millis(500);

/// The backend for one evaluation of a group.
pub(crate) struct RetryingBackend<'a> {
    inner: &'a dyn RuleBackend,
    clock: &'a dyn Clock,
    partial: PartialStrategy,
    has_alerts: bool,
    wait_ns: u64,
    /// End of the wait, from the first failure. All rules share it.
    deadline_ns: OnceLock<u64>,
    gave_up: AtomicBool,
}

impl<'a> RetryingBackend<'a> {
    /// `next_ms` is the time of the next evaluation. Without it nothing is tried again.
    pub(crate) fn new(
        inner: &'a dyn RuleBackend,
        clock: &'a dyn Clock,
        group: &RuleGroup,
        next_ms: Option<i64>,
    ) -> Self {
        let (partial, has_alerts) = (group.partial, group.rules.iter().any(|rule| rule.alert));
        let wait_ns = next_ms.map_or(0, |next_ms| {
            let left_ms = u64::try_from(next_ms - clock.now_ms()).unwrap_or(0);
            if has_alerts { left_ms.saturating_mul(1_000_000).clamp(WAIT_MIN_NS, WAIT_NS) } else { WAIT_NS }
        });
        let (deadline_ns, gave_up) = Default::default();
        Self { inner, clock, partial, has_alerts, wait_ns, deadline_ns, gave_up }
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
            if now_ns >= *self.deadline_ns.get_or_init(|| now_ns + self.wait_ns) {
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
        let Self { partial, has_alerts, .. } = *self;
        let takes_any = query.partial == PartialStrategy::Warn;
        let query = if takes_any { query } else { RuleQuery { partial, ..query } };
        let is_whole = |answer: &RuleAnswer| {
            takes_any
                || query.is_alert
                || answer.warning.is_none()
                || (has_alerts && !answer.is_all_unknown())
        };
        self.retry(|| self.inner.query(query), is_whole).await
    }

    async fn write(&self, samples: &[VectorSample]) -> Result<(), RuleFailure> {
        let result = self.retry(|| self.inner.write(samples), |()| true).await;
        if let Err(RuleFailure::Unavailable(_)) = result {
            self.inner.abandon_write(samples);
        }
        result
    }

    async fn compute(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), RuleFailure> {
        self.inner.compute(job).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use koios_model::ManualClock;

    use super::*;
    use crate::read_rules;

    /// Each query takes 5 s, and gives this answer.
    struct Slow(Arc<ManualClock>, Result<RuleAnswer, RuleFailure>);

    #[async_trait]
    impl RuleBackend for Slow {
        async fn query(&self, _: RuleQuery<'_>) -> Result<RuleAnswer, RuleFailure> {
            self.0.advance_ms(5_000);
            self.1.clone()
        }

        async fn write(&self, _: &[VectorSample]) -> Result<(), RuleFailure> {
            Ok(())
        }

        async fn compute(&self, _: Box<dyn FnOnce() + Send>) -> Result<(), RuleFailure> {
            Ok(())
        }
    }

    #[tokio::test]
    async fn alerts_wait_neither_for_the_past_nor_beyond_their_next_evaluation() {
        let past = Ok(RuleAnswer { warning: Some("a is dead".to_owned()), ..RuleAnswer::default() });
        let present = Err(RuleFailure::Unavailable("a and b are dead".to_owned()));
        for (kind, answer, next_s, waited_s) in [
            ("alert", &past, 60, 0),
            ("alert", &present, 60, 20),
            ("alert", &present, 10, 10),
            ("alert", &present, -60, 5),
            ("record", &past, 5, 20),
        ] {
            let text = format!("groups: [{{name: g, rules: [{{{kind}: a, expr: x}}]}}]");
            let (group, clock) = (read_rules("f", &text).unwrap().remove(0), ManualClock::at(0));
            let inner = Slow(clock.clone(), answer.clone());
            let backend = RetryingBackend::new(&inner, &*clock, &group, Some(next_s * 1000));
            assert_eq!(backend.query(RuleQuery::whole("x", 0)).await.is_ok(), answer.is_ok());
            assert_eq!(clock.now_ms() / 1000 - 5, waited_s, "{kind} {answer:?} {next_s}");
        }
    }
}
