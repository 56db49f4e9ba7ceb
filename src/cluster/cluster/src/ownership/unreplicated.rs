//! Tracks the time ranges that only this node, or only its zone, may hold.
//!
//! While there is no second ready node, samples that are scraped here may have
//! no replica. These time ranges are published in gossip and stored on disk, so that peers know what is missing when
//! this node is down. A second tracker does the same for zones: its peers are the nodes of other zones. A tracker may
//! report too much, never too little. Pure except for loading and saving; holds at most 64 ranges (the oldest are
//! merged).

use std::path::{Path, PathBuf};

use crate::gossip::gossip_keys::{TimeRange, limit_ranges};
use crate::state_writer::{PendingWrite, StateWriter};

/// Maximum number of ranges.
pub const RANGES_MAX: usize = 64;
/// How long it may take to detect that a peer is lost, milliseconds.
pub const FAILURE_DETECTION_MS: i64 = 20_000;
/// Longest time until a new owner scrapes the targets of a lost peer, milliseconds. It does not grow with their
/// interval: the owner makes every scrape that is due after it has detected the loss.
pub const TAKEOVER_MS: i64 = FAILURE_DETECTION_MS + 5_000;

/// Holds the unreplicated ranges and their file.
#[derive(Debug)]
pub struct UnreplicatedTracker {
    file: StateWriter,
    ranges: Vec<TimeRange>,
}

impl UnreplicatedTracker {
    /// Opens the ranges stored in `dir`. A range that was still growing when the process ended keeps growing until
    /// `update_peers` closes it. A damaged file counts as everything.
    pub fn open(dir: &Path) -> Self {
        Self::open_file(dir.join("sole.json"), i64::MAX)
    }

    /// Opens a file of ranges that have all ended. A damaged file counts as everything until `until`.
    pub fn open_until(path: &Path, until: i64) -> Self {
        Self::open_file(path.to_owned(), until)
    }

    /// Opens the ranges of which all replicas may be in this node's zone. A node that `holds` data but has no file
    /// comes from an older version; then everything until `now_ms` counts.
    pub fn open_for_zone(dir: &Path, holds: bool, now_ms: i64) -> Self {
        let path = dir.join("zone-sole.json");
        let is_new = !path.exists();
        let mut tracker = Self::open_file(path, i64::MAX);
        if is_new && holds {
            tracker.extend_range(i64::MIN, now_ms);
        }
        tracker
    }

    fn open_file(path: PathBuf, until: i64) -> Self {
        let ranges = match std::fs::read_to_string(&path) {
            Ok(text) => serde_json::from_str(&text).unwrap_or_else(|_| vec![TimeRange { from: 0, until }]),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => Vec::new(),
            Err(_) => vec![TimeRange { from: 0, until }],
        };
        Self::from_ranges(path, ranges)
    }

    /// A tracker with these ranges; `save` writes to `path`.
    pub fn from_ranges(path: PathBuf, ranges: Vec<TimeRange>) -> Self {
        Self { file: StateWriter::new(path), ranges }
    }

    /// Updates the ranges at `now_ms`: whether other ready nodes get copies, of which the first needs `linger_ms`
    /// to take over. Returns whether the ranges changed.
    pub fn update_peers(&mut self, now_ms: i64, has_peers: bool, linger_ms: i64) -> bool {
        let before = self.ranges.clone();
        for r in self.ranges.iter_mut().filter(|r| r.until == i64::MAX && r.from > now_ms) {
            // It began by a clock that has been set back since.
            r.from = now_ms - FAILURE_DETECTION_MS;
        }
        if !has_peers {
            if !self.ranges.iter().any(|r| r.until == i64::MAX) {
                self.extend_range(now_ms - FAILURE_DETECTION_MS, i64::MAX);
            }
        } else {
            for r in self.ranges.iter_mut().filter(|r| r.until == i64::MAX) {
                r.until = now_ms + linger_ms;
            }
        }
        self.ranges != before
    }

    /// Removes ranges that end before `min_time`, the time of the oldest data.
    pub fn prune(&mut self, min_time: i64) {
        self.ranges.retain(|r| r.until >= min_time);
    }

    /// Removes all ranges, also one that still grows.
    pub fn clear(&mut self) {
        self.ranges.clear();
    }

    /// The ranges in time order.
    pub fn ranges(&self) -> &[TimeRange] {
        &self.ranges
    }

    /// Adds a range, because what was just stored has no replica. Returns whether the ranges changed.
    pub fn add_range(&mut self, from: i64, until: i64) -> bool {
        let covered = self.ranges.iter().any(|r| r.from <= from && until <= r.until);
        if !covered {
            self.extend_range(from, until);
        }
        !covered
    }

    /// Removes a time range (both ends inclusive), because another node has a copy of it now. Returns whether the ranges
    /// changed.
    pub fn remove_range(&mut self, from: i64, until: i64) -> bool {
        let before = std::mem::take(&mut self.ranges);
        for r in &before {
            let left = TimeRange { from: r.from, until: r.until.min(from.saturating_sub(1)) };
            let right = TimeRange { from: r.from.max(until.saturating_add(1)), until: r.until };
            self.ranges.extend([left, right].into_iter().filter(|part| part.from <= part.until));
        }
        self.ranges != before
    }

    /// Begins to write the ranges to disk. Unlock a shared tracker before waiting for that.
    pub fn save(&self) -> PendingWrite {
        self.file.write(serde_json::to_string(&self.ranges).unwrap_or_default())
    }

    /// Adds ranges. Returns the write that has them, unless they are on disk already.
    pub fn declare(&mut self, ranges: &[TimeRange]) -> Option<PendingWrite> {
        let added = ranges.iter().filter(|r| self.add_range(r.from, r.until)).count();
        if added > 0 { Some(self.save()) } else { ranges.first().and_then(|_| self.retry_save()) }
    }

    /// The last write, unless it has succeeded. One that has failed is begun again.
    pub fn retry_save(&self) -> Option<PendingWrite> {
        self.file.pending().or_else(|| self.file.has_failed().then(|| self.save()))
    }

    fn extend_range(&mut self, from: i64, until: i64) {
        self.ranges.push(TimeRange { from, until });
        self.ranges = limit_ranges(&TimeRange::merged(std::mem::take(&mut self.ranges)), RANGES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A tracker with the ranges 80 to 212 s and 380 to 412 s.
    fn with_two_ranges(dir: &std::path::Path) -> UnreplicatedTracker {
        let mut t = UnreplicatedTracker::open(dir);
        t.add_range(80_000, 212_000);
        t.add_range(380_000, 412_000);
        t
    }

    #[test]
    fn a_range_is_open_while_the_node_is_alone() {
        let dir = tempfile::tempdir().unwrap();
        let mut t = UnreplicatedTracker::open(dir.path());
        assert!(t.update_peers(100_000, false, 12_000));
        assert_eq!(t.ranges(), [TimeRange { from: 80_000, until: i64::MAX }]);
        assert!(!t.update_peers(150_000, false, 12_000));
        assert!(t.update_peers(200_000, true, 12_000));
        assert_eq!(t.ranges(), [TimeRange { from: 80_000, until: 212_000 }]);
        assert!(!t.update_peers(300_000, true, 12_000));
    }

    #[test]
    fn a_range_from_a_fast_clock_begins_now() {
        let dir = tempfile::tempdir().unwrap();
        let mut t = UnreplicatedTracker::open(dir.path());
        t.update_peers(9_000_000, false, 12_000);
        assert!(t.update_peers(100_000, true, 12_000));
        assert_eq!(t.ranges(), [TimeRange { from: 80_000, until: 112_000 }]);
    }

    #[test]
    fn a_range_that_is_covered_is_not_added_again() {
        let dir = tempfile::tempdir().unwrap();
        let mut t = with_two_ranges(dir.path());
        assert!(t.add_range(10_000, 11_000) && !t.add_range(10_500, 11_000) && !t.add_range(90_000, 95_000));
        assert_eq!(t.ranges()[0], TimeRange { from: 10_000, until: 11_000 });
    }

    #[test]
    fn the_last_saved_ranges_are_read_again() {
        let dir = tempfile::tempdir().unwrap();
        let mut t = with_two_ranges(dir.path());
        t.save().wait().unwrap();
        t.add_range(10_000, 11_000);
        t.save().wait().unwrap();
        assert_eq!(UnreplicatedTracker::open(dir.path()).ranges(), t.ranges());
    }

    #[test]
    fn data_from_before_zones_were_tracked_counts_as_in_one_zone() {
        let dir = tempfile::tempdir().unwrap();
        with_two_ranges(dir.path()).save().wait().unwrap();
        let upgraded = UnreplicatedTracker::open_for_zone(dir.path(), true, 9);
        assert_eq!(upgraded.ranges(), [TimeRange { from: i64::MIN, until: 9 }]);
        upgraded.save().wait().unwrap();
        assert_eq!(UnreplicatedTracker::open_for_zone(dir.path(), true, 50).ranges(), upgraded.ranges());
        assert!(UnreplicatedTracker::open_for_zone(&dir.path().join("new"), false, 9).ranges().is_empty());
    }

    #[test]
    fn old_ranges_are_pruned_and_a_removal_splits_a_range() {
        let dir = tempfile::tempdir().unwrap();
        let mut t = with_two_ranges(dir.path());
        t.prune(300_000);
        assert_eq!(t.ranges().len(), 1);
        assert!(!t.remove_range(0, 379_999) && t.remove_range(390_000, 400_000));
        let rest = [TimeRange { from: 380_000, until: 389_999 }, TimeRange { from: 400_001, until: 412_000 }];
        assert_eq!(t.ranges(), rest);
    }

    #[test]
    fn a_damaged_file_gives_an_open_range() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("sole.json"), "broken").unwrap();
        assert_eq!(UnreplicatedTracker::open(dir.path()).ranges()[0].until, i64::MAX);
    }
}
