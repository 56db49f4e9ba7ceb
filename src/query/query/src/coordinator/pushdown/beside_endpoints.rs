//! The pushdown while endpoints send chunks. This node evaluates these as one more holder, if their external labels tell
//! their series from all that the cluster has.

use koios_chunk::InternedList;
use koios_model::Labels;
use koios_promql::EvalError;
use koios_tenant::{BLOCK_LABEL, Resource};

use super::{FetchedInput, QueryInput};
use crate::coordinator::endpoints::EndpointRequest;
use crate::coordinator::prepared_query::RunningQuery;
use crate::coordinator::querier::{CancelQueryOnDrop, Querier};
use crate::coordinator::query_client::FetchBudget;
use crate::coordinator::select::SelectResult;
use crate::request::error::QueryError;
use crate::request::fragment::SeriesForm;
use crate::request::select_params::SelectParams;

/// Each series of the endpoint shows one of these label sets.
fn shown_sets(one: &EndpointRequest, own: &Labels, select: &SelectParams) -> Vec<Labels> {
    let mut sets = match one.info.site {
        Some(_) => one.producers.iter().map(|producer| producer.labels.clone()).collect(),
        None => one.info.label_sets.clone(),
    };
    sets.extend(sets.is_empty().then(Labels::empty));
    let shown = |set: &Labels| {
        let shown = set
            .without(&select.reader.replica_labels.names)
            .without(&[BLOCK_LABEL, koios_block::meta::REPLICA_LABEL]);
        shown.filtered(|name| own.get(name) != set.get(name))
    };
    sets.iter().map(shown).collect()
}

impl Querier {
    /// `None` if the select needs all copies. `series` is an estimate of those in the cluster.
    pub(in crate::coordinator) async fn fetch_beside_endpoints(
        &self,
        run: &RunningQuery,
        input: QueryInput<'_>,
        select: &SelectParams,
        series: usize,
    ) -> Result<Option<FetchedInput>, QueryError> {
        let (coordinator, view, data) = (&self.coordinator, &run.view, &self.coordinator.local_querier);
        let found = coordinator.matching_endpoints(view, select, false);
        let own = data.block_pool.own_labels();
        let mut inside = select.clone();
        let sets = Vec::from_iter(found.requests.iter().flat_map(|one| shown_sets(one, &own, select)));
        inside.outside.skips_all = true;
        if !coordinator.possible_sets(view, &inside, &sets).await?.is_empty() {
            return Ok(None);
        }
        let budget =
            FetchBudget::new(select.limit(Resource::QueryBytes, select.bytes_max), data.memory.request());
        let read =
            async { coordinator.read_once(view, input, &inside, series).await.map_err(Some)?.ok_or(None) };
        let outside =
            async { Ok(coordinator.endpoint_series(view, select, SeriesForm::Chunks, &budget).await) };
        let (mut read, (answers, gaps)) = match tokio::try_join!(read, outside) {
            Ok(both) => both,
            Err(error) => return error.map_or(Ok(None), Err),
        };
        budget.no_memory().map_or(Ok(()), Err)?;
        let lists: Vec<InternedList> =
            answers.into_iter().map(|answer| answer.series).chain(read.series.drain(..)).collect();
        let mut chunks = SelectResult { gaps, ..coordinator.merge(lists, select, false).await? };
        // See `finest_samples`.
        if chunks.content.resolution_ms > select.max_resolution_ms {
            return Ok(None);
        }
        let FetchedInput::Rows(part, mut rows, mut all) =
            coordinator.to_input(read, input.request(select).what, select).await?
        else {
            return select.check_size(chunks.series.size().0, 0).map(|()| Some(FetchedInput::Series(chunks)));
        };
        let (series, plan, what, (control, _)) =
            (chunks.take_series(), run.plan.clone(), part.clone(), self.evaluation_tools(run, false));
        all.add(chunks);
        select.check_size(all.evaluated.0, all.evaluated.1)?;
        let _stop = CancelQueryOnDrop(control.clone());
        match self.run_on_pool(move || plan.evaluate_parts(&what, Box::new(series), &control)).await? {
            Ok(Some(more)) => rows.push(more),
            Err(EvalError::NoMemory(e)) => return Err(e.into()),
            _ => return Ok(None),
        }
        Ok(Some(FetchedInput::Rows(part, rows, all)))
    }
}
