//! Limits the time for which a node takes its peers as dead, while it has no majority to confirm its clock.
//!
//! A node whose clock is weeks ahead hears nobody. If it then forgot its peers, it would be a cluster of its own, and
//! delete by its own clock and settings.

use super::cluster_view::ClusterView;

/// For how long this process has seen half of the members or more dead.
#[derive(Debug, Default)]
pub struct MinorityTime {
    /// Monotonic nanoseconds.
    since_ns: Option<u64>,
}

impl MinorityTime {
    /// The longest time that a peer can count as dead, milliseconds.
    pub fn dead_ms_max(&mut self, view: &ClusterView, now_ns: u64) -> i64 {
        let members = view.members.values().filter(|m| !m.has_left()).count();
        if 2 * view.members.values().filter(|m| m.is_alive()).count() > members {
            self.since_ns = None;
            return i64::MAX;
        }
        (now_ns.saturating_sub(*self.since_ns.get_or_insert(now_ns)) / 1_000_000) as i64
    }
}
