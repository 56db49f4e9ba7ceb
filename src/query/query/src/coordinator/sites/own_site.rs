//! The own cluster as one site of a view over several.
//!
//! Its series are stored and shown without its external labels. A request that names such a label sees it on all series that
//! lack it. Other requests get the labels that they got without endpoints, so no graph, alert or recorded series is split.

use std::sync::Arc;

use futures::future::BoxFuture;
use koios_chunk::InternedList;
use koios_cluster::ClusterView;
use koios_model::{Labels, METRIC_NAME, MatchType, Matcher, TextSet};
use koios_store::ExternalLabelMode;
use koios_store::served_block::override_external_labels;
use koios_tenant::with_external_labels;

use crate::coordinator::querier::Querier;
use crate::coordinator::query_client::FetchBudget;
use crate::coordinator::select::Coordinator;
use crate::coordinator::selectors::fetch_each;
use crate::request::error::QueryError;
use crate::request::fragment::{FragmentResponse, SeriesForm};
use crate::request::missing_range::MissingRange;
use crate::request::query_options::QueryOptions;
use crate::request::select_params::SelectParams;
use crate::samples::interned_labels::{edit_labels, renew_hashes};
use crate::samples::site_share::has_labels;
use crate::traits::run_on_pool;

/// What the nodes answer, and what is missing from it.
type Fetching<'a, T> = BoxFuture<'a, Result<(Vec<T>, Vec<MissingRange>), QueryError>>;

impl Querier {
    /// Whether an endpoint has series of another site.
    pub fn has_other_sites(&self) -> bool {
        let own = self.coordinator.local_querier.block_pool.own_labels();
        let replicas = &self.limits().replica_labels.names;
        let endpoints = self.coordinator.endpoints.view();
        let is_other = |set: &Labels| !has_labels(&own, &set.without(replicas));
        // A site announces label sets only when it has data.
        endpoints.values().filter(|e| e.sidecar.is_none()).any(|e| {
            e.site().is_some_and(|site| is_other(&site.labels))
                || e.info.iter().flat_map(|info| &info.label_sets).any(is_other)
        })
    }

    /// `EndpointOptions::site_labels` of a request with these matchers. `{site=""}` asks for series without the label.
    pub(in crate::coordinator) fn site_labels<'a>(
        &self,
        options: &QueryOptions,
        matchers: impl Iterator<Item = &'a Matcher> + Clone,
        is_named: impl Fn(&str) -> bool,
    ) -> Labels {
        if self.coordinator.endpoints.is_empty() || options.skips_sites || !self.has_other_sites() {
            return Labels::empty();
        }
        let wants_none = |name: &str| {
            matchers.clone().any(|m| m.name == name && m.kind == MatchType::Equal && m.value.is_empty())
        };
        let own = self.coordinator.local_querier.block_pool.own_labels();
        own.without(&self.replica_labels(options).names).filtered(|name| is_named(name) && !wants_none(name))
    }
}

impl SelectParams {
    /// The external labels that series of the own cluster get here. The nodes add all of them for a client outside.
    pub(in crate::coordinator) fn site_labels(&self) -> Labels {
        match self.label_mode {
            ExternalLabelMode::WithoutClusterLabels => self.outside.site_labels.clone(),
            ExternalLabelMode::All => Labels::empty(),
        }
    }

    /// The selects for the stored series that match this one with its `site_labels`. No series matches two.
    fn of_own_site(&self) -> Vec<Self> {
        let select = |matchers| {
            let mut select = Self { matchers, ..self.clone() };
            (select.outside.site_labels, select.outside.skips_all) = (Labels::empty(), true);
            select
        };
        with_external_labels(&self.matchers, &self.site_labels()).into_iter().map(select).collect()
    }
}

impl Coordinator {
    /// `fetch_lists` for a select with `site_labels`.
    pub(in crate::coordinator) fn lists_with_site_labels<'a>(
        &'a self,
        view: &'a Arc<ClusterView>,
        select: &'a SelectParams,
        form: SeriesForm,
        budget: &'a FetchBudget,
    ) -> Fetching<'a, FragmentResponse> {
        Box::pin(async move {
            let parts = select.of_own_site();
            let requests =
                Vec::from_iter(parts.iter().map(|part| self.fetch_lists(view, part, form, budget)));
            let (inside, (beside, missing)) =
                tokio::join!(fetch_each(requests), self.endpoint_series(view, select, form, budget));
            let (answers, gaps) = inside?;
            budget.no_memory().map_or(Ok(()), Err)?;
            let labels = select.site_labels();
            let add = move || {
                let mut answers = Vec::from_iter(answers.into_iter().flatten());
                answers.iter_mut().for_each(|answer| add_site_labels(&mut answer.series, &labels));
                answers.extend(beside);
                answers
            };
            Ok((run_on_pool(&*self.local_querier.pool, add).await?, [gaps, missing].concat()))
        })
    }

    /// Label names or values of the own cluster, for a select with `site_labels`.
    pub(in crate::coordinator) fn values_of_own_site<'a>(
        &'a self,
        view: &'a Arc<ClusterView>,
        select: &'a SelectParams,
        name: &'a str,
    ) -> Fetching<'a, TextSet> {
        Box::pin(async move {
            let labels = select.site_labels();
            let parts = select.of_own_site();
            let requests = Vec::from_iter(parts.iter().map(|part| self.fetch_values(view, part, name)));
            let (mut values, gaps) = fetch_each(requests).await?;
            if name.is_empty() && values.iter().any(|names| !names.is_empty()) {
                values.push(labels.iter().map(|(name, _)| name).collect());
            } else if let Some(value) = labels.get(name) {
                let mut own = select.clone();
                own.matchers.push(Matcher::equal(name, value));
                let (metrics, _) = self.values_of_own_site(view, &own, METRIC_NAME).await?;
                if metrics.iter().any(|names| !names.is_empty()) {
                    values.push(TextSet::from_iter([value]));
                }
            }
            Ok((values, gaps))
        })
    }
}

/// Adds the labels that series lack.
fn add_site_labels(list: &mut InternedList, labels: &Labels) {
    let names = Vec::from_iter(labels.iter().map(|(name, _)| name.to_owned()));
    edit_labels(list, &names, &mut |stored, _| Some((override_external_labels(&stored, labels.clone()), 0)));
    renew_hashes(list);
}
