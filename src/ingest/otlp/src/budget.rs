//! The memory of one request. It is part of what all pushed requests of a node share.

use std::time::Duration;

use koios_remote_api::InflightReservation;

use crate::response::OtlpError;

/// Memory is reserved in pieces of at least this size, bytes.
const PIECE: usize = 64 << 10;

/// Counts what a request takes, up to a limit.
pub(crate) struct Budget {
    /// `None` outside a node.
    reservation: Option<InflightReservation>,
    used: usize,
    reserved: usize,
    max: usize,
}

impl Budget {
    pub fn new(reservation: Option<InflightReservation>, max: u64) -> Self {
        Self { reservation, used: 0, reserved: 0, max: usize::try_from(max).unwrap_or(usize::MAX) }
    }

    /// Counts more bytes. The error says whether the request can never fit, or only not now.
    pub fn take(&mut self, bytes: usize) -> Result<(), OtlpError> {
        self.check(bytes)?;
        self.used += bytes;
        if self.used > self.reserved {
            let more = (self.used - self.reserved).max(PIECE).min(self.max - self.reserved);
            if self.reservation.as_mut().is_some_and(|reservation| !reservation.reserve(more)) {
                return Err(no_room());
            }
            self.reserved += more;
        }
        Ok(())
    }

    /// Frees bytes for later steps of this request.
    pub fn release(&mut self, bytes: usize) {
        self.used -= bytes;
    }

    /// Whether the limit allows so many more bytes. Takes nothing.
    pub fn check(&self, bytes: usize) -> Result<(), OtlpError> {
        if self.used.saturating_add(bytes) <= self.max {
            return Ok(());
        }
        Err(OtlpError::too_many(self.max, "bytes in memory"))
    }

    /// Releases everything but `bytes`, when a step has dropped its input.
    pub fn keep(&mut self, bytes: usize) -> Result<(), OtlpError> {
        self.reservation.iter_mut().for_each(InflightReservation::release);
        (self.used, self.reserved) = (0, 0);
        self.take(bytes)
    }

    /// For a step that reserves memory itself. `keep` must follow it.
    pub fn reservation(&mut self) -> Option<&mut InflightReservation> {
        self.reservation.as_mut()
    }
}

pub(crate) fn no_room() -> OtlpError {
    let why = "too many requests with samples are in progress, or the node has too little memory left \
               (koios.node.reserved_memory). Retry later";
    OtlpError::Unavailable { why: why.to_owned(), retry_after: Duration::from_secs(1) }
}
