//! One attempt at a pushdown: compares the copies of all holders, and has each series read on one of them.
//!
//! 1. Each holder finds its copies and summarizes them in groups.
//! 2. The copies of groups that differ between holders are listed.
//! 3. Of series for which no copy is enough, the other copies are fetched for the holder that evaluates them.
//! 4. Each holder reads what `copy_choice` has given to it, and the same series from the blocks of the shared bucket.
//!
//! Steps with nothing to do are left out. If this node has all that is needed, no other one reads anything.

use koios_chunk::InternedList;
use koios_cluster::ownership::replica_placement::write_ring;

use super::copy_choice::{CopyChoice, Wishes};
use super::group_choice::GroupChoice;
use super::rounds::{Attempt, Link, Setback};
use crate::request::copies::{
    BlockShare, CopyAnswer, CopyBits, CopyGroups, CopyStep, GROUP_BITS_MAX, HolderRows, ReadOrder,
};
use crate::request::copy_groups::Grouping;
use crate::request::fragment::FragmentShard;
use crate::request::pushdown::Fallback;
use crate::request::query_trace::SourceCost;
use crate::request::thresholds::Work;
use crate::traits::run_on_pool;

/// Series in a group. A write in progress makes few of such groups differ, and their summaries are small.
const GROUP_SERIES: usize = 32;

/// The result of an attempt: rows, or else series.
#[derive(Default)]
pub(super) struct ReadCopies {
    pub rows: Vec<HolderRows>,
    pub series: Vec<InternedList>,
}

/// Step 4 for each holder, with the sent copies that it evaluates. Fails if a copy would go to none.
fn read_steps(
    mut orders: Vec<Option<ReadOrder>>,
    as_rows: bool,
    sent: &[InternedList],
    choice: &CopyChoice,
) -> Result<Vec<Option<CopyStep>>, Setback> {
    let mut left: usize = sent.iter().map(|list| list.series.len()).sum();
    for (at, order) in orders.iter_mut().enumerate() {
        let Some(order) = order else { continue };
        for list in sent {
            order.additions.append(list.filtered(|series| choice.evaluator_of(series.hash) == Some(at)));
        }
        left -= order.additions.series.len();
    }
    let step = |order: Option<ReadOrder>| Some(CopyStep::Read(Box::new(ReadOrder { as_rows, ..order? })));
    if left == 0 { Ok(orders.into_iter().map(step).collect()) } else { Err(Setback::unexpected()) }
}

impl Attempt<'_> {
    /// Reads each series once. `series` is an estimate of their number.
    pub(super) async fn read(&self, series: usize, wants_rows: bool) -> Result<ReadCopies, Setback> {
        let links = &mut Vec::from_iter(self.holders.nodes.iter().map(|_| Link::default()));
        // If a holder hangs, there must be time left for a result without it. The evaluation may take all the time,
        // because fetching all copies would take longer.
        let half = self.holders.nodes[0].1.scope.timeout / 2;
        let wishes = |summaries: &[CopyGroups]| self.wishes(summaries, wants_rows);
        let compared = tokio::time::timeout(half, self.compare(links, series, &wishes)).await;
        let (groups, choice) = compared.map_err(|_| Setback::declined(Fallback::Node))??;
        let steps = choice.send.iter().map(|bits| (!bits.is_empty()).then(|| CopyStep::Send(bits.clone())));
        let mut sent = self.collect(self.round(links, steps.collect(), false).await?, false)?.series;
        let orders = self.orders(groups, &choice);
        let as_rows =
            wants_rows && orders.iter().enumerate().any(|(at, order)| order.is_some() && !self.is_own(at));
        let additions = if as_rows { std::mem::take(&mut sent) } else { Vec::new() };
        let work = Work::series(additions.iter().map(|list| list.series.len()).sum());
        let steps = self.compute(work, move || read_steps(orders, as_rows, &additions, &choice)).await??;
        let answers = self.round(links, steps, true).await?;
        for ((node, _), _) in self.holders.nodes.iter().zip(&answers).filter(|(_, answer)| answer.is_none()) {
            self.select.trace.add(
                &node.name,
                "pushdown",
                SourceCost { requests: 1, ..SourceCost::default() },
            );
        }
        let mut read = self.collect(answers, as_rows)?;
        read.series.extend(sent);
        Ok(read)
    }

    /// Steps 1 and 2 alone. Returns for each holder whether it is needed, if as few as possible are to be asked.
    pub(super) async fn needed_holders(&self) -> Result<Vec<bool>, Setback> {
        let all = 0..self.holders.nodes.len();
        let links = &mut Vec::from_iter(all.clone().map(|_| Link::default()));
        let wishes = |summaries: &[CopyGroups]| {
            let copies = |at: usize| summaries[at].groups.iter().map(|group| group.copies).sum::<u32>();
            let preferred = all.clone().max_by_key(|at| (copies(*at), self.is_own(*at)));
            Wishes { preferred, spared: None, evaluators: all.clone().collect() }
        };
        let (groups, choice) = self.compare(links, 0, &wishes).await?;
        self.round(links, vec![None; all.len()], true).await?;
        let is_needed =
            |at: usize| [&groups.read, &choice.read, &choice.send].iter().any(|bits| !bits[at].is_empty());
        Ok(all.map(is_needed).collect())
    }

    fn is_own(&self, at: usize) -> bool {
        self.holders.nodes[at].0.name == self.view.me
    }

    pub(super) async fn compute<T: Send + 'static>(
        &self,
        work: Work,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Setback> {
        run_on_pool(self.coordinator.local_querier.pool_for(work), job).await.map_err(Setback::declined)
    }

    /// Who reads the copies that several holders have.
    fn wishes(&self, summaries: &[CopyGroups], wants_rows: bool) -> Wishes {
        let nodes = summaries.len();
        let all = || summaries.iter().flat_map(|summary| &summary.groups);
        let thresholds = &self.coordinator.local_querier.thresholds;
        // Every row or chunk of a series ends up here anyway.
        let is_reduced = wants_rows && self.holders.nodes[0].1.what.partial;
        let is_divided = is_reduced
            && all().map(|group| group.copies as usize).sum::<usize>() > thresholds.undivided_copies_max;
        let (own, readers) = ((0..nodes).find(|at| self.is_own(*at)), self.holders.block_readers());
        Wishes {
            preferred: if is_divided { None } else { own },
            spared: if is_divided && nodes >= thresholds.spared_holders_min { own } else { None },
            evaluators: if readers.is_empty() { (0..nodes).collect() } else { readers },
        }
    }

    /// Steps 1 and 2.
    async fn compare(
        &self,
        links: &mut [Link],
        series: usize,
        wishes: &(dyn Fn(&[CopyGroups]) -> Wishes + Sync),
    ) -> Result<(GroupChoice, CopyChoice), Setback> {
        let (holders, bits) =
            (self.holders, ((series / GROUP_SERIES).max(1).ilog2() as u8).min(GROUP_BITS_MAX));
        let mut blocks = holders.blocks.keys().map(|id| &holders.catalogue.blocks()[id]);
        let has_replicas = !self.select.reader.replica_labels.of_own_series().is_empty()
            || blocks.any(|meta| meta.is_foreign() || meta.resolution() > 0);
        // At time 0 all dead nodes count. What they were given has not moved.
        let find = CopyStep::Find {
            grouping: Grouping::for_ring(bits, &write_ring(self.view, 0)),
            has_replicas,
            selector: self.select.selectors.as_ref().map(|only| only.all().concat()).unwrap_or_default(),
        };
        let summary =
            |answer| if let Some(CopyAnswer::Groups(summary)) = answer { Some(summary) } else { None };
        let answers = self.round(links, vec![Some(find); holders.nodes.len()], false).await?;
        let summaries: Vec<CopyGroups> =
            answers.into_iter().map(summary).collect::<Option<_>>().ok_or_else(Setback::unexpected)?;
        let wishes = wishes(&summaries);
        let groups = GroupChoice::new(&summaries, &wishes);
        let step = |bits: &CopyBits| (!bits.is_empty()).then(|| CopyStep::List(bits.clone()));
        let list = |answer| match answer {
            Some(CopyAnswer::List(list)) => Ok(list),
            Some(_) => Err(Setback::unexpected()),
            None => Ok(Vec::new()),
        };
        let answers = self.round(links, groups.differing.iter().map(step).collect(), false).await?;
        let lists = answers.into_iter().map(list).collect::<Result<Vec<_>, _>>()?;
        let work = Work::series(lists.iter().map(Vec::len).max().unwrap_or(0));
        Ok((groups, self.compute(work, move || CopyChoice::new(&lists, &wishes)).await?))
    }

    /// What each holder reads, if anything. Series that are only in the shared bucket go to those that read it anyway.
    fn orders(&self, groups: GroupChoice, choice: &CopyChoice) -> Vec<Option<ReadOrder>> {
        let mut is_busy = Vec::from_iter(groups.read.iter().map(|bits| !bits.is_empty()));
        choice.evaluators.values().for_each(|holder| is_busy[*holder] = true);
        let mut readers = self.holders.block_readers();
        readers.retain(|at| is_busy[*at] || !is_busy.contains(&true));
        let share = |index: usize| {
            let rest = FragmentShard { index: index as u32, count: readers.len() as u32 };
            let is_exception =
                |&(key, holder): &(&u64, &usize)| rest.contains(*key) != (*holder == readers[index]);
            BlockShare {
                ranges: self.holders.blocks.values().cloned().collect(),
                by_target: groups.by_target,
                taken: groups.taken.clone(),
                rest,
                exceptions: choice.evaluators.iter().filter(is_exception).map(|(key, _)| *key).collect(),
            }
        };
        let order = |(at, groups): (usize, CopyBits)| {
            let (blocks, listed) = (readers.binary_search(&at).ok().map(share), choice.read[at].clone());
            (is_busy[at] || blocks.is_some()).then(|| ReadOrder {
                groups,
                listed,
                blocks,
                ..ReadOrder::default()
            })
        };
        groups.read.into_iter().enumerate().map(order).collect()
    }

    /// The result from the answers to step 3 or 4.
    fn collect(&self, answers: Vec<Option<CopyAnswer>>, as_rows: bool) -> Result<ReadCopies, Setback> {
        let (mut read, micros) = (ReadCopies::default(), self.coordinator.micros_since(self.begun_us));
        for ((node, request), answer) in self.holders.nodes.iter().zip(answers) {
            let blocks = request.scope.blocks.iter().copied().collect();
            let (kind, cost) = match answer {
                None => continue,
                Some(CopyAnswer::Rows(rows)) if as_rows => {
                    let cost = SourceCost::of_rows(&rows.rows, micros);
                    read.rows.push(rows);
                    ("pushdown", cost)
                }
                Some(CopyAnswer::Series(list)) if !as_rows => {
                    let (series, bytes) = (list.series.len() as u64, list.chunk_bytes());
                    read.series.push(list);
                    (
                        request.scope.source_kind(),
                        SourceCost { requests: 1, series, bytes, micros, ..SourceCost::default() },
                    )
                }
                Some(_) => return Err(Setback::unexpected()),
            };
            self.select.trace.add(&node.name, kind, SourceCost { blocks, ..cost });
        }
        Ok(read)
    }
}

#[cfg(test)]
mod tests {
    use koios_model::ReplicaSlot;

    use super::*;

    #[test]
    fn a_sent_copy_without_an_evaluator_ends_the_attempt() {
        let choice = CopyChoice { evaluators: [(1, 0), (2, 1)].into(), ..CopyChoice::default() };
        let is_accepted = |hash| {
            let mut sent = InternedList::default();
            sent.push(&Default::default(), Default::default(), hash, ReplicaSlot(0), 0);
            read_steps(vec![Some(ReadOrder::default()), None], true, &[sent], &choice).is_ok()
        };
        assert_eq!([1, 2, 3].map(is_accepted), [true, false, false]);
    }
}
