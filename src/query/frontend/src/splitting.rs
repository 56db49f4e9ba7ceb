//! Which steps of a query are evaluated together. Pure.
//!
//! Parts end at multiples of an interval, and the intervals are those at which blocks end, so that few blocks are read
//! twice. Each part reads the window before its first step again, so a part is much longer than that window.

use std::ops::Range;

use crate::settings::FrontendSettings;
use crate::steps::Steps;

const HOUR_MS: i64 = 3_600_000;
const INTERVALS_HOURS: [i64; 7] = [1, 2, 8, 24, 48, 14 * 24, 56 * 24];
/// Most parts of one run of steps.
const PARTS_MAX: i64 = 64;
/// Most runs of steps that are evaluated between cached ones. Each takes its own requests.
const RUNS_MAX: usize = 4;

/// The runs of steps that have this value.
pub(crate) fn runs(steps: &[bool], value: bool) -> Vec<Range<usize>> {
    let mut end = 0;
    let run = |equal: &[bool]| {
        end += equal.len();
        (equal[0] == value).then_some(end - equal.len()..end)
    };
    steps.chunk_by(|a, b| a == b).filter_map(run).collect()
}

/// Gives up the shortest runs of cached steps while there are too many runs between them.
pub(crate) fn drop_short_runs(is_cached: &mut [bool]) {
    let mut inner = runs(is_cached, true);
    inner.retain(|run| run.start > 0 && run.end < is_cached.len());
    inner.sort_by_key(|run| std::cmp::Reverse(run.len()));
    inner.into_iter().skip(RUNS_MAX - 1).for_each(|run| is_cached[run].fill(false));
}

/// The interval at which a query that reads this many samples is split, if it is.
pub(crate) fn interval(
    settings: &FrontendSettings,
    steps: Steps,
    samples: u64,
    window_ms: i64,
) -> Option<i64> {
    let (length, parts) = (steps.end - steps.start, samples / settings.split_samples.max(1));
    let by_cost = (parts >= 2).then(|| length / parts.min(PARTS_MAX as u64) as i64).and_then(|wanted| {
        let least = (wanted / 2).max(window_ms.saturating_mul(8)).max(settings.split_min_ms);
        let mut intervals = INTERVALS_HOURS.into_iter().map(|hours| hours * HOUR_MS);
        intervals.find(|interval| *interval >= least).filter(|interval| *interval < length)
    });
    let interval = by_cost.into_iter().chain(settings.split_max_ms).min().filter(|interval| *interval > 0)?;
    Some(interval * (length / interval / PARTS_MAX + 1))
}

/// Splits a run of steps at the multiples of an interval.
pub(crate) fn split(
    steps: Steps,
    mut run: Range<usize>,
    interval: i64,
) -> impl Iterator<Item = Range<usize>> {
    std::iter::from_fn(move || {
        let first = steps.at(run.start);
        let end = steps.up_to((first - first.rem_euclid(interval)).saturating_add(interval - 1)).min(run.end);
        (!run.is_empty()).then(|| std::mem::replace(&mut run.start, end)..end)
    })
}

/// Cuts a part before `step`, and makes the rest of it the first part.
pub(crate) fn begin_with(parts: &mut Vec<Range<usize>>, step: usize) {
    if let Some(part) = parts.iter_mut().find(|part| part.contains(&step)) {
        let first = step..std::mem::replace(&mut part.end, step);
        parts.insert(0, first);
        parts.retain(|part| !part.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_step_stays_in_one_part_when_another_comes_first() {
        for (step, wanted) in
            [(4, vec![4..8, 0..4]), (7, vec![7..8, 0..4, 4..7]), (2, vec![2..4, 0..2, 4..8])]
        {
            let mut parts = vec![0..4, 4..8];
            begin_with(&mut parts, step);
            assert_eq!(parts, wanted);
        }
    }

    #[test]
    fn the_cost_decides_the_interval() {
        let settings = FrontendSettings { split_samples: 1000, ..FrontendSettings::default() };
        let month = Steps { start: 0, end: 720 * HOUR_MS, step: HOUR_MS };
        let hours =
            |samples, window_ms| interval(&settings, month, samples, window_ms).map(|ms| ms / HOUR_MS);
        assert_eq!([hours(1999, 0), hours(2000, 0), hours(30_000, 0)], [None, Some(336), Some(24)]);
        assert_eq!((hours(u64::MAX, 0), hours(30_000, 24 * HOUR_MS)), (Some(16), Some(336)));
        let across_an_hour = Steps { start: HOUR_MS / 2, end: HOUR_MS * 3 / 2, step: 15_000 };
        assert_eq!(interval(&settings, across_an_hour, u64::MAX, 300_000), None);
        assert_eq!(interval(&FrontendSettings { split_max_ms: Some(0), ..settings }, month, 30_000, 0), None);
    }

    #[test]
    fn parts_end_before_multiples_of_the_interval() {
        let steps = Steps { start: -13, end: 30, step: 4 };
        assert_eq!(split(steps, 0..steps.count(), 10).collect::<Vec<_>>(), [0..1, 1..4, 4..6, 6..9, 9..11]);
    }

    #[test]
    fn scattered_changes_make_few_runs() {
        let mut is_cached: Vec<bool> = (0..100).map(|i| i > 40 || i % 3 > 0).collect();
        drop_short_runs(&mut is_cached);
        assert_eq!((runs(&is_cached, false).len(), runs(&is_cached, true).pop()), (RUNS_MAX, Some(40..100)));
    }
}
