//! Lets the gRPC requests of clients wait for their turn: those of the StoreAPI, and those to a site.
//!
//! Each service has a queue of its own, and none uses that for peers, because its requests wait for those.

use std::sync::Arc;
use std::time::Duration;

use koios_model::Clock;
use koios_proto::prost::Message;
use koios_scheduler::Requester;
use koios_scheduler::request_admission::{RequestAdmission, RequestPermit};
use koios_scheduler::request_queue::RequestKind;
use koios_tenant::{SharedCapacity, TenantAccess};
use tonic::{Request, Status};

/// Encoded size of all large requests that wait, bytes.
const WAITING_BYTES_MAX: u64 = 64 << 20;
/// Up to this size a request is not counted, bytes. A full queue of such requests is as large as `WAITING_BYTES_MAX`.
const SMALL_BYTES_MAX: u64 = 16 << 10;

/// See the module documentation.
pub struct ClientAdmission {
    requests: Arc<RequestAdmission>,
    waiting_bytes: Arc<SharedCapacity>,
}

impl ClientAdmission {
    /// An empty queue that lets `slots` requests run at a time.
    pub fn new(slots: usize, clock: Arc<dyn Clock>) -> Self {
        // Requests mostly wait for other nodes, so the number of processors does not limit them.
        let requests = RequestAdmission::new(slots, usize::MAX, clock);
        Self { requests, waiting_bytes: SharedCapacity::new(WAITING_BYTES_MAX) }
    }

    /// Waits for a permit. A request for several tenants takes a turn of the first.
    ///
    /// # Errors
    /// `ResourceExhausted` when the queue is full or most of the time is over.
    pub async fn admit(
        &self,
        call: &Request<impl Message>,
        kind: RequestKind,
        timeout: Duration,
    ) -> Result<RequestPermit, Status> {
        let scope = call.extensions().get::<TenantAccess>().map(|access| &access.scope);
        let (bytes, mut memory) = (call.get_ref().encoded_len() as u64, self.waiting_bytes.begin(scope));
        if bytes > SMALL_BYTES_MAX && !memory.take(bytes) {
            let why = "overloaded: too many large requests wait already. Try again later";
            return Err(Status::resource_exhausted(why));
        }
        let tenant = scope.and_then(|scope| scope.names()?.first()).map(String::as_str);
        let sender = (koios_peer_calls::sender(call), Requester::default().of_tenant(tenant));
        let permit = self.requests.admit(sender, kind, timeout).await;
        permit.map_err(|why| Status::resource_exhausted(format!("overloaded: {why}")))
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use koios_model::ManualClock;

    use super::*;

    #[tokio::test]
    async fn the_bytes_that_wait_are_bounded() {
        let admission = ClientAdmission::new(64, ManualClock::at(0));
        let [small, large] = [1, 4_000_000].map(|bytes| Request::new("x".repeat(bytes)));
        let admit = |call| Box::pin(admission.admit(call, RequestKind::Head, Duration::MAX));
        let running = Vec::from_iter(std::iter::from_fn(|| admit(&large).now_or_never()?.ok()));
        let mut waiting = Vec::from_iter((0..16).map(|_| admit(&large)));
        assert!(running.len() == 32 && waiting.iter_mut().all(|one| one.now_or_never().is_none()));
        assert!(admit(&large).now_or_never().is_some_and(|refused| refused.is_err()));
        assert!(admit(&small).now_or_never().is_none());
        waiting.pop();
        assert!(admit(&large).now_or_never().is_none());
    }
}
