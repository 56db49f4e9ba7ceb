//! Implements the CPU pool trait of the query crate with the compute pool.

use std::sync::Arc;

use async_trait::async_trait;
use koios_query::{CpuPool, QueryError};

use koios_scheduler::ComputePool;
use koios_scheduler::compute_pool::ComputeError;

/// Adapter from `ComputePool` to `CpuPool`.
pub struct QueryCompute(pub ComputePool);

#[async_trait]
impl CpuPool for QueryCompute {
    async fn run(&self, job: Box<dyn FnOnce() + Send>) -> Result<(), QueryError> {
        self.0.run(job).await.map_err(|e| match e {
            ComputeError::Full(_) => QueryError::Overloaded(e.to_string()),
            ComputeError::Panicked => QueryError::Internal(e.to_string()),
        })
    }

    fn is_idle(&self) -> bool {
        self.0.has_free_processor()
    }

    fn for_tenant(&self, name: &str) -> Option<Arc<dyn CpuPool>> {
        Some(Arc::new(Self(self.0.for_tenant(name))))
    }

    fn begin_light_query(&self) -> Option<koios_scheduler::LightQuery> {
        Some(self.0.begin_light_query())
    }

    fn threads(&self) -> usize {
        self.0.processors()
    }
}
