//! Whether series have the external labels of another source. Nothing keeps a target, a sender or a rule from setting them.

use std::collections::BTreeSet;
use std::sync::Arc;

use koios_cluster::ClusterView;
use koios_model::{Labels, cooperative};
use koios_promql::{EvalError, SeriesSet};

use super::Setback;
use crate::coordinator::inputs::FetchedInputs;
use crate::coordinator::prepared_query::RunningQuery;
use crate::coordinator::querier::Querier;
use crate::coordinator::select::Coordinator;
use crate::request::error::QueryError;
use crate::request::select_params::SelectParams;
use crate::samples::site_share::has_labels;

fn names_in(sets: &[Labels]) -> Vec<String> {
    BTreeSet::from_iter(sets.iter().flatten().map(|(name, _)| name)).into_iter().map(str::to_owned).collect()
}

impl Coordinator {
    /// The positions of the label sets that a series of a select may have, according to the indexes.
    pub(crate) async fn possible_sets(
        &self,
        view: &Arc<ClusterView>,
        select: &SelectParams,
        sets: &[Labels],
    ) -> Result<Vec<usize>, QueryError> {
        let mut possible = Vec::from_iter(0..sets.len());
        for name in names_in(sets) {
            if possible.is_empty() {
                break;
            }
            let (values, gaps) = self.label_values(view, select, &name).await?;
            let (values, is_whole) = (
                values.to_vec(),
                gaps.iter().all(|gap| gap.remedy == crate::request::missing_range::Remedy::CheckEndpoint),
            );
            possible.retain(|at| {
                !is_whole
                    || sets[*at].get(&name).is_none_or(|value| values.iter().any(|known| known == value))
            });
        }
        Ok(possible)
    }
}

impl Querier {
    /// Returns the inputs unless a series in them has one of the label sets.
    pub(super) async fn check_overlap(
        &self,
        run: &RunningQuery,
        wants: &[SelectParams],
        inputs: FetchedInputs,
        sets: Vec<Labels>,
    ) -> Result<FetchedInputs, Setback> {
        let mut found = BTreeSet::new();
        for (part, _) in &inputs.pushed {
            if inputs.selects[part.input].evaluated.0 > 0 {
                found.extend(self.coordinator.possible_sets(&run.view, &wants[part.input], &sets).await?);
            }
        }
        let search = move || {
            let (names, mut last) = (names_in(&sets), None);
            for select in &inputs.selects {
                let mut reader = select.series.reader(Some(&names));
                for at in 0..select.series.len() {
                    cooperative::yield_now();
                    let labels = reader.labels(at)?;
                    if last.as_ref() != Some(&labels) {
                        found.extend(sets.iter().position(|set| has_labels(&labels, set)));
                        last = Some(labels);
                    }
                }
            }
            Ok::<_, EvalError>(if found.is_empty() {
                Ok(inputs)
            } else {
                Err(Setback::Overlap(Vec::from_iter(found)))
            })
        };
        self.run_on_pool(search).await?.map_err(QueryError::from)?
    }
}
