//! When the time of a select is over. Each request gets what is left when it is sent, however long the earlier ones took.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use koios_model::Clock;

/// A moment of a monotonic clock.
#[derive(Clone)]
pub struct Deadline {
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) at_ns: u64,
}

impl Deadline {
    /// So long from now.
    pub fn after(clock: Arc<dyn Clock>, timeout: Duration) -> Self {
        let at_ns = clock.mono_ns().saturating_add(u64::try_from(timeout.as_nanos()).unwrap_or(u64::MAX));
        Self { clock, at_ns }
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
