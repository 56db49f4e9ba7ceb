//! Evaluates a query again when the memory that it lacked has become free.

use futures::future::BoxFuture;
use koios_promql::{EvalError, QueryOutput};
use koios_scheduler::memory_queue::MemoryWaiter;

use crate::coordinator::prepared_query::RunningQuery;
use crate::coordinator::querier::Querier;
use crate::request::error::QueryError;
use crate::request::missing_range::MissingRange;

/// What `Querier::execute` returns.
type Executed = Result<(QueryOutput, Vec<MissingRange>, u64), QueryError>;

impl Querier {
    /// Like `execute`. If there is no memory for the query, waits for other queries and tries again.
    pub(super) fn execute_with_memory<'a>(&'a self, run: &'a RunningQuery) -> BoxFuture<'a, Executed> {
        Box::pin(async move {
            let (mut waiter, memory) = (MemoryWaiter::default(), &*self.coordinator.local_querier.memory);
            loop {
                let running = self.memory_queue.begin();
                let answered = match self.execute(run, self.limits().push_down).await {
                    // The text of an error may name labels that rows from other nodes lack.
                    Err(QueryError::Eval(EvalError::Source(_))) => self.execute(run, false).await,
                    other => other,
                };
                drop(running);
                let Some(refused) = answered.as_ref().err().and_then(QueryError::no_memory) else {
                    return answered;
                };
                if !self.memory_queue.wait(&mut waiter, refused, memory, &*self.clock, run.deadline_ns).await
                {
                    return answered.inspect_err(|e| self.count_failure(e));
                }
            }
        })
    }

    /// Counts a request that failed because there was no memory for it.
    pub(super) fn count_failure(&self, error: &QueryError) {
        if error.no_memory().is_some() {
            self.coordinator.local_querier.memory.count_failure();
        }
    }
}
