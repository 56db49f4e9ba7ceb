//! Slows the connections of a tenant that sends or fetches very much while another tenant is active.
//!
//! HTTP workers copy these bytes, also those of a request that is refused, and cannot give way while a socket has more.
//! So the connection itself pauses. It counts for the tenant of its last request that passed the login. Connections
//! without a tenant share one pace, except those of operators.

use std::cell::RefCell;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use koios_scheduler::TenantWork;
use tokio::time::Sleep;

/// Bytes between two pauses: about 100 µs of copying. Smaller requests and responses never pause.
const PART_BYTES: usize = 128 << 10;

/// The pace of one connection. Its stream and its requests have clones.
#[derive(Clone, Default)]
pub(crate) struct ConnectionPace(Rc<RefCell<PaceState>>);

#[derive(Default)]
struct PaceState {
    work: Option<TenantWork>,
    /// Bytes of the request and its response since the last pause.
    uncounted: usize,
    pause: Option<Pin<Box<Sleep>>>,
}

impl ConnectionPace {
    /// Called for a new connection and for each request. Without `work` there is no pace. A pause goes on, because its
    /// end wakes the stream.
    pub(crate) fn begin_request(&self, work: Option<TenantWork>) {
        let mut state = self.0.borrow_mut();
        state.work = work;
        state.uncounted = 0;
    }

    /// Waits until the connection may go on. Returns how many of `wanted` bytes it may carry at once.
    pub(crate) fn poll_permit(&self, cx: &mut Context<'_>, wanted: usize) -> Poll<usize> {
        let mut state = self.0.borrow_mut();
        if let Some(pause) = &mut state.pause {
            ready!(pause.as_mut().poll(cx));
            state.pause = None;
        }
        Poll::Ready(if state.work.is_some() { wanted.min(PART_BYTES) } else { wanted })
    }

    /// Counts bytes that were read or written.
    pub(crate) fn count(&self, bytes: usize) {
        let PaceState { work: Some(work), uncounted, pause } = &mut *self.0.borrow_mut() else { return };
        *uncounted += bytes;
        if *uncounted >= PART_BYTES {
            let duration = work.transfer(std::mem::take(uncounted));
            *pause = (!duration.is_zero()).then(|| Box::pin(tokio::time::sleep(duration)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use koios_scheduler::ComputePool;

    use super::*;
    use crate::tenants::RequestShares;

    #[tokio::test]
    async fn only_a_tenant_that_carries_much_beside_another_one_pauses() {
        let pool = ComputePool::new(1, 1);
        let [large, small] = ["large", "small"].map(|name| TenantWork::new(pool.clone(), name));
        let permit_after = |work: Option<&TenantWork>, bytes: usize| {
            let pace = ConnectionPace::default();
            pace.begin_request(work.cloned());
            pace.count(bytes);
            pace.poll_permit(&mut Context::from_waker(Waker::noop()), usize::MAX)
        };
        let unknown = RequestShares::new(16, pool.clone()).work_without_tenant();
        assert_eq!(permit_after(Some(&unknown), 1 << 32), Poll::Ready(PART_BYTES));
        assert_eq!(permit_after(Some(&large), 1 << 32), Poll::Ready(PART_BYTES));
        small.clone().scope(async {}).await;
        assert_eq!(permit_after(Some(&large), 1 << 32), Poll::Pending);
        assert_eq!(permit_after(Some(&unknown), 1 << 32), Poll::Pending);
        assert_eq!(permit_after(Some(&large), PART_BYTES - 1), Poll::Ready(PART_BYTES));
        assert_eq!(permit_after(Some(&small), PART_BYTES), Poll::Ready(PART_BYTES));
        assert_eq!(permit_after(None, 1 << 32), Poll::Ready(usize::MAX));
    }
}
