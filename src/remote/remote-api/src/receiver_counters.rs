//! Counters of the receiver, for the node's metrics.
//!
//! Owns plain atomics. The code that exports them chooses the metric names.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::negotiate::WriteProtocol;
use crate::rejections::PushRejectReason;

/// Result of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum RequestOutcome {
    /// Everything is stored.
    Stored = 0,
    /// Some or all of it is permanently rejected.
    Refused = 1,
    /// The sender must retry.
    Retry = 2,
}

impl RequestOutcome {
    /// All outcomes, by number.
    pub const ALL: [Self; 3] = [Self::Stored, Self::Refused, Self::Retry];

    /// Value of the `outcome` label.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Stored => "stored",
            Self::Refused => "refused",
            Self::Retry => "again",
        }
    }
}

/// Counters that only grow.
#[derive(Debug, Default)]
pub struct ReceiverCounters {
    requests: [[AtomicU64; RequestOutcome::ALL.len()]; WriteProtocol::ALL.len()],
    rejected: [AtomicU64; PushRejectReason::ALL.len()],
    /// Requests with an unsupported content type or encoding.
    pub unsupported: AtomicU64,
    /// Bytes of bodies as sent.
    pub bytes: AtomicU64,
    /// Float samples sent, including rejected ones.
    pub floats: AtomicU64,
    /// Native histograms sent, including rejected ones.
    pub histograms: AtomicU64,
    /// Exemplars sent, including rejected ones.
    pub exemplars: AtomicU64,
    /// Exemplars that were not stored.
    pub exemplars_rejected: AtomicU64,
    /// Version 1 series dropped because of invalid labels.
    pub dropped_series: AtomicU64,
    /// Samples and histograms of these series.
    pub dropped_samples: AtomicU64,
}

impl ReceiverCounters {
    /// Number of requests by message and outcome.
    pub fn requests(&self, message: WriteProtocol, outcome: RequestOutcome) -> u64 {
        self.requests[message as usize][outcome as usize].load(Ordering::Relaxed)
    }

    /// Number of samples rejected for a reason.
    pub fn rejected(&self, reason: PushRejectReason) -> u64 {
        self.rejected[reason as usize].load(Ordering::Relaxed)
    }

    pub(crate) fn request(&self, message: WriteProtocol, outcome: RequestOutcome) -> u64 {
        self.requests[message as usize][outcome as usize].fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn reject(&self, reason: PushRejectReason, samples: u64) {
        self.rejected[reason as usize].fetch_add(samples, Ordering::Relaxed);
    }
}

pub(crate) fn add(counter: &AtomicU64, n: u64) -> u64 {
    counter.fetch_add(n, Ordering::Relaxed) + n
}
