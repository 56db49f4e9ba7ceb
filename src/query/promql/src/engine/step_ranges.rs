//! Ranges of steps, and the growth of arrays that have an element for each step of one.

use std::ops::Range;

use crate::api::Floats;

/// The steps from the first of any range to the last of any.
#[inline]
pub(crate) fn hull(ranges: impl IntoIterator<Item = Range<usize>>) -> Option<Range<usize>> {
    ranges.into_iter().reduce(|a, b| a.start.min(b.start)..a.end.max(b.end))
}

/// The steps of both ranges, if there are any.
#[inline]
pub(crate) fn intersection(a: Range<usize>, b: Range<usize>) -> Option<Range<usize>> {
    Some(a.start.max(b.start)..a.end.min(b.end)).filter(|both| !both.is_empty())
}

/// The steps that an array gets.
#[derive(Clone, Copy)]
pub(crate) struct Widening {
    pub added: usize,
    /// So many of them come before its own.
    pub before: usize,
}

impl Widening {
    /// `None` if the `own` steps include the `wanted` ones.
    #[inline]
    pub fn of(own: Range<usize>, wanted: Range<usize>) -> Option<Self> {
        let before = own.start.saturating_sub(wanted.start);
        let added = before + wanted.end.saturating_sub(own.end);
        (added > 0).then_some(Self { added, before })
    }

    /// An empty array is not in use, and stays empty.
    pub fn apply<T: Clone>(self, array: &mut Vec<T>, fill: T) {
        if !array.is_empty() {
            array.reserve_exact(self.added);
            array.resize(array.len() + self.added, fill);
            array.rotate_right(self.before);
        }
    }

    pub fn apply_to_floats(self, floats: &mut Floats, fill: f64) {
        let mut array = std::mem::replace(floats, Floats::Inline([fill])).into_vec();
        self.apply(&mut array, fill);
        *floats = array.into();
    }
}
