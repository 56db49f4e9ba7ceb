//! Answers from the finest samples that any node has, when a node has sent coarser ones than the select asked for.
//!
//! A node knows only its own bucket, so another may have the raw samples of its downsampled block. Whether these are
//! complete can be told only for whole windows, so the rest of the first and the last window is fetched too.

use std::sync::Arc;

use koios_chunk::replicas::{window_end, window_start};
use koios_cluster::ClusterView;

use crate::coordinator::select::{Coordinator, SelectResult};
use crate::request::error::QueryError;
use crate::request::fragment::SeriesForm;
use crate::request::select_params::SelectParams;
use crate::samples::merge::MergedList;
use crate::samples::selected_series::SelectedSeries;
use crate::traits::run_on_pool;

impl Coordinator {
    /// `select` without the limits of tenants.
    pub(super) async fn fetch_series(
        &self,
        view: &Arc<ClusterView>,
        select: &SelectParams,
        form: SeriesForm,
    ) -> Result<SelectResult, QueryError> {
        let fetched = self.fetch_range(view, select, form).await?;
        let (level, asked, range) =
            (fetched.content.resolution_ms, select.max_resolution_ms, (select.mint, select.maxt));
        if level <= asked {
            return Ok(fetched);
        }
        let before = (window_start(range.0, level), range.0.saturating_sub(1));
        let after = (range.1.saturating_add(1), window_end(range.1, level));
        let mut edges = Vec::new();
        for (mint, maxt) in [before, after].into_iter().filter(|(mint, maxt)| mint <= maxt) {
            let edge = SelectParams { mint, maxt, ..select.clone() };
            match Box::pin(self.fetch_range(view, &edge, SeriesForm::Chunks)).await {
                Ok(more) => edges.push(more.series),
                // Limits hold for the requested range. Without its edges, the coarse windows there are taken.
                Err(QueryError::Limit(_)) => {}
                Err(e) => return Err(e),
            }
        }
        let memory = self.local_querier.memory.request();
        let work = move || {
            let mut list = fetched.series.into_list(&memory)?;
            keep_finest(&mut list, &edges, asked, range);
            let series = SelectedSeries::from(list);
            Ok(SelectResult { content: series.content(), series, ..fetched })
        };
        run_on_pool(&*self.local_querier.pool, work).await?
    }
}

fn keep_finest(list: &mut MergedList, edges: &[SelectedSeries], resolution_ms: i64, range: (i64, i64)) {
    for edge in edges.iter().flat_map(SelectedSeries::iter) {
        if let Ok(at) = list.series.binary_search_by(|series| series.labels.cmp(&edge.labels)) {
            list.series[at].replicas.append(edge.replicas);
        }
    }
    list.series.retain_mut(|series| {
        koios_model::cooperative::yield_now();
        series.sort_chunks();
        // A damaged chunk is reported when it is read.
        let _ = series.replicas.keep_finest(resolution_ms, range);
        series.replicas.chunks().next().is_some()
    });
}
