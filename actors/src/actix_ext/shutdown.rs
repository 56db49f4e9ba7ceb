//! Stops a node in order.
//!
//! `System::stop` drops queued messages and joins no threads. A shutdown is a sequence of named steps, each with
//! its own timeout. A step that fails or times out is logged, and the next one runs nevertheless, because a
//! stuck upload must not prevent the sync of the WAL.

use std::error::Error;
use std::time::Duration;

/// What the work of a step returns.
pub type StepResult = Result<(), Box<dyn Error + Send + Sync>>;

/// How a step ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StepOutcome {
    /// Finished in time and without an error.
    Done,
    /// Failed, with the reason.
    Failed(String),
    /// Did not finish within its timeout and was cancelled.
    TimedOut,
}

/// Runs one step and logs how it ended.
pub async fn run_step(
    name: &'static str,
    timeout: Duration,
    work: impl Future<Output = StepResult>,
) -> StepOutcome {
    let outcome = match tokio::time::timeout(timeout, work).await {
        Ok(Ok(())) => StepOutcome::Done,
        Ok(Err(why)) => StepOutcome::Failed(why.to_string()),
        Err(_) => StepOutcome::TimedOut,
    };
    match &outcome {
        StepOutcome::Done => tracing::info!(step = name, "shutdown step finished"),
        StepOutcome::Failed(err) => tracing::warn!(step = name, err, "shutdown step failed"),
        StepOutcome::TimedOut => {
            tracing::warn!(step = name, timeout_s = timeout.as_secs(), "shutdown step timed out")
        }
    }
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use actix::{Actor, Context, Handler, Message};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    struct Counter(Arc<AtomicUsize>);
    impl Actor for Counter {
        type Context = Context<Self>;
    }
    #[derive(Message)]
    #[rtype(result = "()")]
    struct Tick;
    impl Handler<Tick> for Counter {
        type Result = actix::AtomicResponse<Self, ()>;
        fn handle(&mut self, _: Tick, _: &mut Context<Self>) -> Self::Result {
            use actix::ActorFutureExt;
            actix::AtomicResponse::new(Box::pin(
                actix::fut::wrap_future::<_, Self>(tokio::time::sleep(Duration::from_millis(2))).map(
                    |(), me, _| {
                        me.0.fetch_add(1, Ordering::SeqCst);
                    },
                ),
            ))
        }
    }

    /// The problem in actix: stopping the system drops queued messages.
    #[test]
    fn actix_stop_is_not_a_drain() {
        let seen = Arc::new(AtomicUsize::new(0));
        let counter = seen.clone();
        let runner = actix::System::new();
        runner.block_on(async move {
            let addr = Counter(counter).start();
            for _ in 0..20 {
                addr.do_send(Tick);
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
            actix::System::current().stop();
        });
        runner.run().unwrap();
        assert!(seen.load(Ordering::SeqCst) < 20, "some of the twenty were dropped");
    }

    #[tokio::test]
    async fn a_step_that_is_stuck_or_fails_ends_too() {
        let timeout = Duration::from_millis(10);
        assert_eq!(run_step("one", timeout, async { Ok(()) }).await, StepOutcome::Done);
        assert_eq!(run_step("stuck", timeout, std::future::pending()).await, StepOutcome::TimedOut);
        let failed = run_step("fails", timeout, async { Err("disk is gone".into()) }).await;
        assert_eq!(failed, StepOutcome::Failed("disk is gone".into()));
    }
}
