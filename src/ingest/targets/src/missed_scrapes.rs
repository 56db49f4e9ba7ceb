//! Scheduled scrapes that a node has left out, because the one before was not stored in time or the process stood still.

use koios_cluster::Problem;

/// Shorter gaps are counted, but not reported. Milliseconds.
const GAP_MS_MIN: i64 = 1_000;
/// So many gaps before the last eight scrapes of a target are reported. A single pause of the process makes one.
const GAPS_MIN: u32 = 3;

/// Which of the last eight scrapes of a target came after a gap, one bit for each.
#[derive(Debug, Default)]
pub struct RecentGaps(u8);

impl RecentGaps {
    /// Adds a scrape before which `missed_ms` were left out. Returns whether the node keeps missing this target.
    pub fn record(&mut self, missed_ms: i64) -> bool {
        let is_gap = missed_ms >= GAP_MS_MIN;
        self.0 = (self.0 << 1) | u8::from(is_gap);
        is_gap && self.0.count_ones() >= GAPS_MIN
    }
}

/// The report for `/cluster`.
pub fn problem(node: &str) -> Problem {
    Problem::degraded(
        &format!(
            "{node} has missed scrapes in the last minute, because it does not keep up with their interval"
        ),
        "look for a slow disk or a lack of processor time, add nodes, or raise scrape_interval",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_gaps_are_reported() {
        let reported = |missed: &[i64]| {
            let mut gaps = RecentGaps::default();
            Vec::from_iter((0..missed.len()).filter(|at| gaps.record(missed[*at])))
        };
        assert_eq!(reported(&[1000, 0, 1000, 0, 1000, 0, 1000]), [4, 6]);
        assert!(reported(&[900_000, 999, 999, 1000, 0, 0, 0, 0, 1000]).is_empty());
    }
}
