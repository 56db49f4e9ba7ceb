//! One attempt at a pushdown: compares the copies of all holders, and has each series read on one of them.
//!
//! 1. Each holder finds its copies and summarizes them in groups, or lists them.
//! 2. The copies of groups that differ between holders are listed.
//! 3. Of series for which no copy is enough, the other copies are fetched for the holder that evaluates them.
//! 4. Each holder reads what `copy_choice` has given to it.
//!
//! Steps with nothing to do are left out. If this node has all that is needed, no other one reads anything.

use koios_chunk::Window;
use koios_promql::PushdownRows;

use super::copy_choice::{CopyChoice, Wishes, choose_copies};
use super::group_choice::GroupChoice;
use super::rounds::{Attempt, Link, Setback};
use crate::request::copies::{
    CopyAnswer, CopyChunks, CopyList, CopyStep, GROUP_BITS_MAX, ReadForm, ReadOrder,
};
use crate::request::copy_summary::CopyGroups;
use crate::request::fragment::FragmentResponse;
use crate::request::query_trace::SourceCost;
use crate::traits::run_on_pool;

/// Series in a group. A write in progress makes few of such groups differ, and their summaries are small.
const GROUP_SERIES: usize = 32;
/// Fewer scraped series are listed at once, because nearly always some of their groups have to be listed in one more step.
const BY_TARGET_SERIES_MIN: usize = 2000;
/// With up to this many copies on all nodes, this node evaluates those that it has itself: that costs less than asking.
const UNDIVIDED_COPIES_MAX: usize = 30_000;
/// With this many holders, asking them is about as much work as the share of one. So this node takes none.
const SPARED_HOLDERS_MIN: usize = 8;

/// The result of an attempt.
pub(super) enum ReadCopies {
    Rows(Vec<PushdownRows>),
    Series(Vec<FragmentResponse>),
}

/// What was learned about the copies of all holders.
struct Comparison {
    groups: GroupChoice,
    /// For each holder its copies in the other groups.
    lists: Vec<CopyList>,
    wishes: Wishes,
}

impl Attempt<'_> {
    /// Reads each series once. `series` is an estimate of their number.
    pub(super) async fn read(
        &self,
        window: Window,
        series: usize,
        wants_rows: bool,
    ) -> Result<ReadCopies, Setback> {
        let links = &mut Vec::from_iter(self.holders.nodes.iter().map(|_| Link::default()));
        let Comparison { groups, lists, wishes } = self.compare(links, series, wants_rows).await?;
        let choice = if lists.iter().all(|list| list.copies.is_empty()) {
            CopyChoice::new(lists.len())
        } else {
            let pool = &*self.coordinator.local_querier.pool;
            run_on_pool(pool, move || choose_copies(&window, &lists, wishes))
                .await
                .map_err(Setback::declined)?
        };
        if groups.copies + choice.series > self.select.series_max {
            return Err(Setback::declined("there may be too many series"));
        }
        let additions = self.fetch_additions(links, &choice).await?;
        let reads = groups.read.into_iter().zip(choice.read).zip(additions);
        let orders: Vec<ReadOrder> = reads
            .map(|((groups, listed), additions)| ReadOrder {
                groups,
                listed,
                additions,
                form: ReadForm::Rows,
            })
            .collect();
        let is_idle = |order: &ReadOrder| order.groups.is_empty() && order.listed.is_empty();
        let is_all_here = |(at, order): (usize, &ReadOrder)| {
            if self.is_own(at) { order.additions.is_empty() } else { is_idle(order) }
        };
        let as_rows = wants_rows && !orders.iter().enumerate().all(is_all_here);
        let step = |(at, order): (usize, ReadOrder)| {
            let form = if self.is_own(at) { ReadForm::Lazy } else { ReadForm::Chunks };
            (!is_idle(&order))
                .then(|| CopyStep::Read(if as_rows { order } else { ReadOrder { form, ..order } }))
        };
        let answers = self.round(links, orders.into_iter().enumerate().map(step).collect(), true).await?;
        self.collect(answers, as_rows)
    }

    fn is_own(&self, at: usize) -> bool {
        self.holders.nodes[at].0.name == self.view.me
    }

    /// Steps 1 and 2.
    async fn compare(
        &self,
        links: &mut [Link],
        series: usize,
        wants_rows: bool,
    ) -> Result<Comparison, Setback> {
        let bits = ((series / GROUP_SERIES).max(1).ilog2() as u8).min(GROUP_BITS_MAX);
        let by_target = series >= BY_TARGET_SERIES_MIN && !self.holders.has_shards;
        let find = CopyStep::Find { pushed: self.holders.grouping(self.view, bits), by_target };
        let (mut summaries, mut lists) = (Vec::new(), Vec::new());
        for answer in self.round(links, vec![Some(find); self.holders.nodes.len()], false).await? {
            let (summary, list) = match answer {
                Some(CopyAnswer::Groups(summary)) => (summary, CopyList::default()),
                Some(CopyAnswer::List(list)) => (CopyGroups::default(), list),
                _ => return Err(Setback::unexpected()),
            };
            summaries.push(summary);
            lists.push(list);
        }
        let listed: usize = lists.iter().map(|list| list.copies.len()).sum();
        let counted =
            |summary: &CopyGroups| summary.groups.iter().map(|group| group.copies as usize).sum::<usize>();
        let summarized: usize = summaries.iter().map(counted).sum();
        // Every row or chunk of a series ends up here anyway.
        let is_reduced = wants_rows && self.holders.nodes[0].1.what.partial;
        let is_divided = is_reduced && listed + summarized > UNDIVIDED_COPIES_MAX;
        let own = (0..lists.len()).find(|at| self.is_own(*at));
        let wishes = Wishes {
            preferred: own.filter(|_| !is_divided),
            spared: own.filter(|_| is_divided && lists.len() >= SPARED_HOLDERS_MIN),
            gathers: wants_rows,
        };
        let has_only_shards =
            self.holders.has_shards && self.holders.others == 0 && summaries.iter().all(|s| !s.has_head);
        let groups = match listed {
            0 if has_only_shards => GroupChoice::all_read(&summaries),
            0 => GroupChoice::new(&summaries, wishes),
            _ => GroupChoice::all_listed(&summaries),
        };
        let step = |s: &CopyGroups| {
            let has_copies = s.groups.iter().filter(|summary| summary.copies > 0);
            let mut own = has_copies
                .map(|summary| usize::from(summary.group))
                .filter(|g| groups.differing.has(*g))
                .peekable();
            own.peek().is_some().then(|| CopyStep::List(own.collect()))
        };
        let answers = self.round(links, summaries.iter().map(step).collect(), false).await?;
        for (list, answer) in lists.iter_mut().zip(answers) {
            match answer {
                Some(CopyAnswer::List(more)) => *list = more,
                Some(_) => return Err(Setback::unexpected()),
                None => {}
            }
        }
        Ok(Comparison { groups, lists, wishes })
    }

    /// Step 3. Returns the additions for each holder.
    async fn fetch_additions(
        &self,
        links: &mut [Link],
        choice: &CopyChoice,
    ) -> Result<Vec<Vec<CopyChunks>>, Setback> {
        let steps = choice.send.iter().map(|bits| (!bits.is_empty()).then(|| CopyStep::Send(bits.clone())));
        let answers = self.round(links, steps.collect(), false).await?;
        let mut additions = vec![Vec::new(); answers.len()];
        for ((node, request), answer) in self.holders.nodes.iter().zip(answers) {
            let Some(answer) = answer else { continue };
            let CopyAnswer::Chunks(copies) = answer else { return Err(Setback::unexpected()) };
            let bytes =
                copies.iter().flat_map(|copy| &copy.chunks).map(|chunk| chunk.data.len() as u64).sum();
            let cost =
                SourceCost { requests: 1, series: copies.len() as u64, bytes, ..SourceCost::default() };
            self.select.trace.add(&node.name, request.scope.source_kind(), cost);
            for copy in copies {
                additions[*choice.evaluators.get(&copy.hash).ok_or_else(Setback::unexpected)?].push(copy);
            }
        }
        Ok(additions)
    }

    /// The result from the answers to step 4.
    fn collect(&self, answers: Vec<Option<CopyAnswer>>, as_rows: bool) -> Result<ReadCopies, Setback> {
        let (mut rows, mut responses) = (Vec::new(), Vec::new());
        let micros = self.coordinator.micros_since(self.begun_us);
        for ((node, request), answer) in self.holders.nodes.iter().zip(answers) {
            let (kind, cost) = match answer {
                None => ("pushdown", SourceCost::of_rows(&[], micros)),
                Some(CopyAnswer::Rows(parts)) if as_rows => {
                    let cost = SourceCost::of_rows(&parts, micros);
                    rows.extend(parts);
                    ("pushdown", cost)
                }
                Some(CopyAnswer::Series(response)) if !as_rows => {
                    let cost = SourceCost::of_response(&response, micros);
                    responses.push(*response);
                    (request.scope.source_kind(), cost)
                }
                Some(_) => return Err(Setback::unexpected()),
            };
            let blocks = request.scope.blocks.iter().copied().collect();
            self.select.trace.add(&node.name, kind, SourceCost { blocks, ..cost });
        }
        Ok(if as_rows { ReadCopies::Rows(rows) } else { ReadCopies::Series(responses) })
    }
}
