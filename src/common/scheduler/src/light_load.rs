//! Tells the compute pool for how long a heavy query pauses while light ones need all processors.
//!
//! Ranks are not enough for that: most of a light query's time is outside the pool, in HTTP, planning and encoding.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

/// Time to send an answer and to get the next panel's request, nanoseconds.
const BUSY_NS: u64 = 4_000_000;
/// Pauses of a heavy query that has only just begun: about the time of the smallest one, nanoseconds.
const FIRST_PAUSES_NS: u64 = 50_000_000;

/// The light queries of a node.
#[derive(Default)]
pub(crate) struct LightLoad {
    running: AtomicUsize,
    busy_until_ns: AtomicU64,
}

/// Counts as running until it is dropped.
pub struct LightQuery(Arc<LightLoad>);

impl Drop for LightQuery {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Relaxed);
    }
}

tokio::task_local! {
    static HEAVY: Option<Arc<HeavyQuery>>;
}

/// A query that gives way to light ones.
#[derive(Debug, Default)]
pub struct HeavyQuery {
    start_ns: OnceLock<u64>,
    paused_ns: AtomicU64,
}

impl HeavyQuery {
    /// Runs a future whose computations belong to this query, if there is one.
    pub fn scope<F: Future>(query: Option<Arc<Self>>, future: F) -> impl Future<Output = F::Output> {
        HEAVY.scope(query, future)
    }

    pub(crate) fn current() -> Option<Arc<Self>> {
        HEAVY.try_with(Clone::clone).ok().flatten()
    }

    /// How long the query pauses now.
    pub(crate) fn pause_ns(&self, load: &LightLoad, now_ns: u64) -> u64 {
        let age_ns = now_ns.saturating_sub(*self.start_ns.get_or_init(|| now_ns));
        load.pause_ns(now_ns, age_ns, self.paused_ns.load(Relaxed))
    }

    pub(crate) fn count_pause(&self, pause_ns: u64) {
        self.paused_ns.fetch_add(pause_ns, Relaxed);
    }
}

impl LightLoad {
    /// `free`: the number of processors that heavy queries leave.
    pub fn begin(self: &Arc<Self>, free: usize, now_ns: u64) -> LightQuery {
        if self.running.fetch_add(1, Relaxed) + 1 >= free {
            self.busy_until_ns.store(now_ns + BUSY_NS, Relaxed);
        }
        LightQuery(self.clone())
    }

    /// How long a heavy query pauses now. Its pauses take at most about half of its time.
    fn pause_ns(&self, now_ns: u64, age_ns: u64, paused_ns: u64) -> u64 {
        if paused_ns > age_ns / 2 + FIRST_PAUSES_NS {
            0
        } else {
            self.busy_until_ns.load(Relaxed).saturating_sub(now_ns)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_queries_pause_only_for_a_full_node_and_for_half_of_their_time() {
        let load = Arc::new(LightLoad::default());
        drop(load.begin(2, 0));
        let _first = load.begin(2, 0);
        assert_eq!(load.pause_ns(0, 0, 0), 0);
        let _second = load.begin(2, 0);
        assert_eq!([0, BUSY_NS].map(|now| load.pause_ns(now, 0, 0)), [BUSY_NS, 0]);
        assert_eq!(load.pause_ns(0, 100 * BUSY_NS, 70 * BUSY_NS), 0);
    }
}
