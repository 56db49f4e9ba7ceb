//! Evaluates a query over partitions: sets of series that differ from each other in some labels, as those of sites do.
//!
//! This is the pushdown one level up. A part may then also have joins, subqueries and aggregations, as long as these keep
//! the partitions apart. Within a partition, smaller parts may have been pushed down to its nodes.

use std::sync::Arc;

use koios_model::Labels;

use super::pushdown::{find, merge_parts};
use super::{Ctx, Res};
use crate::api::{
    EvalError, HelperThreads, MemoryCharge, PushdownParts, PushdownRows, QueryControl, QueryOutput, SeriesSet,
};
use crate::plan::{Consumer, Part, PlanNode, QueryPlan};

/// How a plan is evaluated over partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Partitioning {
    /// No two partitions have series that agree in all of these labels.
    pub names: Vec<String>,
    /// For each part, its depth in the plan and how its rows are used. Equal in all programs that mean the same parts.
    pub parts: Vec<u32>,
    /// For each select, whether a part reads it.
    pub is_inside: Vec<bool>,
    /// For each select, whether the rest of the plan needs its series of all partitions.
    pub is_outside: Vec<bool>,
}

/// What an evaluation reads.
#[derive(Default)]
pub struct QueryInputs {
    /// The series of each select. Empty for those that only evaluated parts read.
    pub series: Vec<Box<dyn SeriesSet>>,
    /// The parts that nodes have evaluated, with the result of each node.
    pub pushed: Vec<(PushdownParts, Vec<Vec<PushdownRows>>)>,
}

impl Ctx<'_> {
    /// The rows of a part for the series of this partition. `None` if they cannot be combined with those of others.
    fn partition_rows(&self, part: &Part<'_>, charge: &mut MemoryCharge) -> Res<Option<PushdownRows>> {
        let given = part.node.leading_nodes().find_map(|node| self.precomputed(node));
        let Some(select) = part.node.leading_nodes().find_map(PlanNode::as_select) else { return Ok(None) };
        let input = &self.inputs[select.input];
        let mut reader = input.set.reader(None);
        self.part_rows(part, charge, &mut |row| -> Res<Labels> {
            let number =
                row.series.ok_or_else(|| EvalError::unreadable("a row has lost its series"))? as usize;
            given
                .map_or_else(|| reader.labels(input.position(number)), |given| Ok(given.keys[number].clone()))
        })
    }
}

impl QueryPlan {
    /// Whether each series of the result comes only from series with its own value of a label.
    pub fn keeps_apart(&self, name: &str) -> bool {
        self.with_stack(|| Ok(self.root.is_local(&[name.to_owned()]))).unwrap_or(false)
    }

    /// The largest parts that can be evaluated apart for series that differ in the labels `names`.
    pub fn partitioning(&self, names: Vec<String>) -> Partitioning {
        let found = self.with_stack(|| {
            let (parts, outside) = self.parts(|node| node.is_separable(&names));
            let [mut is_inside, mut is_outside] = [(); 2].map(|()| vec![false; self.selects.len()]);
            parts.iter().for_each(|part| part.node.each_select(&mut |select| is_inside[select.input] = true));
            outside.iter().for_each(|node| node.each_select(&mut |select| is_outside[select.input] = true));
            let number = |part: &Part<'_>| match part.consumer {
                Consumer::Lookup => 5 * part.depth,
                Consumer::Rows => 5 * part.depth + 1 + u32::from(part.is_ordered),
                Consumer::Partial(_) => 5 * part.depth + 3 + u32::from(part.is_ordered),
            };
            Ok(Partitioning { parts: parts.iter().map(number).collect(), names, is_inside, is_outside })
        });
        found.unwrap_or_default()
    }

    /// The rows of each part for the series of one partition. `None` if they cannot be combined with those of others.
    ///
    /// # Errors
    /// See `EvalError`. Only an evaluation over all series tells whether the query fails, and with which text.
    pub fn evaluate_partition(
        self: &Arc<Self>,
        inputs: QueryInputs,
        names: &[String],
        control: &QueryControl,
        helpers: Arc<dyn HelperThreads>,
    ) -> Result<Option<Vec<PushdownRows>>, EvalError> {
        self.with_stack(|| {
            let mut ctx = self.context(inputs, control, helpers)?;
            for given in &mut ctx.given {
                given
                    .rows
                    .get_mut()
                    .iter_mut()
                    .flatten()
                    .zip(0..)
                    .for_each(|((row, _), number)| row.series = Some(number));
            }
            let (parts, _) = self.parts(|node| node.is_separable(names));
            let (shared, mut charge, mut all) = (ctx.shared.take(), ctx.budget.charge(), Vec::new());
            for part in parts {
                ctx.reads_all_labels = part.sends_further_labels();
                ctx.shared = shared.clone().filter(|_| !ctx.reads_all_labels);
                ctx.partition_part = Some(part.node);
                all.push(ctx.partition_rows(&part, &mut charge)?);
            }
            Ok(all.into_iter().collect())
        })
    }

    /// Like `evaluate_parallel`, with the result of `evaluate_partition` for each partition. Without any, all is
    /// computed from `inputs`.
    ///
    /// # Errors
    /// As `evaluate_parallel`.
    pub fn evaluate_partitions(
        self: &Arc<Self>,
        inputs: QueryInputs,
        names: &[String],
        partitions: Vec<Vec<PushdownRows>>,
        control: &QueryControl,
        helpers: Arc<dyn HelperThreads>,
    ) -> Result<QueryOutput, EvalError> {
        self.with_stack(|| {
            let mut ctx = self.context(inputs, control, helpers)?;
            if !partitions.is_empty() {
                ctx.given.extend(merge_parts(&self.parts(|node| node.is_separable(names)).0, partitions)?);
            }
            let is_reduced = ctx.given.iter().any(|rows| rows.is_reduced);
            match ctx.output() {
                Err(EvalError::Execution(text)) if is_reduced => Err(EvalError::Source(text)),
                output => output,
            }
        })
    }

    fn context<'a>(
        self: &'a Arc<Self>,
        inputs: QueryInputs,
        control: &'a QueryControl,
        helpers: Arc<dyn HelperThreads>,
    ) -> Res<Ctx<'a>> {
        let mut given = Vec::new();
        for (what, rows) in inputs.pushed {
            let unknown = || EvalError::exec("rows for parts that the plan does not have");
            given.extend(merge_parts(&find(self, &what).ok_or_else(unknown)?, rows)?);
        }
        Ok(Ctx { given, ..Ctx::for_sets(self, inputs.series, control)? }.with_helpers(self.clone(), helpers))
    }
}
