//! Evaluates a query again when the memory that it lacked has become free.

use koios_promql::EvalError;
use koios_scheduler::memory_queue::MemoryWaiter;

use crate::coordinator::prepared_query::RunningQuery;
use crate::coordinator::querier::Querier;
use crate::request::error::QueryError;

impl Querier {
    /// Runs `execute` with whether it may push down. If there is no memory for it, waits for other queries and tries again.
    pub(super) async fn with_memory<T, F: Future<Output = Result<T, QueryError>>>(
        &self,
        run: &RunningQuery,
        execute: impl Fn(bool) -> F,
    ) -> Result<T, QueryError> {
        let (mut waiter, memory) = (MemoryWaiter::default(), &*self.coordinator.local_querier.memory);
        loop {
            let running = self.memory_queue.begin();
            let answered = match execute(self.limits().push_down).await {
                // The text of an error may name labels that rows from other nodes lack.
                Err(QueryError::Eval(EvalError::Source(_))) => execute(false).await,
                other => other,
            };
            drop(running);
            let Some(refused) = answered.as_ref().err().and_then(QueryError::no_memory) else {
                return answered;
            };
            if !self.memory_queue.wait(&mut waiter, refused, memory, &*self.clock, run.deadline_ns).await {
                return answered.inspect_err(|e| self.count_failure(e));
            }
        }
    }

    /// Counts a request that failed because there was no memory for it.
    pub(super) fn count_failure(&self, error: &QueryError) {
        if error.no_memory().is_some() {
            self.coordinator.local_querier.memory.count_failure();
        }
    }
}
