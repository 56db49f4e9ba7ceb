//! Evaluates an aggregation in shards, side by side. Series are fetched once and divided by the hash of their group, so
//! each group has the same rows in the same order as without shards.

use futures::future::try_join_all;
use koios_promql::{EvalError, HelperThreads, QueryControl, QueryOutput, QueryStats, QueryValue};
use koios_store::SeriesShard;
use std::sync::Arc;

use crate::coordinator::prepared_query::RunningQuery;
use crate::coordinator::querier::Querier;
use crate::request::error::QueryError;
use crate::samples::merge::MergedList;
use crate::stats::count;

impl Querier {
    /// `shard` has the labels of `QueryPlan::shard_labels`.
    pub(super) async fn evaluate_shards(
        &self,
        run: &RunningQuery,
        list: MergedList,
        shard: SeriesShard,
        control: QueryControl,
        helpers: Arc<dyn HelperThreads>,
    ) -> Result<QueryOutput, QueryError> {
        count(&self.coordinator.stats.sharded);
        let lists = self.run_on_pool(move || divide(list, &shard)).await?;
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

fn divide(list: MergedList, shard: &SeriesShard) -> Vec<MergedList> {
    let empty = |_| MergedList { series: Vec::new(), reader: list.reader.clone() };
    let mut lists: Vec<MergedList> = (0..shard.count).map(empty).collect();
    for series in list.series {
        koios_model::cooperative::yield_now();
        lists[shard.index_of(&series.labels) as usize].series.push(series);
    }
    lists
}

fn join(outputs: Vec<QueryOutput>) -> QueryOutput {
    let (mut series, mut warnings, mut infos) = (Vec::new(), Vec::new(), Vec::new());
    let mut stats = QueryStats::default();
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
    QueryOutput { value: QueryValue::Matrix(series), warnings, infos, stats }
}
