//! Time ranges of data that this node had and lost, with its disk or with a part of its WAL.
//!
//! The node answers queries for these ranges but counts as absent. Which of them had no replica is recorded when the
//! loss is noticed, in a separate list from the data that only this node holds now. An unreplicated range can start
//! before a peer was lost, and so before a new disk was first used; it then says nothing about the old disk. Both lists
//! are stored on disk. They may contain too much, never too little.

use std::path::Path;

use crate::error::ClusterError;
use crate::gossip::gossip_keys::TimeRange;
use crate::ownership::unreplicated::UnreplicatedTracker;
use crate::state_writer::PendingWrite;

/// How long a loss is published, milliseconds. With the usual block ranges and out-of-order windows, the other copies are in
/// blocks by then.
pub(crate) const LOST_RANGES_KEPT_MS: i64 = 6 * 3_600_000;

/// The earliest end of a lost range that is still published for a disk whose first generation is `born`. A new disk keeps all of
/// them: it may replace one that failed days ago, and nobody knew of the loss until then.
pub fn kept_from(born: u64, now_ms: i64) -> i64 {
    let is_new = now_ms.abs_diff((born / 1_000_000) as i64) < LOST_RANGES_KEPT_MS.unsigned_abs();
    if is_new { i64::MIN } else { now_ms - LOST_RANGES_KEPT_MS }
}

/// The lost ranges of this node.
#[derive(Debug)]
pub struct LostRanges {
    ranges: UnreplicatedTracker,
    unreplicated_ranges: UnreplicatedTracker,
}

impl LostRanges {
    /// Opens the ranges stored in `dir`. A damaged file counts as everything until `now_ms`. Without the second list
    /// (older versions did not write it), all ranges in `unreplicated` count as lost without a replica.
    pub fn open(dir: &Path, unreplicated: &[TimeRange], now_ms: i64) -> Self {
        let holes = UnreplicatedTracker::open_until(&dir.join("holes.json"), now_ms);
        let path = dir.join("lost-alone.json");
        let alone = if path.exists() || holes.ranges().is_empty() {
            UnreplicatedTracker::open_until(&path, now_ms)
        } else {
            UnreplicatedTracker::from_ranges(path, unreplicated.to_vec())
        };
        Self { ranges: holes, unreplicated_ranges: alone }
    }

    /// Records a loss, and which part of it had no replica. Both are on disk when this returns.
    ///
    /// # Errors
    /// When a file cannot be written; this process still uses the new ranges.
    pub fn add(&mut self, lost: &[TimeRange], alone: &[TimeRange]) -> Result<(), ClusterError> {
        // The second list is written first. Otherwise a crash could leave a lost range that wrongly counts as
        // replicated.
        for (tracker, ranges) in [(&mut self.unreplicated_ranges, alone), (&mut self.ranges, lost)] {
            let write =
                tracker.declare(ranges).or_else(|| tracker.ranges().is_empty().then(|| tracker.save()));
            write.map_or(Ok(()), PendingWrite::wait)?;
        }
        Ok(())
    }

    /// Removes ranges that end before `oldest`.
    pub fn prune(&mut self, oldest: i64) {
        self.ranges.prune(oldest);
        self.unreplicated_ranges.prune(oldest);
    }

    /// All lost ranges.
    pub fn ranges(&self) -> &[TimeRange] {
        self.ranges.ranges()
    }

    /// The lost ranges that had no replica.
    pub fn unreplicated_ranges(&self) -> &[TimeRange] {
        self.unreplicated_ranges.ranges()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stretch(from: i64, until: i64) -> TimeRange {
        TimeRange { from, until }
    }

    #[test]
    fn a_loss_survives_and_is_apart_from_later_claims() {
        let dir = tempfile::tempdir().unwrap();
        let mut losses = LostRanges::open(dir.path(), &[stretch(90, 200)], 1_000);
        assert!(losses.ranges().is_empty() && losses.unreplicated_ranges().is_empty());
        losses.add(&[stretch(0, 100)], &[stretch(10, 20)]).unwrap();
        let mut again = LostRanges::open(dir.path(), &[stretch(90, 200)], 1_000);
        assert_eq!(
            (again.ranges(), again.unreplicated_ranges()),
            (&[stretch(0, 100)][..], &[stretch(10, 20)][..])
        );
        again.prune(50);
        assert_eq!((again.ranges().len(), again.unreplicated_ranges().len()), (1, 0));
    }

    #[test]
    fn what_is_not_known_counts_as_lost() {
        let dir = tempfile::tempdir().unwrap();
        let mut losses = LostRanges::open(dir.path(), &[], 7);
        losses.add(&[stretch(0, 100)], &[]).unwrap();
        assert!(
            LostRanges::open(dir.path(), &[stretch(1, 2)], 7).unreplicated_ranges().is_empty(),
            "nothing is an answer"
        );
        std::fs::remove_file(dir.path().join("lost-alone.json")).unwrap();
        let older = LostRanges::open(dir.path(), &[stretch(1, 2)], 7);
        assert_eq!(older.unreplicated_ranges(), [stretch(1, 2)]);
        std::fs::write(dir.path().join("holes.json"), "{").unwrap();
        std::fs::write(dir.path().join("lost-alone.json"), "{").unwrap();
        let damaged = LostRanges::open(dir.path(), &[], 7);
        assert_eq!(
            (damaged.ranges(), damaged.unreplicated_ranges()),
            (&[stretch(0, 7)][..], &[stretch(0, 7)][..])
        );
    }
}
