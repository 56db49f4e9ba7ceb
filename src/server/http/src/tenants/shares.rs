//! The share of each tenant in the connections, the memory and the processors of requests.
//!
//! Reads and writes have separate connections, and some are left for neither. So waiting queries block no other tenant, no
//! remote write and no probe, also on a node without tenants.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use koios_scheduler::{ComputePool, TenantWork, Work};
use koios_tenant::{CapacityUse, SharedCapacity, TenantScope};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::codec::response::ApiError;

/// Memory for the parameters of all requests in progress, bytes.
const MEMORY_BYTES: u64 = 192 << 20;
/// What a request needs below this is not counted, bytes.
const FREE_BYTES: u64 = 64 << 10;
/// A byte of a request takes about this many while it is decoded and parsed.
const TEXT_FACTOR: usize = 8;
/// Maximum number of concurrent remote reads, as `--storage.remote.read-concurrent-limit` in Prometheus. Others wait.
pub(crate) const REMOTE_READS_MAX: usize = 10;

/// What the requests to a node share.
pub struct RequestShares {
    processors: ComputePool,
    reads: Arc<SharedCapacity>,
    /// The connections of writes.
    pub writes: Arc<SharedCapacity>,
    memory: Arc<SharedCapacity>,
    remote_reads: Arc<Semaphore>,
    remote_reads_of_tenants: Mutex<HashMap<String, Weak<Semaphore>>>,
}

/// What one request has taken.
#[derive(Debug)]
pub(crate) struct RequestShare {
    _connection: CapacityUse,
    /// With the bytes that it needs, counted or not.
    memory: Mutex<(CapacityUse, u64)>,
}

impl RequestShares {
    /// For a server that has at most this many connections.
    pub fn new(connections: usize, processors: ComputePool) -> Self {
        Self {
            processors,
            reads: SharedCapacity::new(connections as u64 * 5 / 8),
            writes: SharedCapacity::new(connections as u64 / 4),
            memory: SharedCapacity::new(MEMORY_BYTES),
            remote_reads: Arc::new(Semaphore::new(REMOTE_READS_MAX)),
            remote_reads_of_tenants: Mutex::default(),
        }
    }

    pub(super) fn admit(
        &self,
        scope: Option<&TenantScope>,
        is_write: bool,
    ) -> Result<RequestShare, ApiError> {
        let mut connection = if is_write { &self.writes } else { &self.reads }.begin(scope);
        if !connection.take(1) {
            let whose = scope.map(|scope| format!(" of tenant \"{scope}\"")).unwrap_or_default();
            let why =
                format!("too many requests{whose} are in progress. Send fewer at a time, or try again later");
            return Err(ApiError::unavailable(why));
        }
        Ok(RequestShare { _connection: connection, memory: Mutex::new((self.memory.begin(scope), 0)) })
    }

    /// Runs a gRPC call in the shares of its tenants.
    ///
    /// # Errors
    /// `unavailable` if they have too many requests in progress.
    pub async fn run_call<F>(
        &self,
        scope: Option<TenantScope>,
        is_write: bool,
        call: F,
    ) -> Result<F::Output, ApiError>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let Some(work) = scope.as_ref().and_then(|scope| self.work(scope, is_write)) else {
            return Ok(call.await);
        };
        let _share = self.admit(scope.as_ref(), is_write)?;
        Ok(work.run(call).await)
    }

    /// The processors for a request. A request for several tenants counts against the first.
    pub(super) fn work(&self, scope: &TenantScope, is_write: bool) -> Option<TenantWork> {
        let pool = self.processors.for_work(if is_write { Work::Scrape } else { Work::Query });
        Some(TenantWork::new(pool, scope.names()?.first()?))
    }

    /// What the bytes of connections count for when they have no tenant. No tenant has the empty name.
    pub(crate) fn work_without_tenant(&self) -> TenantWork {
        TenantWork::new(self.processors.clone(), "")
    }

    /// Waits until a remote read may run. Those of one tenant get half of the places.
    pub(crate) fn remote_read(
        &self,
        scope: Option<&TenantScope>,
    ) -> impl Future<Output = Vec<OwnedSemaphorePermit>> + use<> {
        let own = scope.and_then(|scope| scope.names()?.first()).map(|tenant| {
            let mut all = self.remote_reads_of_tenants.lock();
            all.retain(|_, semaphore| semaphore.strong_count() > 0);
            let semaphore = all.get(tenant).and_then(Weak::upgrade);
            let semaphore = semaphore.unwrap_or_else(|| Arc::new(Semaphore::new(REMOTE_READS_MAX / 2)));
            all.insert(tenant.clone(), Arc::downgrade(&semaphore));
            semaphore
        });
        let needed = own.into_iter().chain([self.remote_reads.clone()]);
        async move {
            let mut permits = Vec::new();
            for semaphore in needed {
                permits.extend(semaphore.acquire_owned().await);
            }
            permits
        }
    }
}

impl RequestShare {
    /// Counts a part of the request before it is kept.
    pub(crate) fn take_text(&self, bytes: usize) -> Result<(), ApiError> {
        self.take_memory(bytes * TEXT_FACTOR)
    }

    pub(crate) fn take_memory(&self, bytes: usize) -> Result<(), ApiError> {
        let (memory, needed) = &mut *self.memory.lock();
        *needed += bytes as u64;
        let why = "too many large requests are in progress. Send fewer at a time, or try again later";
        let is_taken = *needed <= FREE_BYTES || memory.take(bytes as u64);
        if is_taken { Ok(()) } else { Err(ApiError::unavailable(why.to_owned())) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn calls_of_a_tenant_beyond_its_share_are_refused_and_those_of_others_are_not() {
        let shares = RequestShares::new(16, ComputePool::new(1, 1));
        let scope = |name| Some(TenantScope::new(name, "default"));
        let taken = Vec::from_iter(std::iter::from_fn(|| shares.admit(scope("a").as_ref(), false).ok()));
        assert_eq!(taken.len(), 5);
        for (scope, is_served) in [(scope("a"), false), (scope("b"), true), (None, true)] {
            assert_eq!(shares.run_call(scope, false, async {}).await.is_ok(), is_served);
        }
    }
}
