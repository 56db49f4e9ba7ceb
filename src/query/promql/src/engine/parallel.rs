//! Evaluates a query on several threads.
//!
//! The sorted series of a per-series expression are divided into row blocks.
//! Helper threads compute blocks in advance. The evaluating thread (the consumer) takes their rows in the order of
//! the series, and itself computes each block that no helper has started. So the result is the same as without
//! helpers, bit for bit, and nothing waits for a thread that has not started.
//!
//! Limits: only a few blocks are computed in advance, and their rows count against the memory limit of the query. A
//! helper thread is returned after every block, so that other queries can use it.

use std::ops::Range;
use std::sync::Arc;

use koios_model::cooperative;
use parking_lot::{Condvar, Mutex};

use crate::api::{EvalError, HelperThreads, MemoryCharge, QueryControl, QueryMemory};
use crate::plan::{PlanNode, QueryPlan};

use super::{Annotations, Ctx, Res, Row, RowSink, SelectInputs, Timeline};

/// Approximate number of cells in all rows of a block: half a megabyte.
const BLOCK_CELLS: usize = 1 << 16;
/// Maximum and minimum number of series in a block.
const BLOCK_SERIES_MAX: usize = 2048;
const BLOCK_SERIES_MIN: usize = 4;
/// Number of blocks that are computed in advance for each helper.
const AHEAD: usize = 2;
/// With fewer blocks, helper threads are not worth their cost.
const BLOCKS_MIN: usize = 4;

/// Samples that a helper collects before it counts them, because all threads use the same counters.
const UNCHARGED_MAX: u64 = 4096;

/// State shared by all threads of an evaluation.
pub(crate) struct SharedEvaluation {
    pub plan: Arc<QueryPlan>,
    pub inputs: Arc<SelectInputs>,
    pub control: QueryControl,
    pub budget: Arc<QueryMemory>,
    pub helpers: Arc<dyn HelperThreads>,
}

/// The series of one select that a context reads.
#[derive(Clone)]
pub(crate) struct SeriesRange {
    pub input: usize,
    pub series: Range<usize>,
}

/// The rows of a block, with the side effects of computing them.
struct RowBlock {
    rows: Vec<Row>,
    _charge: MemoryCharge,
    notes: Annotations,
    read: u64,
    queryable: u64,
}

#[derive(Default)]
enum RowBlockState {
    #[default]
    Open,
    Begun,
    Done(Res<RowBlock>),
}

struct StageState {
    slots: Vec<RowBlockState>,
    /// Number of blocks that the consumer has finished.
    consumed: usize,
    helping: usize,
    over: bool,
}

/// A part of a plan that is evaluated in blocks.
struct ParallelStage {
    shared: Arc<SharedEvaluation>,
    /// Address of the plan node, which identifies it.
    node: usize,
    tl: Timeline,
    input: usize,
    block: usize,
    state: Mutex<StageState>,
    changed: Condvar,
}

/// Ends a stage on drop, also after an error of the consumer.
struct StageGuard<'s>(&'s Arc<ParallelStage>);

impl Drop for StageGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.over = true;
        state.slots.clear();
    }
}

/// Marks a block as failed if it is dropped before its helper has finished.
struct RowBlockGuard<'s> {
    stage: &'s ParallelStage,
    at: usize,
    result: Option<Res<RowBlock>>,
}

impl Drop for RowBlockGuard<'_> {
    fn drop(&mut self) {
        let panicked = || {
            Err(EvalError::exec(
                "internal error while evaluating the query. This is a bug; the log has the details",
            ))
        };
        let result = self.result.take().unwrap_or_else(panicked);
        let mut state = self.stage.state.lock();
        if let Some(slot) = state.slots.get_mut(self.at) {
            *slot = RowBlockState::Done(result);
        }
        state.helping -= 1;
        self.stage.changed.notify_all();
    }
}

impl Ctx<'_> {
    /// Evaluates a node with the help of other threads. Returns false when the node cannot be divided into blocks.
    pub(super) fn parallel_rows(&self, node: &PlanNode, tl: &Timeline, sink: RowSink<'_>) -> Res<bool> {
        let Some(shared) = self.shared.as_ref().filter(|_| self.part.is_none()) else { return Ok(false) };
        let Some(input) = node.only_input() else { return Ok(false) };
        let series = self.inputs[input].len();
        let given = shared.helpers.block_series();
        let usual = (BLOCK_CELLS / tl.n.max(1)).clamp(BLOCK_SERIES_MIN, BLOCK_SERIES_MAX);
        let block = given.unwrap_or(usual).max(1);
        let blocks = series.div_ceil(block);
        if blocks < given.map_or(BLOCKS_MIN, |_| 2) || shared.helpers.max_jobs() == 0 {
            return Ok(false);
        }
        let slots = (0..blocks).map(|_| RowBlockState::Open).collect();
        let stage = Arc::new(ParallelStage {
            shared: shared.clone(),
            node: std::ptr::from_ref(node).addr(),
            tl: *tl,
            input,
            block,
            state: Mutex::new(StageState { slots, consumed: 0, helping: 0, over: false }),
            changed: Condvar::new(),
        });
        let _consumer = StageGuard(&stage);
        for at in 0..blocks {
            stage.call_helpers();
            self.control.check()?;
            match stage.take(at) {
                None => {
                    let ctx = self.for_series_range(stage.part(at));
                    ctx.raw_rows(node, tl, sink)?;
                    self.merge_stats(ctx.notes, ctx.samples_read.get(), ctx.samples_queryable.get());
                }
                Some(done) => {
                    let block = done?;
                    self.merge_stats(block.notes, block.read, block.queryable);
                    block.rows.into_iter().try_for_each(&mut *sink)?;
                }
            }
            stage.state.lock().consumed = at + 1;
        }
        Ok(true)
    }

    fn merge_stats(&self, notes: Annotations, read: u64, queryable: u64) {
        self.notes.merge(notes);
        self.samples_read.set(self.samples_read.get() + read);
        self.samples_queryable.set(self.samples_queryable.get() + queryable);
    }

    /// A context that reads only some of the series.
    fn for_series_range(&self, part: SeriesRange) -> Ctx<'_> {
        let mut ctx = Ctx::new(self.plan, self.inputs.clone(), self.control, self.budget.clone());
        ctx.part = Some(part);
        ctx
    }
}

impl ParallelStage {
    fn part(&self, at: usize) -> SeriesRange {
        let end = self.shared.inputs[self.input].len();
        SeriesRange { input: self.input, series: at * self.block..((at + 1) * self.block).min(end) }
    }

    /// Returns the rows of a block, or `None` if nobody has started it. The caller must then compute it.
    fn take(&self, at: usize) -> Option<Res<RowBlock>> {
        loop {
            let was = std::mem::replace(&mut self.state.lock().slots[at], RowBlockState::Begun);
            match was {
                RowBlockState::Open => return None,
                RowBlockState::Done(block) => return Some(block),
                // The helper may need the processor of this thread.
                RowBlockState::Begun => cooperative::blocking(|| {
                    let mut state = self.state.lock();
                    let begun = |s: &mut StageState| matches!(s.slots[at], RowBlockState::Begun);
                    self.changed.wait_while(&mut state, begun);
                }),
            }
        }
    }

    /// Requests as many helpers as there are blocks for.
    fn call_helpers(self: &Arc<Self>) {
        let most = self.shared.helpers.max_jobs();
        let missing = {
            let mut state = self.state.lock();
            let ahead = (state.consumed + 1 + AHEAD * most).min(state.slots.len());
            let open = (state.consumed + 1..ahead)
                .filter(|i| matches!(state.slots[*i], RowBlockState::Open))
                .count();
            let missing = open.min(most.saturating_sub(state.helping));
            state.helping += missing;
            missing
        };
        for _ in 0..missing {
            let called = HelperRequest(Some(self.clone()));
            self.shared.helpers.spawn(Box::new(move || called.help()));
        }
    }

    /// Takes the first block that nobody has started and that is not too far ahead of the consumer.
    fn begin(&self) -> Option<usize> {
        let mut state = self.state.lock();
        if state.over {
            return None;
        }
        let ahead = (state.consumed + 1 + AHEAD * self.shared.helpers.max_jobs()).min(state.slots.len());
        let at = (state.consumed..ahead).find(|i| matches!(state.slots[*i], RowBlockState::Open))?;
        state.slots[at] = RowBlockState::Begun;
        Some(at)
    }

    fn compute(&self, at: usize) -> Res<RowBlock> {
        let s = &*self.shared;
        let node = s.plan.root.find(&|n| std::ptr::from_ref(n).addr() == self.node);
        let node = node.expect("BUG: a node of another plan");
        let mut ctx = Ctx::new(&s.plan, s.inputs.clone(), &s.control, s.budget.clone());
        ctx.part = Some(self.part(at));
        let mut rows = Vec::new();
        let (mut charge, mut uncharged) = (s.budget.charge(), 0);
        ctx.raw_rows(node, &self.tl, &mut |row| {
            uncharged += row.col.sample_count();
            rows.push(row);
            if uncharged < UNCHARGED_MAX { Ok(()) } else { charge.add(std::mem::take(&mut uncharged)) }
        })?;
        charge.add(uncharged)?;
        let (read, queryable) = (ctx.samples_read.get(), ctx.samples_queryable.get());
        Ok(RowBlock { rows, _charge: charge, notes: ctx.notes, read, queryable })
    }
}

/// A request for a helper. When it is dropped without having run, the helper is no longer counted.
struct HelperRequest(Option<Arc<ParallelStage>>);

impl HelperRequest {
    fn help(mut self) {
        let Some(stage) = self.0.take() else { return };
        let Some(at) = stage.begin() else {
            stage.state.lock().helping -= 1;
            return;
        };
        let mut begun = RowBlockGuard { stage: &stage, at, result: None };
        begun.result = Some(stage.compute(at));
        drop(begun);
        stage.call_helpers();
    }
}

impl Drop for HelperRequest {
    fn drop(&mut self) {
        if let Some(stage) = &self.0 {
            stage.state.lock().helping -= 1;
        }
    }
}
