//! Parses the notation of series and histograms. Rule unit tests use it too.

use std::sync::Arc;

use koios_model::{FloatHistogram, Labels};

use crate::api::MemorySeries;

use super::store::ScriptStore;
use super::values::{SequenceValue, parse_first_values, parse_metric, parse_values};

/// A text does not follow the notation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NotationError(String);

impl From<NotationError> for String {
    fn from(error: NotationError) -> Self {
        error.0
    }
}

/// Parses series from pairs of metric and values (`x{a="b"}`, `0+1x10 _ stale`). The first value is at `start_ms`,
/// and only the first `count` values of a series are made.
///
/// # Errors
/// What is invalid, and in which series.
pub fn read_series(
    pairs: &[(String, String)],
    start_ms: i64,
    interval_ms: i64,
    count: usize,
) -> Result<Vec<Arc<MemorySeries>>, NotationError> {
    let mut store = ScriptStore::default();
    for (metric, values) in pairs {
        let (labels, values) = parse_metric(&format!("{metric} {values}"))
            .and_then(|(labels, rest)| Ok((labels, parse_first_values(rest, count)?)))
            .map_err(|e| NotationError(format!("series {metric}: {e}")))?;
        store.add(&labels, interval_ms, &values, &[]);
    }
    store.commit();
    let shift = |s: &Arc<MemorySeries>| {
        let mut s = s.as_ref().clone();
        s.columns.times.iter_mut().for_each(|t| *t = t.saturating_add(start_ms));
        Arc::new(s)
    };
    Ok(store.series().iter().map(shift).collect())
}

/// Parses labels from `x{a="b"}`.
///
/// # Errors
/// What is invalid.
pub fn read_metric(text: &str) -> Result<Labels, NotationError> {
    let (labels, rest) = parse_metric(text).map_err(NotationError)?;
    if rest.trim().is_empty() {
        Ok(labels)
    } else {
        Err(NotationError(format!("unexpected {:?} after the metric", rest.trim())))
    }
}

/// Parses a histogram from `{{schema:1 count:3 buckets:[1 2]}}`.
///
/// # Errors
/// What is invalid.
pub fn read_histogram(text: &str) -> Result<Arc<FloatHistogram>, NotationError> {
    match &parse_values(text).map_err(NotationError)?[..] {
        [SequenceValue::Hist(h, _)] => Ok(h.clone()),
        _ => Err(NotationError(format!(
            "want one histogram like {{{{schema:0 count:1 sum:1 buckets:[1]}}}}, got {text:?}"
        ))),
    }
}
