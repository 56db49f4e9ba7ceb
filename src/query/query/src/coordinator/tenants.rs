//! Restricts selects to the tenants and the selectors of their request, and applies the limits of the tenants.
//!
//! Every select of the querier passes `restricted`. One that names no tenant gets the default tenant, never all data.

use std::sync::Arc;

use futures::future::BoxFuture;
use koios_cluster::ClusterView;
use koios_model::TextSet;
use koios_promql::{QueryParams, QueryPlan};
use koios_tenant::{DEFAULT_TENANT, Resource, STORED_LABEL, Tenancy, TenantScope};

use crate::coordinator::querier::Querier;
use crate::coordinator::select::{Coordinator, SelectResult};
use crate::request::error::QueryError;
use crate::request::fragment::SeriesForm;
use crate::request::fragment_limits::QueryLimit;
use crate::request::missing_range::MissingRange;
use crate::request::select_params::SelectParams;

impl SelectParams {
    /// The lower of `own` and the limit of the tenants.
    pub(super) fn limit(&self, resource: Resource, own: u64) -> u64 {
        self.reader
            .tenants
            .as_ref()
            .and_then(|scope| scope.limit(resource))
            .map_or(own, |limit| limit.value.min(own))
    }

    /// Applies the limits of the node and of the tenants to the series of the result, and to the size of their chunks.
    pub(super) fn check_size(&self, series: u64, bytes: u64) -> Result<(), QueryError> {
        for (resource, size, own, counted) in [
            (Resource::QuerySeries, series, self.series_max, QueryLimit::Series),
            (Resource::QueryBytes, bytes, self.bytes_max, QueryLimit::Bytes),
        ] {
            if let Some(scope) = &self.reader.tenants {
                scope.check(resource, size).map_err(|limit| QueryError::Limit(limit.to_string().into()))?;
            }
            if size > own {
                return Err(QueryError::Limit(counted.of_query(own)));
            }
        }
        Ok(())
    }
}

/// A select may cover this much more than the limit on the range of a query, so that a graph of the whole range may have
/// the usual windows and lookback. Milliseconds.
const WINDOW_MS: u64 = 3_600_000;

pub(super) fn check_select_length(scope: &TenantScope, mint: i64, maxt: i64) -> Result<(), QueryError> {
    check_length(scope, maxt.abs_diff(mint).saturating_sub(WINDOW_MS))
}

fn check_length(scope: &TenantScope, length_ms: u64) -> Result<(), QueryError> {
    scope.check(Resource::QueryLength, length_ms).map_err(|limit| QueryError::BadData(limit.to_string()))
}

/// Refuses a query that `blocked_queries` names, as it is written or as it is when formatted.
pub(super) fn check_not_blocked(
    scope: &TenantScope,
    text: &str,
    expr: &koios_promql::Expr,
) -> Result<(), QueryError> {
    if scope.blocked_queries().is_empty() {
        return Ok(());
    }
    let formatted = expr.to_string();
    let blocking = scope.blocked_queries().iter().find(|entry| match &entry.regexp {
        Some(regexp) => regexp.is_match(text.trim()) || regexp.is_match(&formatted),
        None => koios_promql::parse(&entry.pattern).is_ok_and(|blocked| blocked.to_string() == formatted),
    });
    blocking.map_or(Ok(()), |entry| {
        let refusal =
            format!("the operator of the cluster has blocked this query (blocked_queries). {}", entry.reason);
        Err(QueryError::BadData(refusal.trim_end().to_owned()))
    })
}

/// Applies the limit on the range of a query to its steps, to each selector or subquery, and to both together.
pub(super) fn check_query_length(
    scope: &TenantScope,
    plan: &QueryPlan,
    params: &QueryParams,
) -> Result<(), QueryError> {
    let steps_ms = params.end_ms.abs_diff(params.start_ms);
    check_length(scope, steps_ms)?;
    plan.selects().iter().try_for_each(|select| {
        let lookback_ms = if select.hints.range_ms == 0 { params.lookback_ms.unsigned_abs() } else { 0 };
        let own_ms = select.max_time_ms.abs_diff(select.min_time_ms).saturating_sub(steps_ms + lookback_ms);
        check_length(scope, own_ms)?;
        check_select_length(scope, select.min_time_ms, select.max_time_ms)
    })
}

impl Querier {
    /// Keeps these tenants apart.
    #[must_use]
    pub fn with_tenancy(mut self, tenancy: Option<Arc<Tenancy>>) -> Self {
        self.tenancy = tenancy;
        self
    }

    /// `None` if the node has no tenants.
    pub fn tenancy(&self) -> Option<&Arc<Tenancy>> {
        self.tenancy.as_ref()
    }

    /// The tenants of a request that names these. `None` if no node has tenants.
    pub fn tenants_or_default(&self, named: Option<&TenantScope>) -> Option<TenantScope> {
        named.filter(|scope| scope.has_tenants()).cloned().or_else(|| match self.tenancy() {
            Some(tenancy) => Some(tenancy.scope(None)),
            None => self.view().has_tenants().then(|| TenantScope::new(DEFAULT_TENANT, DEFAULT_TENANT)),
        })
    }

    /// The select with only those series that a request with this scope may see.
    pub fn restricted(&self, mut select: SelectParams, named: Option<&TenantScope>) -> SelectParams {
        select.reader.tenants =
            self.tenants_or_default(named).map(|scope| Arc::new(scope.restrict(&mut select.matchers)));
        select.with_selectors(named.and_then(TenantScope::selectors))
    }
}

impl Coordinator {
    /// All matching series.
    ///
    /// # Errors
    /// Only for exceeded limits and failures of this node; other nodes that fail become missing ranges.
    pub fn select<'a>(
        &'a self,
        view: &'a Arc<ClusterView>,
        select: &'a SelectParams,
        form: SeriesForm,
    ) -> BoxFuture<'a, Result<SelectResult, QueryError>> {
        Box::pin(async move {
            match &select.reader.tenants {
                Some(scope) => Box::pin(self.select_of_tenants(view, select, form, scope)).await,
                None => self.fetch_series(view, select, form).await,
            }
        })
    }

    async fn select_of_tenants(
        &self,
        view: &Arc<ClusterView>,
        select: &SelectParams,
        form: SeriesForm,
        scope: &TenantScope,
    ) -> Result<SelectResult, QueryError> {
        if form != SeriesForm::Labels {
            check_select_length(scope, select.mint, select.maxt)?;
        }
        let bytes = scope.limit(Resource::QueryBytes).filter(|limit| limit.value < select.bytes_max);
        let select =
            SelectParams { bytes_max: bytes.map_or(select.bytes_max, |limit| limit.value), ..select.clone() };
        self.fetch_series(view, &select, form).await.map_err(|e| match (e, bytes) {
            // Peers know only the number, and name the usual setting.
            (QueryError::Limit(exceeded), Some(limit)) if exceeded.is_of_query_bytes => {
                QueryError::Limit(limit.to_string().into())
            }
            (e, _) => e,
        })
    }

    /// Label names (with an empty `name`) or the values of one label, sorted and unique.
    ///
    /// # Errors
    /// As `select`.
    pub fn label_values<'a>(
        &'a self,
        view: &'a Arc<ClusterView>,
        select: &'a SelectParams,
        name: &'a str,
    ) -> BoxFuture<'a, Result<(TextSet, Vec<MissingRange>), QueryError>> {
        Box::pin(async move {
            let (mut values, mut gaps) = self.fetch_label_values(view, select, name).await?;
            let Some(scope) = &select.reader.tenants else { return Ok((values, gaps)) };
            if name == STORED_LABEL {
                values = TextSet::default();
            } else if name.is_empty() && !values.is_empty() {
                values.retain(|value| value != STORED_LABEL);
                values.extend(scope.shown_label().map(str::to_owned));
            } else if Some(name) == scope.shown_label() {
                let (marks, more) = match scope.names() {
                    Some(names) => (names.iter().collect(), Vec::new()),
                    None => self.fetch_label_values(view, select, STORED_LABEL).await?,
                };
                values = TextSet::union_of([values, marks, TextSet::from_iter([scope.default_tenant()])]);
                values.retain(|tenant| scope.contains(Some(tenant)));
                gaps.extend(more);
            }
            Ok((values, gaps))
        })
    }
}
