//! Missing ranges in the past that cannot change the result of an instant selector.
//!
//! An instant selector takes the newest sample within the lookback delta. A missing range that ended before the first
//! evaluation changes nothing for a series that has a newer sample, or a staleness marker. So the result counts as
//! complete when all series that are known there have one. A series that existed only within the missing range
//! stays unknown; its target had vanished by the time of the evaluation.

use koios_model::{SampleColumns, cooperative};
use koios_promql::{Select, SeriesSet};

use crate::coordinator::querier::Querier;
use crate::coordinator::select::SelectResult;
use crate::request::error::QueryError;
use crate::request::missing_range::MissingRange;
use crate::samples::selected_series::SelectedSeries;

impl Querier {
    /// Runs `remove_outdated` on the compute pool, because it may decode chunks.
    pub(super) async fn without_outdated(
        &self,
        mut selected: SelectResult,
        select: &Select,
        lookback_ms: i64,
    ) -> Result<SelectResult, QueryError> {
        if selected.gaps.is_empty() {
            return Ok(selected);
        }
        let select = select.clone();
        self.run_on_pool(move || {
            remove_outdated(&mut selected.gaps, &select, lookback_ms, &selected.series);
            selected
        })
        .await
    }
}

/// Removes the missing ranges that do not concern the result of `select` in a query with this lookback delta.
fn remove_outdated(gaps: &mut Vec<MissingRange>, select: &Select, lookback_ms: i64, series: &SelectedSeries) {
    if select.hints.range_ms > 0 {
        return;
    }
    let first_ms = select.min_time_ms.saturating_add(lookback_ms - 1);
    let last = gaps.iter().map(|g| g.until).filter(|until| *until < first_ms).max();
    let Some(last) = last else { return };
    let is_newer = |t: i64| last < t && t <= first_ms;
    let has_newer = |s: crate::samples::merge::MergedSeries| {
        // Chunks begin and end with a sample, which often saves decoding them.
        s.replicas.chunks().any(|chunk| is_newer(chunk.min_time) || is_newer(chunk.max_time)) || {
            cooperative::yield_now();
            let mut newer = SampleColumns::default();
            s.read_deduplicated(last + 1, first_ms, &mut newer).is_ok() && !newer.is_empty()
        }
    };
    if !series.is_empty() && series.iter().all(has_newer) {
        gaps.retain(|g| g.until >= first_ms);
    }
}

#[cfg(test)]
mod tests {
    use koios_chunk::encode_xor;
    use koios_model::{Labels, ReplicaSlot};
    use koios_promql::SelectHints;

    use super::*;
    use crate::request::missing_range::Remedy;
    use crate::samples::merge::{MergedList, MergedSeries};

    fn left(chunks: &[&[i64]], range_ms: i64, until: i64) -> usize {
        let series = chunks.iter().zip(["a", "b"]).map(|(times, name)| {
            let mut series = MergedSeries::new(Labels::from_pairs([(name, "1")]));
            let mut samples = SampleColumns::default();
            times.iter().for_each(|t| samples.push(*t, 1.0));
            series.replicas.add(ReplicaSlot::LIVE.into(), encode_xor(&samples, 120));
            series
        });
        let list = MergedList { series: series.collect(), ..MergedList::default() };
        let hints = SelectHints { range_ms, ..SelectHints::default() };
        let select = Select {
            id: 0,
            matchers: Vec::new(),
            min_time_ms: 1,
            max_time_ms: 400,
            hints,
            is_unordered: false,
        };
        let holders = vec!["a".to_owned()];
        let mut gaps = vec![MissingRange {
            from: 0,
            until,
            holders,
            reason: "is dead".into(),
            remedy: Remedy::StartNode,
            is_brief: false,
        }];
        remove_outdated(&mut gaps, &select, 300, &list.into());
        gaps.len()
    }

    #[test]
    fn newer_samples_make_up_for_an_old_gap() {
        assert_eq!(left(&[&[50, 290], &[210, 400]], 0, 200), 0);
        assert_eq!(left(&[&[50, 290], &[50, 190]], 0, 200), 1, "the second may have newer ones in the gap");
        assert_eq!(left(&[&[50, 400]], 0, 200), 1, "its newer sample is later than the first evaluation");
        assert_eq!(left(&[&[50, 290]], 60, 200), 1, "a range selector reads the gap");
        assert_eq!(left(&[&[50, 290]], 0, 300), 1, "not over yet");
        assert_eq!(left(&[&[50, 250, 400]], 0, 200), 0, "a newer sample within a chunk");
        assert_eq!(left(&[], 0, 200), 1, "nothing is known");
    }
}
