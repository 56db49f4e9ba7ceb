//! Sorts the series of each select by labels, because results must not depend on the order in which series arrive.
//!
//! The source may leave an unordered select (`Select::is_unordered`) as it is. Operators then compare the series whose
//! order matters.

use std::cmp::Ordering;

use koios_model::Labels;

use crate::api::{QueryControl, SeriesSet};
use crate::plan::PlanNode;

use super::cancellation::sorted;
use super::{Ctx, Res};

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

/// The label order of the rows of a node, by their `Row::series`.
#[derive(Clone, Copy)]
pub(crate) struct SeriesOrder<'a>(&'a dyn SeriesSet);

impl SeriesOrder<'_> {
    #[inline]
    pub fn compare(self, a: u32, b: u32) -> Ordering {
        self.0.compare(a as usize, b as usize)
    }
}

impl Ctx<'_> {
    /// The order of the rows of `node`, if they may come in another one. Rows that were pushed down are in order.
    pub fn order_of(&self, node: &PlanNode) -> Option<SeriesOrder<'_>> {
        let input = node
            .series_select()
            .map(|select| select.input)
            .filter(|at| self.plan.selects[*at].is_unordered)?;
        let SortedSeriesSet { set, order } = &self.inputs[input];
        (order.is_none() && !set.is_empty()).then_some(SeriesOrder(&**set))
    }

    /// Puts things that stand for rows of `node` in the order of these rows. `series` returns their `Row::series`.
    pub fn in_order<T>(
        &self,
        node: &PlanNode,
        list: Vec<T>,
        series: impl Fn(&T) -> Option<u32>,
    ) -> Res<Vec<T>> {
        let Some(SeriesOrder(set)) = self.order_of(node) else { return Ok(list) };
        let positions = list.iter().map(|item| series(item).map(|number| number as usize));
        let Some(positions) = positions.collect::<Option<Vec<usize>>>() else { return Ok(list) };
        self.control.check()?;
        let mut list: Vec<Option<T>> = list.into_iter().map(Some).collect();
        Ok(set.order(&positions).into_iter().filter_map(|at| list[at].take()).collect())
    }
}
