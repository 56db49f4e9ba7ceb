//! Reads again when the memory that a request lacked has become free.

use koios_promql::EvalError;
use koios_scheduler::Deadline;
use koios_scheduler::memory_queue::MemoryWaiter;

use crate::coordinator::querier::Querier;
use crate::request::error::QueryError;

impl Querier {
    /// Runs `read`. If there is no memory for it, waits for other requests and tries again. `read` must not call this
    /// itself: it would wait behind its caller.
    ///
    /// # Errors
    /// That of the last attempt.
    pub async fn with_memory<T, F: Future<Output = Result<T, QueryError>>>(
        &self,
        deadline: &Deadline,
        read: impl Fn() -> F,
    ) -> Result<T, QueryError> {
        let (mut waiter, memory) = (MemoryWaiter::default(), &*self.coordinator.local_querier.memory);
        loop {
            let running = self.memory_queue.begin();
            let answered = read().await;
            drop(running);
            let Some(refused) = answered.as_ref().err().and_then(QueryError::no_memory) else {
                return answered;
            };
            if !self.memory_queue.wait(&mut waiter, refused, memory, deadline).await {
                memory.count_failure();
                return answered;
            }
        }
    }

    /// `with_memory` for a query. `execute` gets whether it may push down.
    pub(super) async fn with_retries<T, F: Future<Output = Result<T, QueryError>>>(
        &self,
        deadline: &Deadline,
        execute: impl Fn(bool) -> F,
    ) -> Result<T, QueryError> {
        let attempt = || async {
            match execute(self.limits().push_down).await {
                // The text of an error may name labels that rows from other nodes lack.
                Err(QueryError::Eval(EvalError::Source(_))) => execute(false).await,
                other => other,
            }
        };
        self.with_memory(deadline, attempt).await
    }
}
