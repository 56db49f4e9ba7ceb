//! Evaluates an aggregation in shards, side by side. Series are fetched once and divided by the hash of their group, so
//! each group has the same rows in the same order as without shards.

use futures::future::try_join_all;
use koios_model::{Labels, SampleColumns};
use koios_promql::{
    EvalError, HelperThreads, QueryControl, QueryOutput, QueryStats, QueryValue, SeriesReader, SeriesSet,
};
use koios_store::SeriesShard;
use std::sync::Arc;

use crate::coordinator::prepared_query::RunningQuery;
use crate::coordinator::querier::Querier;
use crate::request::error::QueryError;
use crate::stats::count;

impl Querier {
    /// `shard` has the labels of `QueryPlan::shard_labels`.
    pub(super) async fn evaluate_shards(
        &self,
        run: &RunningQuery,
        series: Arc<dyn SeriesSet>,
        shard: SeriesShard,
        control: QueryControl,
        helpers: Arc<dyn HelperThreads>,
    ) -> Result<QueryOutput, QueryError> {
        count(&self.coordinator.stats.sharded);
        let lists = self.run_on_pool(move || divide(&series, &shard)).await??;
        let evaluations = lists.into_iter().map(|list| {
            let (plan, control, helpers) = (run.plan.clone(), control.clone(), helpers.clone());
            let work = self.run_on_pool(move || {
                plan.evaluate_parallel(vec![Box::new(list)], Vec::new(), &control, helpers)
            });
            async move { Ok::<_, QueryError>(work.await??) }
        });
        let outputs = try_join_all(evaluations).await?;
        let output = self.run_on_pool(move || join(outputs)).await?;
        if output.stats.samples_peak > run.params.limits.samples_max {
            Err(EvalError::TooManySamples.into())
        } else {
            Ok(output)
        }
    }
}

/// The series of one shard.
struct ShardSeries {
    all: Arc<dyn SeriesSet>,
    /// Positions in `all`, ascending.
    positions: Vec<usize>,
}

struct ShardReader<'a> {
    all: Box<dyn SeriesReader + 'a>,
    positions: &'a [usize],
}

impl SeriesSet for ShardSeries {
    fn len(&self) -> usize {
        self.positions.len()
    }

    fn is_sorted(&self) -> bool {
        self.all.is_sorted()
    }

    fn compare(&self, a: usize, b: usize) -> std::cmp::Ordering {
        self.all.compare(self.positions[a], self.positions[b])
    }

    fn reader<'a>(&'a self, labels: Option<&'a [String]>) -> Box<dyn SeriesReader + 'a> {
        Box::new(ShardReader { all: self.all.reader(labels), positions: &self.positions })
    }
}

impl SeriesReader for ShardReader<'_> {
    fn labels(&mut self, at: usize) -> Result<Labels, EvalError> {
        self.all.labels(self.positions[at])
    }

    fn read(
        &mut self,
        at: usize,
        mint: i64,
        maxt: i64,
        out: &mut SampleColumns,
    ) -> Result<Labels, EvalError> {
        self.all.read(self.positions[at], mint, maxt, out)
    }
}

fn divide(all: &Arc<dyn SeriesSet>, shard: &SeriesShard) -> Result<Vec<ShardSeries>, EvalError> {
    let empty = |_| ShardSeries { all: all.clone(), positions: Vec::new() };
    let mut shards: Vec<ShardSeries> = (0..shard.count).map(empty).collect();
    let mut reader = all.reader(shard.by.then_some(&shard.labels));
    for at in 0..all.len() {
        koios_model::cooperative::yield_now();
        shards[shard.index_of(&reader.labels(at)?) as usize].positions.push(at);
    }
    Ok(shards)
}

fn join(outputs: Vec<QueryOutput>) -> QueryOutput {
    let (mut series, mut warnings, mut infos) = (Vec::new(), Vec::new(), Vec::new());
    let mut stats = QueryStats::default();
    let has_unordered_ties = outputs.iter().any(|output| output.has_unordered_ties);
    for output in outputs {
        if let QueryValue::Matrix(more) = output.value {
            series.extend(more);
        }
        warnings.extend(output.warnings);
        infos.extend(output.infos);
        stats.samples_read += output.stats.samples_read;
        stats.samples_queryable += output.stats.samples_queryable;
        stats.samples_peak += output.stats.samples_peak;
        stats.series += output.stats.series;
    }
    series.sort_by(|a, b| a.labels.cmp(&b.labels));
    for notes in [&mut warnings, &mut infos] {
        notes.sort();
        notes.dedup();
    }
    QueryOutput { value: QueryValue::Matrix(series), warnings, infos, stats, has_unordered_ties }
}
