//! Limits the memory of all remote write requests in progress.
//!
//! Each tenant has a share of it. A request reserves memory for its body while that arrives and is
//! decompressed, then for its batch instead, and releases everything when it is answered. If there is not
//! enough memory, the sender is told to retry; no request waits for memory. The process may have less left
//! than the limit.

use std::sync::Arc;

use koios_model::{MemoryUse, RequestMemory};
use koios_tenant::{CapacityUse, SharedCapacity, TenantScope};

/// The memory reserved by all requests, with its limit.
#[derive(Debug)]
pub(crate) struct InflightBytes {
    pub(crate) capacity: Arc<SharedCapacity>,
    memory: Arc<RequestMemory>,
}

impl InflightBytes {
    pub(crate) fn new(max: u64, memory: Arc<RequestMemory>) -> Arc<Self> {
        Arc::new(Self { capacity: SharedCapacity::new(max), memory })
    }

    /// Bytes reserved by all requests.
    pub(crate) fn reserved_bytes(&self) -> u64 {
        self.capacity.used()
    }
}

/// The memory reserved by one request; released on drop.
#[derive(Debug)]
pub struct InflightReservation {
    inflight: Arc<InflightBytes>,
    bytes: CapacityUse,
    shared: MemoryUse,
}

impl InflightReservation {
    pub(crate) fn empty(inflight: &Arc<InflightBytes>, tenant: Option<&TenantScope>) -> Self {
        Self {
            inflight: inflight.clone(),
            bytes: inflight.capacity.begin(tenant),
            shared: inflight.memory.request(),
        }
    }

    /// Reserves more memory; `false` when the limit does not allow it.
    pub fn reserve(&mut self, bytes: usize) -> bool {
        let bytes = bytes as u64;
        if self.shared.add(bytes).is_err() {
            self.inflight.memory.count_failure();
            return false;
        }
        self.bytes.take(bytes)
    }

    /// Releases everything.
    pub fn release(&mut self) {
        self.bytes.release();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_is_bounded_and_comes_back() {
        let inflight = InflightBytes::new(10, RequestMemory::unlimited());
        let (mut a, mut b) =
            (InflightReservation::empty(&inflight, None), InflightReservation::empty(&inflight, None));
        assert!(a.reserve(6) && !b.reserve(5) && b.reserve(4) && !a.reserve(1));
        assert!(!a.reserve(usize::MAX), "sums do not wrap");
        drop(a);
        assert_eq!(inflight.reserved_bytes(), 4);
        b.release();
        assert!(b.reserve(10));
        drop(b);
        assert_eq!(inflight.reserved_bytes(), 0);
    }
}
