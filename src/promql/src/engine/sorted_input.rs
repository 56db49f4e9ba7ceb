//! Sorts the series of each select by labels, because results must not depend on the order in which series arrive.

use koios_model::Labels;

use crate::api::{QueryControl, SeriesSet};

use super::Res;
use super::cancellation::sorted;

/// Work units for comparing two label sets.
const COMPARISON: usize = 16;

/// The series of a select in label order.
pub(crate) struct SortedSeriesSet {
    pub set: Box<dyn SeriesSet>,
    /// Positions in label order. `None` if the set itself is sorted.
    order: Option<Vec<usize>>,
}

impl SortedSeriesSet {
    /// Sorts a set.
    pub(super) fn new(set: Box<dyn SeriesSet>, control: &QueryControl) -> Res<Self> {
        if set.is_sorted() {
            return Ok(Self { set, order: None });
        }
        let mut reader = set.reader(None);
        let pair = |at| Ok((reader.labels(at)?, at));
        let pairs = (0..set.len()).map(pair).collect::<Res<Vec<(Labels, usize)>>>()?;
        drop(reader);
        let pairs = sorted(pairs, COMPARISON, control, |a, b| a.0.cmp(&b.0))?;
        Ok(Self { set, order: Some(pairs.into_iter().map(|(_, at)| at).collect()) })
    }

    pub fn len(&self) -> usize {
        self.set.len()
    }

    /// Position in the set of the series with number `i` in label order.
    pub fn position(&self, i: usize) -> usize {
        self.order.as_ref().map_or(i, |order| order[i])
    }
}
