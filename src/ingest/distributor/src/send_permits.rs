//! Limits the writes that are in progress to each node.
//!
//! Further writes wait in order, so a burst of senders needs no retries, and a node that is slow delays the
//! writes to itself alone. Bound: `SENDS_MAX` writes to a node at a time, and `WAITING_KIB` of batches that wait for
//! any node.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Writes to one node at a time. It writes as many at a time for all of its peers.
const SENDS_MAX: usize = 64;
/// Size of the batches that wait, KiB. They may outlive the request of their sender, which had its quorum before.
const WAITING_KIB: usize = 64 << 10;

/// Why a write to a node is not begun.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoPermit {
    #[error("too many writes wait for {0} and other nodes. Retry later")]
    QueueFull(String),
    #[error(
        "{0} is overloaded: {SENDS_MAX} writes to it are in progress, and none ended within {1} s. Retry later"
    )]
    Overloaded(String, u64),
}

/// Permits by node.
pub(crate) struct SendPermits {
    nodes: Mutex<HashMap<String, Arc<Semaphore>>>,
    waiting: Semaphore,
}

impl SendPermits {
    /// No writes in progress.
    pub fn new() -> Self {
        Self { nodes: Mutex::default(), waiting: Semaphore::new(WAITING_KIB) }
    }

    fn of(&self, node: &str) -> Arc<Semaphore> {
        let mut nodes = self.nodes.lock();
        if !nodes.contains_key(node) {
            nodes.retain(|_, permits| Arc::strong_count(permits) > 1);
        }
        nodes.entry(node.to_owned()).or_insert_with(|| Arc::new(Semaphore::new(SENDS_MAX))).clone()
    }

    /// Waits for a permit to write a batch to `node`. `bytes` returns its size.
    ///
    /// # Errors
    /// Why there is none within `timeout`.
    pub async fn acquire(
        &self,
        node: &str,
        bytes: impl FnOnce() -> usize,
        timeout: Duration,
    ) -> Result<OwnedSemaphorePermit, NoPermit> {
        let permits = self.of(node);
        if let Ok(permit) = permits.clone().try_acquire_owned() {
            return Ok(permit);
        }
        let kib = (bytes() / 1024 + 1).min(WAITING_KIB) as u32;
        let _waiting =
            self.waiting.try_acquire_many(kib).map_err(|_| NoPermit::QueueFull(node.to_owned()))?;
        match tokio::time::timeout(timeout, permits.acquire_owned()).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(NoPermit::Overloaded(node.to_owned(), timeout.as_secs())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const LONG: Duration = Duration::from_secs(60);

    #[tokio::test]
    async fn who_comes_late_waits_and_other_nodes_are_free() {
        let permits = SendPermits::new();
        let mut held = Vec::new();
        for _ in 0..SENDS_MAX {
            held.push(permits.acquire("a", || 1000, LONG).await.unwrap());
        }
        let mut next = Box::pin(permits.acquire("a", || 1000, LONG));
        assert!((&mut next).now_or_never().is_none());
        assert!(permits.acquire("b", || 1000, LONG).await.is_ok());
        let why = permits.acquire("a", || 1000, Duration::from_millis(1)).await.unwrap_err().to_string();
        assert!(why.contains("a is overloaded"), "{why}");
        let why = permits.acquire("a", || WAITING_KIB << 10, LONG).await.unwrap_err().to_string();
        assert!(why.contains("too many writes wait"), "{why}");
        held.pop();
        assert!(next.await.is_ok());
        drop(held);
        permits.of("c");
        assert_eq!(permits.nodes.lock().len(), 1, "only nodes that are written to are remembered");
    }
}
