//! Which parts of a WAL are damaged, and from which time samples may be lost.
//!
//! A WAL has its samples in the order of their arrival. So lost ones are not older than what the shard
//! accepted when the last record before the damage was written, and not newer than the first record after it.
//! The range may be too long, never too short: answers over it carry a warning.

/// A part of a WAL file that could not be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalDamage {
    /// File name, e.g. `00000007.wal`.
    pub file: String,
    /// Offset of the damaged part, bytes.
    pub offset: u64,
    /// Length of the damaged part.
    pub bytes: u64,
    /// Reason why it could not be read.
    pub what: String,
}

/// First and last time, milliseconds, both inclusive.
pub(super) type Times = (i64, i64);

/// Collects the time range of samples that may be lost.
#[derive(Debug)]
pub(super) struct LostSamples {
    /// Oldest time that samples of the WAL have, `i64::MIN` when it is not known.
    oldest: i64,
    /// How much older than the newest sample an accepted one may be, milliseconds.
    reach: i64,
    newest: i64,
    /// Oldest time of the records that are beyond `reach`: those of a backlog, of which more may be lost.
    backlog: i64,
    /// Start of a range whose end is not found yet.
    open: Option<i64>,
    lost: Option<Times>,
}

impl LostSamples {
    pub(super) fn new(oldest: i64, reach: i64) -> Self {
        Self { oldest, reach, newest: i64::MIN, backlog: i64::MAX, open: None, lost: None }
    }

    /// Records a damaged or missing part at this place of the WAL.
    pub(super) fn damage(&mut self) {
        let from = self.newest.saturating_sub(self.reach).max(self.oldest);
        self.open = Some(self.open.map_or(from, |open| open.min(from)));
    }

    /// Records the newest sample of a checkpoint. A damaged one may lack samples until the first segment.
    pub(super) fn checkpoint(&mut self, newest: i64) {
        self.newest = self.newest.max(newest);
    }

    /// Records the times of a record that was read.
    pub(super) fn read(&mut self, times: Times) {
        if times.0 < self.newest.saturating_sub(self.reach) {
            self.backlog = self.backlog.min(times.0);
        }
        self.newest = self.newest.max(times.1);
        if let Some(from) = self.open.take() {
            self.add((from, self.newest));
        }
    }

    /// Records the times of samples that are lost, although their record was read.
    pub(super) fn lose(&mut self, times: Times) {
        self.read(times);
        self.add(times);
    }

    fn add(&mut self, times: Times) {
        let (from, until) = self.lost.unwrap_or(times);
        self.lost = Some((from.min(times.0), until.max(times.1)));
    }

    /// The range, with both ends inclusive. `now`: when the WAL cannot have ended later.
    pub(super) fn finish(mut self, now: i64) -> Option<Times> {
        if let Some(from) = self.open.take() {
            self.add((from, now.max(self.newest)));
        }
        self.lost.map(|(from, until)| (from.min(self.backlog), until))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_range_lies_between_the_records_around_the_damage() {
        let mut lost = LostSamples::new(i64::MIN, 100);
        lost.read((1000, 1010));
        lost.damage();
        lost.damage();
        lost.read((990, 1020));
        lost.read((2000, 2000));
        assert_eq!(lost.finish(9000), Some((910, 1020)));

        let mut at_both_ends = LostSamples::new(500, 100);
        at_both_ends.damage();
        at_both_ends.read((700, 710));
        assert_eq!(at_both_ends.lost, Some((500, 710)));
        at_both_ends.damage();
        assert_eq!(at_both_ends.finish(9000), Some((500, 9000)));

        let mut backlog = LostSamples::new(i64::MIN, 100);
        backlog.read((1000, 1010));
        backlog.damage();
        backlog.read((300, 310));
        assert_eq!(backlog.finish(9000), Some((300, 1010)));

        let mut sound = LostSamples::new(i64::MIN, 100);
        sound.read((1, 2));
        assert_eq!(sound.finish(9000), None);
    }
}
