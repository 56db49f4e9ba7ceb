//! The memory that all requests of a process share: queries, remote reads, federation and remote write.
//!
//! Nothing is divided in advance. A request says how much more it needs before or while it takes it, and is
//! refused if the process would have less left than it keeps for itself. What is left is measured again and
//! again, because the process needs memory for other purposes too, other processes as well, and limits can
//! change. So nothing has to be returned, and an estimate that is too high or too low matters only until the
//! next measurement.
//!
//! Limits: `STEP` bytes or `VALID_NS` between two measurements. A request of up to `FREE` bytes is never
//! refused: a small query is answered while large ones are not.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};

use crate::clock::Clock;

/// Memory that is taken between two measurements, bytes.
const STEP: u64 = 4 << 20;
/// How long a measurement is valid, nanoseconds.
const VALID_NS: u64 = 10_000_000;
/// Memory that a request gets in any case, bytes.
const FREE: u64 = 1 << 20;
/// Requests ask for more memory in pieces of this size, bytes.
const PIECE: u64 = 256 << 10;

/// Says how much memory requests can take now, in bytes, without what the process keeps for itself.
pub type AvailableMemory = Box<dyn Fn() -> u64 + Send + Sync>;

/// There is not enough memory for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "not enough memory: the request needs at least {} MiB, and {} MiB are left beside what this node keeps for itself \
     (koios.node.reserved_memory). Try again later, select fewer series or a shorter time range, or give the node \
     more memory",
    mib(.needed), mib(.available)
)]
pub struct NoMemory {
    /// Bytes that the request has taken, and those that it was refused.
    pub needed: u64,
    /// Bytes that requests could take.
    pub available: u64,
}

fn mib(bytes: &u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

/// The memory that is left for requests.
pub struct RequestMemory {
    measure: AvailableMemory,
    clock: Arc<dyn Clock>,
    /// Bytes that may be taken before the next measurement.
    left: AtomicI64,
    measured_ns: AtomicU64,
    refused: AtomicU64,
    failed: AtomicU64,
}

impl std::fmt::Debug for RequestMemory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RequestMemory").field("refused", &self.refused).finish_non_exhaustive()
    }
}

impl RequestMemory {
    /// Requests may take what `measure` returns.
    pub fn new(measure: AvailableMemory, clock: Arc<dyn Clock>) -> Arc<Self> {
        let (left, measured_ns, refused, failed) = Default::default();
        Arc::new(Self { measure, clock, left, measured_ns, refused, failed })
    }

    /// As much as requests want, for tools and tests.
    pub fn unlimited() -> Arc<Self> {
        Self::new(Box::new(|| u64::MAX), crate::clock::ManualClock::at(0))
    }

    /// Bytes that requests could take now.
    pub fn available(&self) -> u64 {
        (self.measure)()
    }

    /// How often there was no memory for a request. It may have waited and succeeded later.
    pub fn refused(&self) -> u64 {
        self.refused.load(Relaxed)
    }

    /// Counts a request that failed in the end.
    pub fn count_failure(&self) {
        self.failed.fetch_add(1, Relaxed);
    }

    /// Number of requests that failed in the end.
    pub fn failed(&self) -> u64 {
        self.failed.load(Relaxed)
    }

    /// Starts to count the memory of a request.
    pub fn request(self: &Arc<Self>) -> MemoryUse {
        self.request_beyond(0)
    }

    /// The same for work that is repeated, and gets its `usual` bytes in any case.
    pub fn request_beyond(self: &Arc<Self>, usual: u64) -> MemoryUse {
        MemoryUse { memory: self.clone(), used: AtomicU64::new(0), asked: AtomicU64::new(FREE + usual) }
    }

    /// Takes memory for a request that has taken `used` bytes before.
    fn take(&self, bytes: u64, used: u64) -> Result<(), NoMemory> {
        let wanted = i64::try_from(bytes).unwrap_or(i64::MAX);
        let now_ns = self.clock.mono_ns();
        let is_valid = now_ns.saturating_sub(self.measured_ns.load(Relaxed)) < VALID_NS;
        // Below 0 nothing wraps: the value is replaced after each refusal here.
        if is_valid && wanted <= STEP as i64 && self.left.fetch_sub(wanted, Relaxed) >= wanted {
            return Ok(());
        }
        let available = (self.measure)();
        self.measured_ns.store(now_ns, Relaxed);
        if bytes > available {
            self.left.store(0, Relaxed);
            self.refused.fetch_add(1, Relaxed);
            return Err(NoMemory { needed: used.saturating_add(bytes), available });
        }
        self.left.store((available - bytes).min(STEP) as i64, Relaxed);
        Ok(())
    }
}

/// Counts the memory of one request, also from several threads.
#[derive(Debug)]
pub struct MemoryUse {
    memory: Arc<RequestMemory>,
    used: AtomicU64,
    /// What the request may use before it has to ask for more.
    asked: AtomicU64,
}

impl Default for MemoryUse {
    /// For a request without a limit.
    fn default() -> Self {
        RequestMemory::unlimited().request()
    }
}

impl MemoryUse {
    /// Adds memory that the request needs now or has just taken.
    ///
    /// # Errors
    /// If there is not enough. The request should then end and free what it has.
    pub fn add(&self, bytes: u64) -> Result<(), NoMemory> {
        let used = self.used.fetch_add(bytes, Relaxed).saturating_add(bytes);
        let asked = self.asked.load(Relaxed);
        if used <= asked {
            return Ok(());
        }
        let more = (used - asked).max(PIECE);
        self.memory.take(more, asked)?;
        self.asked.fetch_add(more, Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;

    const MIB: u64 = 1 << 20;

    #[test]
    fn what_is_left_is_measured_again() {
        let free = Arc::new(AtomicU64::new(100 * MIB));
        let (measured, clock) = (free.clone(), ManualClock::at(0));
        clock.advance_ms(1000);
        let memory = RequestMemory::new(Box::new(move || measured.load(Relaxed)), clock.clone());
        let (a, b) = (memory.request(), memory.request());
        assert_eq!(a.add(80 * MIB), Ok(()), "the first one is free");
        free.store(5 * MIB, Relaxed);
        assert_eq!(b.add(MIB), Ok(()), "a small request is never refused");
        assert_eq!(b.add(5 * MIB), Ok(()));
        assert_eq!(
            b.add(6 * MIB),
            Err(NoMemory { needed: 12 * MIB, available: 5 * MIB }),
            "no more than there is"
        );
        assert_eq!((memory.refused(), memory.available()), (1, 5 * MIB));
        drop(a);
        free.store(100 * MIB, Relaxed);
        assert_eq!(memory.request().add(50 * MIB), Ok(()), "at once, whatever was refused before");
    }

    #[test]
    fn many_small_pieces_are_counted_together() {
        let (calls, clock) = (Arc::new(AtomicU64::new(0)), ManualClock::at(0));
        let counted = calls.clone();
        let free = move || {
            // What was taken before the last measurement is missing now.
            (40 * MIB).saturating_sub(counted.fetch_add(1, Relaxed) * STEP)
        };
        clock.advance_ms(1000);
        let memory = RequestMemory::new(Box::new(free), clock.clone());
        let request = memory.request();
        let taken = (0..).take_while(|_| request.add(100).is_ok()).count() as u64 * 100;
        assert!((36 * MIB..=45 * MIB).contains(&taken), "{taken}");
        assert!(calls.load(Relaxed) < 15);
        clock.advance_ms(20);
        assert!(memory.request().add(2 * MIB).is_err());
        let text = NoMemory { needed: 3 * MIB, available: MIB }.to_string();
        assert!(
            text.contains("needs at least 3 MiB") && text.contains("koios.node.reserved_memory"),
            "{text}"
        );
    }
}
