//! Describes when a copy of a series has samples, without reading them.
//!
//! Usually several nodes hold a series. With this information a querier can find a copy that has every needed
//! sample, and need not fetch the others. Owns the types and the arithmetic of regular times. `koios_query` decides
//! which copies are read.

use std::num::NonZeroU64;

use koios_model::ReplicaSlot;

/// The samples of a series that a query uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// First sample time, inclusive, milliseconds.
    pub mint: i64,
    /// Last sample time, inclusive, milliseconds.
    pub maxt: i64,
    /// Set when only the newest sample at each evaluation is used: time of the first evaluation, milliseconds.
    pub newest_at: Option<i64>,
}

/// Times of the samples of a copy within a window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Times {
    /// Samples at `first`, `first + step` and so on until `last`, without staleness markers.
    Regular {
        /// Time of the first sample, milliseconds.
        first: i64,
        /// Time of the last sample, milliseconds.
        last: i64,
        /// Interval in milliseconds; 0 when there is one sample.
        step: u32,
        /// There may be samples between the start of the window and `first`.
        more: bool,
    },
    /// The times are not known.
    Unknown,
}

/// A copy of a series.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SeriesCopy {
    /// `Labels::hash64` of the series' labels.
    pub hash: u64,
    /// Of two copies with the same timestamp, the lower slot counts.
    pub slot: ReplicaSlot,
    /// Times of its samples.
    pub times: Times,
    /// Hash of the samples that the query uses, if known. Copies with the same digest give the same result. The
    /// replicas of pushed series have one slot, so their times do not tell whose values count.
    pub digest: Option<NonZeroU64>,
}

/// The parts of a `SeriesCopy` that are asked for. Each takes time to find out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CopyDetail {
    /// Only its times.
    Times,
    /// Only its digest. The copy may have no sample within the window, if a chunk overlaps that.
    Digest,
    /// Both.
    All,
}

impl Times {
    /// The part within a window of regular samples from `from` to `last`. `None` when the window has no samples.
    /// `earlier` returns whether there may be samples in a time range before `from`.
    pub fn within(
        window: &Window,
        (from, last, step): (i64, i64, u32),
        earlier: impl Fn(i64, i64) -> bool,
    ) -> Option<Self> {
        let width = i64::from(step.max(1));
        if last < window.mint {
            return None;
        }
        let last = at_or_before(last, width, window.maxt);
        if last < from {
            // Only samples before the regular ones can be in the window.
            return earlier(window.mint, window.maxt).then_some(Self::Unknown);
        }
        if last < window.mint {
            return None;
        }
        let newest = window.newest_at.map(|t| at_or_before(last, width, t));
        let (first, more) = match newest {
            Some(newest) if newest >= from.max(window.mint) => (newest, true),
            _ if from <= window.mint => (at_or_before(last, width, window.mint + width - 1), false),
            _ => (from, earlier(window.mint, from - 1)),
        };
        let step = if first == last { 0 } else { step };
        Some(Self::Regular { first, last, step, more })
    }
}

/// The latest of the times `last`, `last - step` and so on that is not after `t`.
fn at_or_before(last: i64, step: i64, t: i64) -> i64 {
    if last <= t { last } else { last - (last - t + step - 1) / step * step }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_cuts_regular_times() {
        let of = |mint, maxt, newest_at, run| {
            Times::within(&Window { mint, maxt, newest_at }, run, |from, to| from <= 15 && to >= 5)
        };
        let regular = |first, last, step, more| Some(Times::Regular { first, last, step, more });
        let run = (20, 60, 10);
        assert_eq!(of(25, 100, None, run), regular(30, 60, 10, false));
        assert_eq!(of(20, 49, None, run), regular(20, 40, 10, false));
        assert_eq!(of(10, 49, None, run), regular(20, 40, 10, true));
        assert_eq!(of(16, 49, None, run), regular(20, 40, 10, false));
        assert_eq!(of(61, 100, None, run), None);
        assert_eq!(of(41, 49, None, run), None);
        assert_eq!(of(0, 10, None, run), Some(Times::Unknown));
        assert_eq!(of(16, 19, None, run), None);
        assert_eq!(of(0, 57, Some(57), run), regular(50, 50, 0, true));
        assert_eq!(of(0, 60, Some(35), run), regular(30, 60, 10, true));
        assert_eq!(of(38, 60, Some(39), run), regular(40, 60, 10, false), "none is seen at first");
        assert_eq!(of(0, 60, Some(19), run), regular(20, 60, 10, true));
        assert_eq!(of(0, 60, Some(60), (60, 60, 0)), regular(60, 60, 0, true));
    }
}
