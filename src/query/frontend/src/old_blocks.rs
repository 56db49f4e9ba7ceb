//! When steps over downsampled blocks and those of other producers can be reused. Pure.
//!
//! A downsampled chunk is selected by the end of its first window, but has a sample before that. So the last steps of a range
//! may differ from the same steps of a longer one. What else depends on the range is found while the series are read.

use std::ops::Range;

use koios_block::BlockMeta;
use serde::{Deserialize, Serialize};

use crate::steps::Steps;

/// Parts overlap by at least this time, in which a counter that goes on has a sample. Milliseconds.
const OVERLAP_MIN_MS: i64 = 300_000;

/// The kinds of data in the range of a query.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct DataKinds {
    /// The coarsest one.
    pub resolution_ms: i64,
    pub has_foreign: bool,
    pub has_own: bool,
}

impl DataKinds {
    pub fn of(block: &BlockMeta) -> Self {
        Self {
            resolution_ms: block.resolution(),
            has_foreign: block.is_foreign(),
            has_own: !block.is_foreign(),
        }
    }

    pub fn and(self, other: Self) -> Self {
        Self {
            resolution_ms: self.resolution_ms.max(other.resolution_ms),
            has_foreign: self.has_foreign || other.has_foreign,
            has_own: self.has_own || other.has_own,
        }
    }

    /// Whether all is raw data of Koios.
    pub fn is_plain(self) -> bool {
        self.resolution_ms == 0 && !self.has_foreign
    }

    /// Lets the versions of steps hold only for these kinds, and those of the last steps only for this end.
    pub fn restrict(self, versions: &mut Vec<u64>, steps: Steps) {
        // Whether a series is read by the rules of Thanos depends on all its chunks.
        if self.has_foreign && self.has_own {
            versions.clear();
        }
        let last = steps.at(steps.count() - 1);
        for (at, version) in versions.iter_mut().enumerate() {
            let end = if last - steps.at(at) < self.resolution_ms { last } else { 0 };
            *version ^= ((end + self.resolution_ms + i64::from(self.has_foreign)) as u64) << 1;
        }
    }

    /// Steps by which a part is evaluated beyond its ends.
    pub fn margin(self, steps: Steps) -> usize {
        if self.is_plain() {
            0
        } else {
            ((self.resolution_ms.max(OVERLAP_MIN_MS) - 1) / steps.step + 2) as usize
        }
    }

    /// Whether these new parts, whose series need this overlap (`NeededOverlap`), can be joined with the cached steps.
    pub fn can_join(self, parts: &[Range<usize>], overlap_ms: i64, steps: Steps) -> bool {
        let continues = |last: &Range<usize>| {
            let shared = last.start.min(self.margin(steps)) as i64 - 1;
            last.end == steps.count() && overlap_ms <= shared * steps.step
        };
        self.is_plain() || overlap_ms == 0 || matches!(parts, [last] if continues(last))
    }
}
