//! From when on a missing range cannot change the result of an instant selector.
//!
//! An instant selector takes the newest sample within the lookback delta. So a missing range changes nothing once each series has
//! a newer sample, or a staleness marker. The series are known from the samples around the range. After a long range, they are
//! known only when those with the longest interval have had their turn.

use koios_model::{SampleColumns, cooperative, is_stale};

use crate::coordinator::querier::Querier;
use crate::coordinator::select::SelectResult;
use crate::request::error::QueryError;
use crate::request::missing_range::MissingRange;
use crate::samples::selected_series::SelectedSeries;

/// Most ranges of a select that are looked at, the latest first. Each takes a pass over the series.
const RANGES_MAX: usize = 16;

impl Querier {
    /// Sets `MissingRange::outdated_at` for an instant selector that reads these times.
    pub(super) async fn mark_outdated(
        &self,
        mut selected: SelectResult,
        times: (i64, i64),
        lookback_ms: i64,
    ) -> Result<SelectResult, QueryError> {
        if selected.gaps.iter().all(|gap| gap.until >= times.1) {
            return Ok(selected);
        }
        self.run_on_pool(move || {
            let mut ended = Vec::from_iter(selected.gaps.iter_mut().filter(|gap| gap.until < times.1));
            ended.sort_by_key(|gap| gap.until);
            for gap in ended.into_iter().rev().take(RANGES_MAX) {
                gap.outdated_at = outdated_at(gap, times, lookback_ms, &selected.series);
            }
            selected
        })
        .await
    }
}

fn outdated_at(gap: &MissingRange, times: (i64, i64), lookback_ms: i64, all: &SelectedSeries) -> Option<i64> {
    let first = times.0.max(gap.until.saturating_sub(lookback_ms));
    let last = times.1.min(gap.until.saturating_add(lookback_ms));
    let (mut newest, mut samples) = (None, SampleColumns::default());
    for series in all.iter() {
        cooperative::yield_now();
        samples.clear();
        series.read_deduplicated(first, last, &mut samples).ok()?;
        match samples.times.iter().find(|t| **t > gap.until) {
            Some(t) => newest = newest.max(Some(*t)),
            None if samples.values.last().is_none_or(|value| is_stale(*value)) => {}
            None => return None,
        }
    }
    // Prometheus' advice: an interval of at most two minutes for a lookback delta of five.
    let interval_max_ms = lookback_ms / 5 * 2;
    let is_long = gap.until.saturating_sub(gap.from) > interval_max_ms && !gap.ends_at_start;
    let wait_ms = if is_long { interval_max_ms } else { 0 };
    Some(newest?.max(gap.until + wait_ms)).filter(|t| *t <= last)
}

#[cfg(test)]
mod tests {
    use koios_chunk::encode_xor;
    use koios_model::{Labels, ReplicaSlot, stale_nan};

    use super::*;
    use crate::samples::merge::{MergedList, MergedSeries};

    /// A negative time is that of a staleness marker.
    fn outdated(chunks: &[&[i64]], (from, until): (i64, i64)) -> Option<i64> {
        let series = chunks.iter().zip(["a", "b"]).map(|(times, name)| {
            let mut series = MergedSeries::new(Labels::from_pairs([(name, "1")]));
            let mut samples = SampleColumns::default();
            times.iter().for_each(|t| samples.push(t.abs(), if *t < 0 { stale_nan() } else { 1.0 }));
            series.replicas.add(ReplicaSlot::LIVE.into(), encode_xor(&samples, 120));
            series
        });
        let list = MergedList { series: series.collect(), ..MergedList::default() };
        outdated_at(&MissingRange { from, until, ..MissingRange::default() }, (1, 400), 300, &list.into())
    }

    #[test]
    fn newer_samples_make_up_for_an_old_gap() {
        let brief = (150, 200);
        assert_eq!(outdated(&[&[50, 290], &[210, 400]], brief), Some(290));
        assert_eq!(
            outdated(&[&[50, 290], &[50, 140]], brief),
            None,
            "the second may have newer ones in the gap"
        );
        assert_eq!(outdated(&[&[50, 290], &[50, -140]], brief), Some(290), "the second has ended");
        assert_eq!(outdated(&[&[50, 410]], brief), None, "its newer sample is later than the query");
        assert_eq!(outdated(&[], brief), None, "nothing is known");
        assert_eq!(outdated(&[&[201]], (1, 200)), Some(320), "other series may not have had their turn");
        assert_eq!(outdated(&[&[301]], (1, 300)), None);
    }
}
