//! Access by label. A select with `SelectParams::selectors` is sent once for each selector, with the matchers of that one added.
//!
//! So peers of any version and endpoints send only visible series, without knowing of a restriction. A series that matches
//! several selectors arrives several times, and is merged like the copies of several nodes.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use koios_model::{METRIC_NAME, MatchType, Matcher};
use koios_store::ExternalLabelMode;
use koios_tenant::Selectors;

use crate::coordinator::query_client::FetchBudget;
use crate::coordinator::select::Coordinator;
use crate::request::error::QueryError;
use crate::request::fragment::SeriesForm;
use crate::request::missing_range::{MissingRange, join_ranges};
use crate::request::select_params::SelectParams;

/// Selectors of one select that are fetched at the same time.
const SELECTORS_IN_FLIGHT: usize = 4;

impl SelectParams {
    /// Restricts it to those of the selectors that it needs.
    pub(super) fn with_selectors(mut self, selectors: Option<&Selectors>) -> Self {
        self.selectors = selectors.map(|all| all.for_select(&self.matchers));
        match self.selectors.clone().as_ref().map(Selectors::all) {
            Some([only]) => self.with_selector(only),
            _ => self,
        }
    }

    /// Restricts it to one selector.
    pub(super) fn with_selector(mut self, selector: &[Matcher]) -> Self {
        self.matchers.retain(|m| !selector.contains(m));
        self.matchers.extend_from_slice(selector);
        Self { selectors: Some(Selectors::new([selector.to_vec()])), ..self }
    }

    /// A select for each of its selectors. `None` if its matchers say everything.
    pub fn by_selector(&self) -> Option<Vec<Self>> {
        let selectors = self.selectors.as_ref()?.all();
        (selectors.len() != 1).then(|| self.with_each(selectors))
    }

    /// Selects that have each series of the result once, as pushdown needs them. `None` if there are no such.
    pub(super) fn disjoint(&self) -> Option<Vec<Self>> {
        let Some(selectors) = self.selectors.as_ref().filter(|selectors| selectors.all().len() != 1) else {
            return Some(vec![self.clone()]);
        };
        let divides_replicas =
            selectors.all().iter().flatten().any(|m| self.reader.replica_labels.names.contains(&m.name));
        Some(self.with_each(&selectors.disjoint().filter(|_| !divides_replicas)?))
    }

    fn with_each(&self, selectors: &[Vec<Matcher>]) -> Vec<Self> {
        selectors.iter().map(|selector| self.clone().with_selector(selector)).collect()
    }
}

impl Coordinator {
    /// Label names or values, taken from series: some endpoints ignore the matchers of a request for labels.
    pub(super) async fn visible_values_of_endpoints(
        &self,
        view: &koios_cluster::ClusterView,
        select: &SelectParams,
        name: &str,
    ) -> (Vec<String>, Vec<MissingRange>) {
        let (data, mut select) = (&self.local_querier, select.clone());
        select.outside.skips_remote_read = true;
        // Prometheus and Thanos refuse a select that has only negative matchers, or only some for external labels.
        select.matchers.extend(Matcher::new(MatchType::NotEqual, METRIC_NAME, ""));
        let budget = FetchBudget::new(select.bytes_max, data.memory.request());
        let (answers, gaps) = self.endpoint_series(view, &select, SeriesForm::Labels, &budget).await;
        let mut texts = BTreeSet::new();
        for list in answers.iter().map(|answer| &answer.series) {
            let pairs = list.series.iter().map(|series| list.pairs_of(series));
            let pairs = pairs.flat_map(|(table, ids)| ids.iter().map(move |id| table.text(*id)));
            texts.extend(
                pairs.filter_map(|(n, v)| if name.is_empty() { Some(n) } else { (n == name).then_some(v) }),
            );
        }
        (texts.into_iter().map(str::to_owned).collect(), gaps)
    }

    /// Refuses a select in which an external label of the cluster would satisfy a selector in place of the stored label.
    pub(super) fn check_selectors(&self, select: &SelectParams) -> Result<(), QueryError> {
        let Some(selectors) = select
            .selectors
            .as_ref()
            .filter(|_| select.label_mode == ExternalLabelMode::All && select.reader.share.is_none())
        else {
            return Ok(());
        };
        let own = self.local_querier.block_pool.own_labels();
        let replaced =
            selectors.all().iter().flatten().find(|m| own.get(&m.name).is_some_and(|value| m.matches(value)));
        replaced.map_or(Ok(()), |m| {
            Err(QueryError::BadData(format!(
                "these credentials are restricted by the label {}, which the APIs of Thanos replace with an external \
                 label of the cluster. Use the HTTP API, or rename the label in global.external_labels",
                m.name
            )))
        })
    }
}

/// Runs the requests for the selectors of one select.
pub(super) async fn fetch_each<T>(
    requests: Vec<impl Future<Output = Result<(T, Vec<MissingRange>), QueryError>>>,
) -> Result<(Vec<T>, Vec<MissingRange>), QueryError> {
    let (found, gaps): (Vec<_>, Vec<_>) =
        stream::iter(requests).buffered(SELECTORS_IN_FLIGHT).try_collect().await?;
    Ok((found, join_ranges(gaps.concat())))
}
