//! The `rate_limit` of the web configuration: one token bucket for all clients.

use std::sync::Arc;

use koios_config::RateLimit;
use koios_model::Clock;
use parking_lot::Mutex;

/// Limits how often something may happen.
pub struct RateLimiter {
    clock: Arc<dyn Clock>,
    /// The limit in force, and when its bucket is full again, monotonic nanoseconds.
    bucket: Mutex<Option<(RateLimit, u64)>>,
}

impl RateLimiter {
    /// With a full bucket.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self { clock, bucket: Mutex::default() }
    }

    /// Takes a token if there is one. A changed limit starts with a full bucket.
    pub fn allows(&self, limit: RateLimit) -> bool {
        let mut bucket = self.bucket.lock();
        let now = self.clock.mono_ns();
        let full_at = bucket.filter(|(known, _)| *known == limit).map_or(now, |(_, at)| at.max(now));
        let full_at = full_at.saturating_add(limit.interval_ns);
        let is_allowed = full_at - now <= limit.interval_ns.saturating_mul(limit.burst);
        if is_allowed {
            *bucket = Some((limit, full_at));
        }
        is_allowed
    }
}
