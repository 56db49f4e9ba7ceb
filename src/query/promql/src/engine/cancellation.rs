//! Regular checks whether a query must stop, and a sort that can be interrupted.
//!
//! Loops count their work in units: one unit is about the work for one float or one byte of a label. No loop of the
//! engine does more than `UNCHECKED` units without a check, so a cancelled query stops within milliseconds.

use std::cmp::Ordering;

use crate::api::QueryControl;

use super::{Ctx, Res, Row};

/// Work units between two checks: about 0.25 ms, or some milliseconds in builds without optimisation.
const UNCHECKED: usize = 1 << 18;
/// Fixed work units per row, in addition to its cells and bytes.
const ROW: usize = 128;
/// Maximum number of elements that are sorted without a check.
const RUN_MAX: usize = 8192;
/// Approximate number of comparisons per element while a run is sorted.
const DEPTH: usize = 16;

impl Ctx<'_> {
    /// Counts work, and checks after `UNCHECKED` units whether the query must stop.
    #[inline]
    pub fn count_work(&self, units: usize) -> Res<()> {
        let done = self.worked.get().saturating_add(units);
        if done < UNCHECKED {
            self.worked.set(done);
            return Ok(());
        }
        self.worked.set(0);
        self.control.check()
    }

    /// Counts the work of processing a row once: its labels and its cells.
    #[inline]
    pub fn count_row_work(&self, row: &Row) -> Res<()> {
        self.count_work(ROW + row.labels.heap_bytes() + row.col.len())
    }
}

/// A stable sort that checks regularly whether the query must stop. `cost` is the maximum work of one comparison in
/// units.
pub(crate) fn sorted<T>(
    list: Vec<T>,
    cost: usize,
    control: &QueryControl,
    cmp: impl Fn(&T, &T) -> Ordering,
) -> Res<Vec<T>> {
    let longest = (8 * UNCHECKED / (cost.max(1) * DEPTH)).clamp(1, RUN_MAX);
    let mut runs: Vec<Vec<T>> = Vec::new();
    for (i, item) in list.into_iter().enumerate() {
        if i % longest == 0 {
            runs.push(Vec::with_capacity(longest.min(64)));
        }
        if let Some(run) = runs.last_mut() {
            run.push(item);
        }
    }
    for run in &mut runs {
        control.check()?;
        run.sort_by(&cmp);
    }
    let every = (UNCHECKED / (cost.max(1) + 16)).max(1);
    while runs.len() > 1 {
        let mut merged = Vec::with_capacity(runs.len().div_ceil(2));
        let mut rest = runs.into_iter();
        while let Some(a) = rest.next() {
            merged.push(match rest.next() {
                Some(b) => merge(a, b, every, control, &cmp)?,
                None => a,
            });
        }
        runs = merged;
    }
    Ok(runs.pop().unwrap_or_default())
}

fn merge<T>(
    a: Vec<T>,
    b: Vec<T>,
    every: usize,
    control: &QueryControl,
    cmp: &impl Fn(&T, &T) -> Ordering,
) -> Res<Vec<T>> {
    let mut out = Vec::with_capacity(a.len() + b.len());
    let (mut a, mut b) = (a.into_iter().peekable(), b.into_iter().peekable());
    loop {
        if out.len() % every == 0 {
            control.check()?;
        }
        let left = match (a.peek(), b.peek()) {
            (Some(x), Some(y)) => cmp(x, y) != Ordering::Greater,
            (Some(_), None) => true,
            (None, Some(_)) => false,
            (None, None) => return Ok(out),
        };
        out.extend(if left { a.next() } else { b.next() });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::EvalError;

    #[test]
    fn sorts_stably_whatever_a_comparison_costs() {
        let list: Vec<(u32, usize)> = (0..5000).map(|i| ((i * 7919 % 101) as u32, i)).collect();
        let mut want = list.clone();
        want.sort_by_key(|p| p.0);
        for cost in [0, 16, 1 << 12, 1 << 20] {
            let got = sorted(list.clone(), cost, &QueryControl::new(), |a, b| a.0.cmp(&b.0)).unwrap();
            assert_eq!(got, want, "cost {cost}");
        }
        let stopped = QueryControl::new();
        stopped.cancel();
        assert_eq!(sorted(list, 1, &stopped, |a, b| a.cmp(b)), Err(EvalError::Canceled));
    }
}
