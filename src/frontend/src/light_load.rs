//! Lets heavy queries pause while light ones need all processors.
//!
//! The run queue cannot do that: most of a light query's time is outside it, in HTTP, planning and encoding.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use koios_model::{Clock, cooperative};
use koios_query::pause_hook::PauseHook;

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
pub(crate) struct LightQuery<'a>(&'a LightLoad);

impl Drop for LightQuery<'_> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, Relaxed);
    }
}

impl LightLoad {
    /// `free`: the number of processors that heavy queries leave.
    pub fn begin(&self, free: usize, now_ns: u64) -> LightQuery<'_> {
        if self.running.fetch_add(1, Relaxed) + 1 >= free {
            self.busy_until_ns.store(now_ns + BUSY_NS, Relaxed);
        }
        LightQuery(self)
    }

    /// How long a heavy query pauses now. Its pauses take at most about half of its time.
    fn pause_ns(&self, now_ns: u64, age_ns: u64, paused_ns: u64) -> u64 {
        if paused_ns > age_ns / 2 + FIRST_PAUSES_NS {
            0
        } else {
            self.busy_until_ns.load(Relaxed).saturating_sub(now_ns)
        }
    }

    /// The function that a heavy query calls while it computes.
    pub fn pause_hook(self: &Arc<Self>, clock: &Arc<dyn Clock>) -> PauseHook {
        let (load, start_ns, clock, paused_ns) =
            (self.clone(), clock.mono_ns(), clock.clone(), AtomicU64::new(0));
        Arc::new(move || {
            let pause_at = |now_ns| load.pause_ns(now_ns, now_ns - start_ns, paused_ns.load(Relaxed));
            let mut now_ns = clock.mono_ns();
            if pause_at(now_ns) == 0 {
                return;
            }
            cooperative::blocking(|| {
                while let pause_ns @ 1.. = pause_at(now_ns) {
                    std::thread::sleep(Duration::from_nanos(pause_ns));
                    let before_ns = std::mem::replace(&mut now_ns, clock.mono_ns());
                    paused_ns.fetch_add(pause_ns.max(now_ns - before_ns), Relaxed);
                }
            });
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heavy_queries_pause_only_for_a_full_node_and_for_half_of_their_time() {
        let load = LightLoad::default();
        drop(load.begin(2, 0));
        let _first = load.begin(2, 0);
        assert_eq!(load.pause_ns(0, 0, 0), 0);
        let _second = load.begin(2, 0);
        assert_eq!([0, BUSY_NS].map(|now| load.pause_ns(now, 0, 0)), [BUSY_NS, 0]);
        assert_eq!(load.pause_ns(0, 100 * BUSY_NS, 70 * BUSY_NS), 0);
    }
}
