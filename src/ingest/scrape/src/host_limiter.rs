//! Lets the targets of one host take turns on its open connections.
//!
//! The scrapes of a tick begin together. Each would open a connection and keep its buffers.
//! The wait for a permit is limited, so slow targets do not hold up others. Bound: one entry for each host with a request.

use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Requests to a host that begin without waiting.
const CONNECTIONS: usize = 2;

/// The hosts that have requests running or waiting.
#[derive(Default)]
pub(crate) struct HostLimiter(Mutex<HashMap<String, Arc<Semaphore>>>);

/// Held during a request.
pub(crate) struct HostPermit<'a> {
    limiter: &'a HostLimiter,
    host: &'a str,
    connections: Option<Arc<Semaphore>>,
    permit: Option<OwnedSemaphorePermit>,
}

impl HostLimiter {
    /// Waits until a connection to `host` is free, but at most `wait_max`.
    pub async fn wait<'a>(&'a self, host: &'a str, wait_max: Duration) -> HostPermit<'a> {
        let connections =
            self.0.lock().entry_ref(host).or_insert_with(|| Semaphore::new(CONNECTIONS).into()).clone();
        let mut guard =
            HostPermit { limiter: self, host, connections: Some(connections.clone()), permit: None };
        guard.permit =
            tokio::time::timeout(wait_max, connections.acquire_owned()).await.ok().and_then(Result::ok);
        guard
    }
}

impl Drop for HostPermit<'_> {
    fn drop(&mut self) {
        let mut hosts = self.limiter.0.lock();
        drop((self.permit.take(), self.connections.take()));
        if hosts.get(self.host).is_some_and(|connections| Arc::strong_count(connections) == 1) {
            hosts.remove(self.host);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;

    const LONG: Duration = Duration::from_secs(3600);

    #[tokio::test]
    async fn a_request_waits_only_for_its_own_host_and_not_for_long() {
        let limiter = HostLimiter::default();
        {
            let [first, _second] = [limiter.wait("a", LONG).await, limiter.wait("a", LONG).await];
            let mut third = pin!(limiter.wait("a", LONG));
            assert!(poll!(&mut third).is_pending());
            assert!(limiter.wait("b", LONG).await.permit.is_some());
            assert!(limiter.wait("a", Duration::from_millis(1)).await.permit.is_none());
            drop(first);
            let third = third.await;
            assert!(third.permit.is_some());
            assert!(poll!(pin!(limiter.wait("a", LONG))).is_pending(), "it is dropped while it waits");
        }
        assert!(limiter.0.lock().is_empty());
    }
}
