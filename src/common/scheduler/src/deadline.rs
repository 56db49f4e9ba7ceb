//! When the time of a request is over. Each of its steps gets what is left, however long the earlier ones took.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use koios_model::Clock;

/// A moment of a monotonic clock.
#[derive(Clone)]
pub struct Deadline {
    clock: Arc<dyn Clock>,
    at_ns: u64,
}

impl Deadline {
    /// So long from now.
    pub fn after(clock: Arc<dyn Clock>, timeout: Duration) -> Self {
        let at_ns = clock.mono_ns().saturating_add(u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX));
        Self { clock, at_ns }
    }

    /// This one, or so long from now if that is earlier.
    pub fn within(&self, timeout: Duration) -> Self {
        let other = Self::after(self.clock.clone(), timeout);
        Self { at_ns: self.at_ns.min(other.at_ns), ..other }
    }

    /// Zero once it has passed.
    pub fn time_left(&self) -> Duration {
        Duration::from_nanos(self.at_ns.saturating_sub(self.clock.mono_ns()))
    }
}

impl fmt::Debug for Deadline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "in {:?}", self.time_left())
    }
}
