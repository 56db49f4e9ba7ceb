//! Cancelling, deadline and memory limits of one running query.
//!
//! The engine has no clock: the caller provides a function that says whether the deadline has passed. It is called
//! every few thousand samples, so a cancelled query stops within 100 ms. At the same places the query gives way to
//! work that should run first.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use koios_model::{MemoryUse, cooperative};

use super::{EvalError, EvalLimits};

/// Controls a running evaluation. Shared with the caller.
#[derive(Clone, Default)]
pub struct QueryControl {
    cancel: Arc<AtomicBool>,
    expired: Option<Arc<dyn Fn() -> bool + Send + Sync>>,
    memory: Option<Arc<MemoryUse>>,
}

impl QueryControl {
    /// Without a deadline.
    pub fn new() -> Self {
        Self::default()
    }

    /// `expired` must return true once the deadline has passed.
    pub fn with_deadline(expired: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { expired: Some(Arc::new(expired)), ..Self::default() }
    }

    /// The evaluation also takes its memory from what all requests of the process share.
    pub fn with_memory(self, memory: Arc<MemoryUse>) -> Self {
        Self { memory: Some(memory), ..self }
    }

    /// Cancels the evaluation.
    pub fn cancel(&self) {
        self.cancel.store(true, Ordering::Relaxed);
    }

    /// Returns an error if the evaluation must stop. May wait before, while other work has the processor.
    ///
    /// # Errors
    /// `Canceled` or `Timeout`.
    pub fn check(&self) -> Result<(), EvalError> {
        cooperative::yield_now();
        if self.cancel.load(Ordering::Relaxed) {
            return Err(EvalError::Canceled);
        }
        if self.expired.as_ref().is_some_and(|f| f()) {
            return Err(EvalError::Timeout);
        }
        Ok(())
    }
}

impl std::fmt::Debug for QueryControl {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Control").field("cancel", &self.cancel).finish_non_exhaustive()
    }
}

/// Bytes that are counted for one sample in memory.
const SAMPLE_BYTES: u64 = 16;
/// Bytes by which a query may grow again without asking the process. Rows count twice while they pass from one
/// operator to the next, so an earlier maximum does not prove that the process has that much memory.
const REUSED_BYTES_MAX: u64 = 4 << 20;

/// Counts the memory of a query and enforces its limits.
#[derive(Debug)]
pub struct QueryMemory {
    samples: AtomicU64,
    /// Bytes of everything except samples, mostly long label values.
    bytes: AtomicU64,
    peak: AtomicU64,
    /// Maximum number of bytes so far, with those of samples. It follows a query that shrinks.
    bytes_peak: AtomicU64,
    samples_max: u64,
    bytes_max: u64,
    shared: Option<Arc<MemoryUse>>,
}

impl QueryMemory {
    /// Creates the counters with the limits of a query.
    pub fn new(limits: &EvalLimits, control: &QueryControl) -> Arc<Self> {
        Arc::new(Self {
            samples: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            peak: AtomicU64::new(0),
            bytes_peak: AtomicU64::new(0),
            samples_max: limits.samples_max,
            bytes_max: limits.bytes_max,
            shared: control.memory.clone(),
        })
    }

    /// Reserves memory for `samples` until the returned value is dropped.
    ///
    /// # Errors
    /// `TooManySamples`, `TooManyBytes` or `NoMemory`. Nothing is reserved then.
    pub fn reserve(self: &Arc<Self>, samples: u64) -> Result<MemoryCharge, EvalError> {
        let mut charge = self.charge();
        charge.add(samples)?;
        Ok(charge)
    }

    /// An empty reservation.
    pub fn charge(self: &Arc<Self>) -> MemoryCharge {
        MemoryCharge { budget: self.clone(), samples: 0, bytes: 0 }
    }

    /// Maximum number of samples in memory at one time so far.
    pub fn peak(&self) -> u64 {
        self.peak.load(Ordering::Relaxed)
    }
}

/// A reservation, released on drop.
#[derive(Debug)]
pub struct MemoryCharge {
    budget: Arc<QueryMemory>,
    samples: u64,
    bytes: u64,
}

impl MemoryCharge {
    /// Reserves memory for more samples.
    ///
    /// # Errors
    /// Like `QueryMemory::reserve`.
    pub fn add(&mut self, samples: u64) -> Result<(), EvalError> {
        let now = self.budget.samples.fetch_add(samples, Ordering::Relaxed).saturating_add(samples);
        self.samples += samples;
        self.budget.peak.fetch_max(now, Ordering::Relaxed);
        if now > self.budget.samples_max {
            return Err(EvalError::TooManySamples);
        }
        self.check_limits(now, self.budget.bytes.load(Ordering::Relaxed))
    }

    /// Changes the reservation to this number of samples. Costs nothing if it stays the same.
    ///
    /// # Errors
    /// Like `QueryMemory::reserve`.
    #[inline]
    pub fn set(&mut self, samples: u64) -> Result<(), EvalError> {
        if samples > self.samples {
            return self.add(samples - self.samples);
        }
        if samples < self.samples {
            self.budget.samples.fetch_sub(self.samples - samples, Ordering::Relaxed);
            self.samples = samples;
        }
        Ok(())
    }

    /// Reserves bytes for anything but samples.
    ///
    /// # Errors
    /// `TooManyBytes` or `NoMemory`.
    pub fn add_bytes(&mut self, bytes: u64) -> Result<(), EvalError> {
        let now = self.budget.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes);
        self.bytes += bytes;
        self.check_limits(self.budget.samples.load(Ordering::Relaxed), now)
    }

    fn check_limits(&self, samples: u64, bytes: u64) -> Result<(), EvalError> {
        let all = samples.saturating_mul(SAMPLE_BYTES).saturating_add(bytes);
        if all > self.budget.bytes_max {
            return Err(EvalError::TooManyBytes(self.budget.bytes_max));
        }
        let Some(shared) = &self.budget.shared else { return Ok(()) };
        // What was freed is used again. Only a new maximum needs more memory of the process.
        let before = self.budget.bytes_peak.fetch_max(all, Ordering::Relaxed);
        if all > before {
            shared.add(all - before)?;
        } else if before - all > REUSED_BYTES_MAX {
            self.budget.bytes_peak.store(all + REUSED_BYTES_MAX, Ordering::Relaxed);
        }
        Ok(())
    }
}

impl Drop for MemoryCharge {
    fn drop(&mut self) {
        self.budget.samples.fetch_sub(self.samples, Ordering::Relaxed);
        self.budget.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use koios_model::{ErrorCode, HasErrorCode};

    use super::*;

    #[test]
    fn budget_is_given_back() {
        let budget =
            QueryMemory::new(&EvalLimits { samples_max: 10, ..EvalLimits::default() }, &QueryControl::new());
        let a = budget.reserve(8).unwrap();
        assert_eq!(budget.reserve(3).unwrap_err(), EvalError::TooManySamples);
        drop(a);
        assert!(budget.reserve(10).is_ok());
        assert_eq!(budget.peak(), 11);
        let mut a = budget.charge();
        assert!(
            a.set(9).is_ok() && a.set(4).is_ok() && budget.reserve(6).is_ok() && budget.reserve(7).is_err()
        );
    }

    #[test]
    fn bytes_and_samples_share_one_bound() {
        let budget =
            QueryMemory::new(&EvalLimits { bytes_max: 1000, ..EvalLimits::default() }, &QueryControl::new());
        let mut a = budget.reserve(50).unwrap();
        assert!(a.add_bytes(200).is_ok());
        assert_eq!(a.add_bytes(1).unwrap_err(), EvalError::TooManyBytes(1000));
        drop(a);
        assert!(budget.reserve(62).is_ok());
    }

    #[test]
    fn only_a_new_maximum_takes_memory_of_the_process() {
        let free = koios_model::request_memory::RequestMemory::new(
            Box::new(|| 3 << 20),
            koios_model::ManualClock::at(0),
        );
        let control = QueryControl::new().with_memory(Arc::new(free.request()));
        let budget = QueryMemory::new(&EvalLimits::default(), &control);
        for _ in 0..100 {
            assert!(budget.reserve(60_000).is_ok(), "a megabyte, again and again");
        }
        let error = budget.reserve(1_000_000).unwrap_err();
        assert!(matches!(error, EvalError::NoMemory(_)) && error.code() == ErrorCode::Unavailable);
    }

    #[test]
    fn a_query_that_grows_again_notices_that_memory_is_gone() {
        let left = Arc::new(AtomicU64::new(200 << 20));
        let measured = left.clone();
        let free = koios_model::request_memory::RequestMemory::new(
            Box::new(move || measured.load(Ordering::Relaxed)),
            koios_model::ManualClock::at(0),
        );
        let control = QueryControl::new().with_memory(Arc::new(free.request()));
        let budget = QueryMemory::new(&EvalLimits::default(), &control);
        budget.charge().add_bytes(100 << 20).unwrap();
        left.store(0, Ordering::Relaxed);
        let mut charge = budget.charge();
        assert!(matches!((0..16).try_for_each(|_| charge.add_bytes(1 << 20)), Err(EvalError::NoMemory(_))));
    }

    #[test]
    fn control_says_why() {
        let c = QueryControl::with_deadline(|| true);
        assert_eq!(c.check(), Err(EvalError::Timeout));
        c.clone().cancel();
        assert_eq!(c.check(), Err(EvalError::Canceled));
    }
}
