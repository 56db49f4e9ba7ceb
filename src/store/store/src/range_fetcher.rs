//! Reads byte ranges of the bucket for several blocks.
//!
//! Bounds: `REQUESTS_MAX` requests at a time, fewer of large ones, two attempts each. A request that is late makes room
//! for others, so that blocks whose reads hang do not delay them; up to `LATE_MAX` late ones run in addition.
//! Selects take turns (`FetchTurn`).

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use koios_objstore::{Bucket, ObjstoreError};
use tokio::sync::{Mutex, Semaphore};

use crate::block_memory::{self, MemoryLimit};
use crate::disk_room::DiskRoom;
use crate::fetch_stats::{BlockPart, FetchStats};

/// Maximum number of concurrent range requests.
pub(crate) const REQUESTS_MAX: usize = 64;
/// A request counts once for each this many bytes, which bounds the memory of responses.
const REQUEST_UNIT_BYTES: u64 = 1 << 20;
/// Maximum number of late requests in addition.
const LATE_MAX: usize = 192;
/// Time after which a request is late.
const LATE_TIMEOUT: Duration = Duration::from_secs(1);
/// Attempts per request.
const TRIES: usize = 2;

tokio::task_local! {
    static TURN: FetchTurn;
}

/// Requests that have one place in the queue together. So a select of a few ranges does not wait behind the thousands of another.
#[derive(Clone, Default)]
pub struct FetchTurn(Arc<Mutex<()>>);

impl FetchTurn {
    /// That of the current task, or a new one.
    pub(crate) fn current() -> Self {
        TURN.try_with(Self::clone).unwrap_or_default()
    }

    /// Runs a future whose requests to the bucket belong to this turn.
    pub fn scope<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        TURN.scope(self.clone(), future)
    }
}

/// Access to the bucket and to the places for fetched data, shared by several blocks.
#[derive(Clone, Debug)]
pub(crate) struct RangeFetcher {
    pub(crate) bucket: Bucket,
    requests: Arc<Semaphore>,
    late: Arc<Semaphore>,
    pub(crate) counts: Arc<FetchStats>,
    pub(crate) disk: Arc<DiskRoom>,
    pub(crate) memory: Arc<MemoryLimit>,
}

impl RangeFetcher {
    /// For the blocks of `bucket`; fetched data may use this room.
    pub(crate) fn new(bucket: Bucket, disk: DiskRoom) -> Self {
        Self {
            bucket,
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
            late: Arc::new(Semaphore::new(LATE_MAX)),
            counts: Arc::default(),
            disk: Arc::new(disk),
            memory: MemoryLimit::new(block_memory::BYTES_MAX),
        }
    }

    /// Runs a request for about this many bytes when there is room for it.
    pub(crate) async fn run<T>(&self, bytes: u64, request: impl Future<Output = T>) -> T {
        let units = bytes.div_ceil(REQUEST_UNIT_BYTES).clamp(1, REQUESTS_MAX as u64) as u32;
        let first = FetchTurn::current().0.lock_owned().await;
        let room = self.requests.acquire_many(units).await.expect("BUG: nobody closes it");
        drop(first);
        let mut request = std::pin::pin!(request);
        if let Ok(done) = tokio::time::timeout(LATE_TIMEOUT, &mut request).await {
            return done;
        }
        let _held = match self.late.try_acquire_many(units) {
            Ok(late) => {
                drop(room);
                late
            }
            Err(_) => room,
        };
        request.await
    }

    /// Reads a range of an object. Errors of the store are tried again, silence is not: that was done already.
    /// Call it inside of `run`.
    pub(crate) async fn range(
        &self,
        path: &str,
        range: Range<u64>,
        kind: BlockPart,
    ) -> Result<Bytes, ObjstoreError> {
        let mut tries = 1;
        loop {
            match self.bucket.get_range(path, range.clone()).await {
                Err(ObjstoreError::Store { .. }) if tries < TRIES => tries += 1,
                got => {
                    self.counts.fetched(kind, got.as_ref().map_or(0, |b| b.len() as u64));
                    return got;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use futures::future::join_all;
    use koios_faulty_store::FaultyStore;
    use koios_model::BlockId;

    use super::*;

    #[tokio::test]
    async fn a_request_does_not_wait_for_all_of_another_select() {
        let store = Arc::new(FaultyStore::in_memory(1));
        let bucket = Bucket::from_store(store, None, BlockId::from_parts(1, 1)).await.unwrap();
        let (fetcher, begun) = (RangeFetcher::new(bucket, DiskRoom::unlimited()), AtomicUsize::new(0));
        let request = || fetcher.run(u64::MAX, async { begun.fetch_add(1, Relaxed) });
        let select = |count| FetchTurn::default().scope(join_all((0..count).map(|_| request())));
        let full = fetcher.requests.acquire().await;
        let (_, small, ()) = futures::join!(select(20), select(2), async { drop(full) });
        assert_eq!(small, [1, 3]);
    }
}
