//! What a holder tells the coordinator of its copies: a summary of each group, or a list.

use hashbrown::HashMap;
use koios_chunk::{CopyContent, SeriesCopy, TARGET_LABELS};
use koios_model::cooperative;

use crate::leaf::fragment_reader::{BlockRead, StopReason};
use crate::leaf::head_copies::{HeldCopies, declined};
use crate::request::copies::{CopyBits, CopyGroups, GroupSummary, ListedCopy};
use crate::request::copy_groups::Grouping;
use crate::request::error::QueryError;

/// Memory that listing a copy takes, bytes.
const LISTED_BYTES: u64 = 3 * size_of::<ListedCopy>() as u64 + 16;
/// Series are grouped by their targets if more than one in this many are known to be scraped.
const SCRAPED_SHARE: usize = 16;

/// The digest of two copies together; 0 if one is not known.
fn sum(a: u64, b: u64) -> u64 {
    if a == 0 || b == 0 { 0 } else { a.wrapping_add(b) }
}

impl BlockRead {
    /// The group of each row of the table.
    pub(super) fn groups(&self, by_target: bool, grouping: &Grouping) -> Vec<u16> {
        let rows = self.table.rows.iter();
        if by_target {
            rows.map(|row| row.target).collect()
        } else {
            grouping.compute_groups(&Vec::from_iter(rows.map(|row| row.key)))
        }
    }

    /// As `FoundSeries::describe`, with positions in the table.
    fn describe(
        &self,
        wanted: &dyn Fn(usize) -> bool,
        visit: &mut dyn FnMut(usize, SeriesCopy),
    ) -> Result<(), StopReason> {
        let block = self.block.block();
        let mut refs = Vec::new();
        for (at, row) in self.wanted_rows().filter(|(at, _)| wanted(*at)) {
            cooperative::yield_now();
            block
                .index()
                .chunks_in_range(row.number, self.range.0, self.range.1, &mut refs)
                .map_err(declined)?;
            if !block.is_deleted(row.number, &refs) {
                visit(at, row.describe(block, &refs).map_err(declined)?);
            }
        }
        Ok(())
    }
}

impl HeldCopies {
    /// Calls `visit` with the position, the start of the block if any, and the description of each wanted copy that has samples.
    fn describe(
        &self,
        wanted: &dyn Fn(usize) -> bool,
        mut visit: impl FnMut(usize, i64, ListedCopy),
    ) -> Result<(), StopReason> {
        let keys = self.found.keys();
        self.found.describe(wanted, &mut |at, copy| {
            visit(at, 0, ListedCopy { key: keys[at], is_in_blocks: false, copy })
        });
        self.blocks_by_position().try_for_each(|(first, read)| {
            let start = read.block.block().meta().min_time;
            read.describe(&|at| wanted(first + at), &mut |at, copy| {
                visit(
                    first + at,
                    start,
                    ListedCopy { key: read.table.rows[at].key, is_in_blocks: true, copy },
                );
            })
        })
    }

    /// Each of `in_blocks`, after the position of its first row.
    pub(super) fn blocks_by_position(&self) -> impl Iterator<Item = (usize, &BlockRead)> {
        self.in_blocks.iter().scan(self.found.keys().len(), |next, read| {
            Some((std::mem::replace(next, *next + read.rows.len()), read))
        })
    }

    /// Whether the copies are grouped by their targets. Either way gives the right result.
    fn are_scraped(&self) -> bool {
        // Blocks do not tell.
        let is_scraped = self.found.scraped() * SCRAPED_SHARE > self.found.keys().len();
        let reader = &self.sample_reader;
        let splits_replicas =
            reader.replica_labels.names.iter().any(|name| TARGET_LABELS.contains(&name.as_str()));
        is_scraped && !reader.keep_replicas && !splits_replicas
    }

    /// Summarizes all copies.
    pub(super) fn summarize(&mut self) -> Result<CopyGroups, StopReason> {
        let (by_target, found) = (self.are_scraped(), &self.found);
        let mut groups = if by_target {
            found.targets()
        } else {
            self.grouping.groups(found.keys(), |function, class_of| found.classes(function, class_of))
        };
        groups.extend(self.in_blocks.iter().flat_map(|read| read.groups(by_target, &self.grouping)));
        let (mut summaries, mut summarized) = (Vec::<GroupSummary>::new(), vec![None; groups.len()]);
        // For each group its position in `summaries`, if it is there.
        let mut positions = vec![0u16; 1 + usize::from(groups.iter().copied().max().unwrap_or(0))];
        let mut decoded = HashMap::new();
        self.describe(&|_| true, |at, _, ListedCopy { copy, .. }| {
            if copy.content.grid.is_some_and(|grid| !grid.is_full) {
                decoded.insert(at, copy);
            }
            let (group, position) = (groups[at], &mut positions[usize::from(groups[at])]);
            if summaries.get(usize::from(*position)).is_none_or(|summary| summary.group != group) {
                *position = summaries.len() as u16;
                summaries.push(GroupSummary { group, copies: 0, digest: 1 });
            }
            let summary = &mut summaries[usize::from(*position)];
            summary.copies += 1;
            summary.digest = sum(summary.digest, copy.content.digest);
            summarized[at] = Some(group);
        })?;
        self.reader.memory.add(decoded.allocation_size() as u64).map_err(QueryError::from)?;
        (self.groups, self.decoded) = (summarized, decoded);
        Ok(CopyGroups { by_target, groups: summaries })
    }

    /// Whether the copy at a position was summarized in one of these groups.
    #[inline]
    pub(super) fn is_in(&self, groups: &CopyBits, at: usize) -> bool {
        self.groups[at].is_some_and(|group| groups.has(group.into()))
    }

    /// Lists the copies of some groups.
    pub(super) fn list(&mut self, groups: &CopyBits) -> Result<Vec<ListedCopy>, StopReason> {
        let count = (0..self.groups.len()).filter(|at| self.is_in(groups, *at)).count();
        self.reader.memory.add(LISTED_BYTES * count as u64).map_err(QueryError::from)?;
        let (mut all, mut list) = (Vec::with_capacity(count), Vec::new());
        let wanted = |at| self.is_in(groups, at) && !self.decoded.contains_key(&at);
        self.describe(&wanted, |at, start, listed| all.push((listed, at as u32, start)))?;
        for (&at, &copy) in self.decoded.iter().filter(|(at, _)| self.is_in(groups, **at)) {
            all.push((ListedCopy { key: self.found.keys()[at], is_in_blocks: false, copy }, at as u32, 0));
        }
        // Blocks of other times stay apart, so that a gap in one does not make the chunks of all travel.
        let entry = |(listed, _, start): &(ListedCopy, u32, i64)| {
            (listed.key, listed.is_in_blocks, listed.copy.slot, *start)
        };
        all.sort_unstable_by_key(entry);
        self.listed.clear();
        for parts in all.chunk_by(|a, b| entry(a) == entry(b)) {
            let mut whole = parts[0].0;
            for (ListedCopy { copy, .. }, ..) in &parts[1..] {
                let digest = sum(whole.copy.content.digest, copy.content.digest);
                whole.copy.content = CopyContent { digest, grid: None };
            }
            self.listed.extend(parts.iter().map(|(_, at, _)| (*at, list.len() as u32)));
            list.push(whole);
        }
        Ok(list)
    }
}
