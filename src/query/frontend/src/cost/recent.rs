//! The work of queries that were estimated lately, so that a refresh of a light panel needs no request to each node. Pure.
//!
//! It only says when an estimate is not worth making. Limits and the parts of a query always get a new one.

use koios_query::QueryRequest;
use parking_lot::Mutex;

use crate::cache::CacheKey;
use crate::cache::lru::Lru;
use crate::steps::Steps;

const QUERIES_MAX: usize = 10_000;
/// For so long a query whose series have multiplied may still count as light, nanoseconds.
const VALID_NS: u64 = 300_000_000_000;
/// Ranges that end on the same day have about the same series, milliseconds.
const DAY_MS: i64 = 86_400_000;

/// For each query `QueryCost::work`, and until when it holds.
pub(crate) struct RecentEstimates(Mutex<Lru<(f64, u64)>>);

impl Default for RecentEstimates {
    fn default() -> Self {
        Self(Mutex::new(Lru::new(u64::MAX, QUERIES_MAX)))
    }
}

/// Requests with one key have fewer than twice the steps of each other.
fn key(tenant: &str, request: &QueryRequest) -> CacheKey {
    let QueryRequest { query, start_ms, end_ms, step_ms, lookback_ms, options, .. } = request;
    let steps = Steps { start: *start_ms, end: *end_ms, step: (*step_ms).max(1) }.count();
    let times = (steps.checked_ilog2(), step_ms, lookback_ms, end_ms.div_euclid(DAY_MS));
    CacheKey::of(tenant, &format!("{times:?} {options:?} {query}"))
}

impl RecentEstimates {
    pub fn record(&self, tenant: &str, request: &QueryRequest, work: f64, now_ns: u64) {
        let key = key(tenant, request);
        self.0.lock().insert(key, (work, now_ns + VALID_NS), 1, now_ns);
    }

    /// More than `QueryCost::work` is likely to be. Infinite if nothing is known.
    pub fn work_at_most(&self, tenant: &str, request: &QueryRequest, now_ns: u64) -> f64 {
        let key = key(tenant, request);
        let known = self.0.lock().get(key, now_ns).copied();
        known.filter(|(_, until_ns)| now_ns < *until_ns).map_or(f64::INFINITY, |(work, _)| 2.0 * work)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_estimate_holds_for_the_next_refreshes_of_the_same_panel() {
        let request = |query: &str, start_ms, steps: i64| QueryRequest {
            query: query.to_owned(),
            start_ms,
            end_ms: start_ms + steps * 1000,
            step_ms: 1000,
            lookback_ms: None,
            timeout_ms: None,
            partial: None,
            options: Default::default(),
        };
        let recent = RecentEstimates::default();
        recent.record("a", &request("up", 0, 100), 7.0, 0);
        assert_eq!(recent.work_at_most("a", &request("up", 30_000, 101), VALID_NS - 1), 14.0);
        for (tenant, other, now_ns) in [
            ("b", request("up", 0, 100), 0),
            ("a", request("down", 0, 100), 0),
            ("a", request("up", 0, 200), 0),
            ("a", request("up", DAY_MS, 100), 0),
            ("a", request("up", 0, 100), VALID_NS),
        ] {
            assert!(recent.work_at_most(tenant, &other, now_ns).is_infinite(), "{tenant} {other:?}");
        }
    }
}
