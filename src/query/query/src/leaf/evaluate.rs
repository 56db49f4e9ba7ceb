//! The last step of a pushdown on a holder: reads the copies that the coordinator has chosen, as rows or as chunks.
//!
//! Series that are one copy in the head are evaluated with their interned labels. Only those that have to be merged, with
//! blocks or with the copies of other nodes, become a list.

use hashbrown::{HashMap, HashSet};
use koios_chunk::{InternedList, SeriesChunks};
use koios_promql::SeriesSet;

use crate::leaf::chosen_copies::ChosenCopies;
use crate::leaf::head_copies::{HeldCopies, declined};
use crate::request::copies::{CopyAnswer, CopyChunks, ReadForm, ReadOrder};
use crate::request::error::QueryError;
use crate::request::fragment::FragmentResponse;
use crate::request::fragment_limits::{FragmentLimits, FragmentSize};
use crate::samples::head_series::{HeadSeries, sorted_list};
use crate::samples::merge::MergedList;
use crate::samples::sample_reader::SampleReader;
use crate::traits::CancelFlag;

impl HeldCopies {
    /// Reads what was chosen. No other step can follow.
    pub(super) fn read(
        &mut self,
        order: ReadOrder,
        limits: &FragmentLimits,
        stop: &CancelFlag,
    ) -> Result<CopyAnswer, QueryError> {
        let chosen = self.choose(&order.groups, &order.listed);
        let merged =
            if order.form == ReadForm::Rows { self.merged_series(&order, &chosen) } else { HashSet::new() };
        let is_merged = |at: usize| !merged.is_empty() && merged.contains(&self.hash(at));
        let head = self.read_head(&chosen, |at| !is_merged(at))?;
        let mut series = Vec::new();
        if !merged.is_empty() {
            series = sorted_list(self.read_head(&chosen, is_merged)?, &self.memory)?;
        }
        let blocks = (self.in_head()..).zip(std::mem::take(&mut self.in_blocks));
        series.extend(blocks.filter_map(|(at, series)| chosen.has(at).then_some(series)));
        add_copies(&mut series, order.additions)?;

        let mut size = FragmentSize::default();
        head.series.iter().for_each(|one| size.add(head.chunks_of(one)));
        series.iter().for_each(|one| size.add(&one.chunks));
        size.check(&self.request.scope, limits)?;
        let is_as_stored = self.request.tenant.as_ref().is_none_or(|scope| scope.is_default());
        let head = if order.form == ReadForm::Chunks || !is_as_stored {
            series.extend(sorted_list(head, &self.memory)?);
            InternedList::default()
        } else {
            head
        };
        if order.form == ReadForm::Rows {
            return self.rows(head, series, stop);
        }
        Ok(CopyAnswer::Series(Box::new(FragmentResponse { series, head, ..FragmentResponse::default() })))
    }

    /// The hashes of the chosen series that are more than one copy in the head.
    fn merged_series(&self, order: &ReadOrder, chosen: &ChosenCopies) -> HashSet<u64> {
        let hash = |at: usize| chosen.has(at).then(|| self.hash(at));
        let mut merged: HashSet<u64> = (self.in_head()..self.len()).filter_map(hash).collect();
        merged.extend(order.additions.iter().map(|copy| copy.hash));
        let mut before = None;
        let listed = self.listed.iter().filter_map(|at| hash(*at as usize));
        merged.extend(listed.filter(|hash| before.replace(*hash) == Some(*hash)));
        merged
    }

    /// Evaluates the part over the series of `head` and over the others. No series may be in both.
    fn rows(
        &self,
        head: InternedList,
        mut series: Vec<SeriesChunks>,
        stop: &CancelFlag,
    ) -> Result<CopyAnswer, QueryError> {
        let counted_by = self.plan.selects()[self.request.what.input].counted_by().map(<[String]>::to_vec);
        let reader =
            SampleReader { tenants: self.request.tenant.clone(), counted_by, ..SampleReader::default() };
        let mut sets: Vec<Box<dyn SeriesSet>> = Vec::new();
        match HeadSeries::new(head, &reader) {
            Ok(head) => sets.push(Box::new(head)),
            Err(head) => series.extend(sorted_list(head, &self.memory)?),
        }
        sets.push(Box::new(MergedList::new(vec![series], reader)));
        let (control, mut parts) = (stop.control(self.memory.clone()), Vec::new());
        for set in sets.into_iter().filter(|set| !set.is_empty()) {
            match self.plan.evaluate_part(&self.request.what, set, &control)? {
                Some(rows) => parts.push(rows),
                None => return Ok(CopyAnswer::Indivisible),
            }
        }
        Ok(CopyAnswer::Rows(parts))
    }
}

/// Adds the copies of other nodes to a list, with the labels of the series there that has the same hash.
fn add_copies(series: &mut Vec<SeriesChunks>, additions: Vec<CopyChunks>) -> Result<(), QueryError> {
    if additions.is_empty() {
        return Ok(());
    }
    let mut by_hash: HashMap<u64, usize> = HashMap::with_capacity(series.len());
    for (at, SeriesChunks { labels, .. }) in series.iter().enumerate() {
        if by_hash.insert(labels.hash64(), at).is_some_and(|other| series[other].labels != *labels) {
            return Err(declined("two series have the same hash"));
        }
    }
    let placed = additions.into_iter().map(|copy| Some((*by_hash.get(&copy.hash)?, copy)));
    let mut placed: Vec<_> = placed.collect::<Option<_>>().ok_or_else(|| declined("a series was removed"))?;
    // Sorted runs are cheap to merge.
    placed.sort_unstable_by_key(|(at, _)| *at);
    for (at, CopyChunks { slot, chunks, .. }) in placed {
        series.push(SeriesChunks { labels: series[at].labels.clone(), slot, chunks });
    }
    Ok(())
}
