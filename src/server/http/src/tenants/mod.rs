//! Finds the tenants of each request, and refuses the routes that do not keep tenants apart to all but operators.
//!
//! A route that is not listed here is for operators, so a new one shows a tenant nothing. `restricted` has such a list for
//! clients with selectors.

pub(crate) mod pace;
pub(crate) mod restricted;
mod shares;
pub mod single_tenant;
pub(crate) mod visible;

use std::sync::Arc;

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::{ConnectionType, Method};
use actix_web::middleware::Next;
use actix_web::{Error, HttpMessage, HttpRequest, web};
use koios_auth::routes::Rule;
use koios_auth::{Principal, Role};
use koios_model::ErrorCode;
use koios_scheduler::TenantWork;
use koios_tenant::{EntryGrant, TenantAccess, TenantError, TenantGrant, TenantScope};

use crate::api_state::ApiState;
use crate::codec::response::ApiError;
use pace::ConnectionPace;
pub use restricted::ONLY_UNRESTRICTED;
pub use shares::RequestShares;
pub(crate) use shares::{REMOTE_READS_MAX, RequestShare};

/// Routes that show no data.
const WITHOUT_DATA: [&str; 6] = [
    "/-/healthy",
    "/-/ready",
    "/version",
    "/api/v1/features",
    "/api/v1/openapi.yaml",
    "/api/v1/status/buildinfo",
];

/// Routes that show no data either, but whose work counts against a tenant.
const PARSERS: [&str; 2] = ["/api/v1/format_query", "/api/v1/parse_query"];

/// Routes that read the data of one or several tenants.
const READS: [&str; 12] = [
    "/federate",
    "/metrics",
    "/api/v1/label/{name}/values",
    "/api/v1/labels",
    "/api/v1/metadata",
    "/api/v1/query",
    "/api/v1/query_cost",
    "/api/v1/query_exemplars",
    "/api/v1/query_range",
    "/api/v1/read",
    "/api/v1/search/{kind:metric_names|label_names|label_values}",
    "/api/v1/series",
];

/// Routes for exactly one tenant, beside `WRITES`.
const OF_ONE: [&str; 14] = [
    "/api/v1/admin/tsdb/delete_series",
    "/api/v1/admin/tsdb/import",
    "/api/v1/admin/tsdb/rewrite",
    "/api/v1/admin/tsdb/rewrite_status",
    "/api/v1/alerts",
    "/api/v1/backtest",
    "/api/v1/cluster/costs",
    "/api/v1/cluster/retention-preview",
    "/api/v1/cluster/rules",
    "/api/v1/cluster/unused-metrics",
    "/api/v1/rules",
    "/config/v1/rules",
    "/config/v1/rules/{namespace}",
    "/config/v1/rules/{namespace}/{group}",
];

/// Routes that take the samples of exactly one tenant.
const WRITES: [&str; 7] = [
    "/api/v1/otlp",
    "/api/v1/otlp/v1/metrics",
    "/api/v1/push",
    "/api/v1/receive",
    "/api/v1/write",
    "/otlp/v1/metrics",
    "/v1/metrics",
];

/// The refusal of everything else, also over gRPC.
pub const ONLY_OPERATORS: &str = "this concerns the whole cluster, so it is not answered for a tenant. Send no tenant header, \
    and use credentials without `tenants` that have the role admin or cluster, or `trust_tenant_header`";

/// For which tenants a principal may send a request under this rule.
pub fn grant(principal: &Principal, rule: Rule) -> TenantGrant<'_> {
    let allowing = || principal.rights.iter().filter(|right| rule.is_met_by(right.roles));
    let of_cluster = || allowing().filter(|right| right.tenants.is_empty());
    let mut all_of_cluster = principal.rights.iter().filter(|right| right.tenants.is_empty());
    let is_admin = all_of_cluster.any(|right| right.roles.has(Role::Admin) || right.roles.has(Role::Cluster));
    let has_selectors = allowing().any(|right| right.selectors.is_some());
    let entries = allowing().filter(|_| has_selectors).map(|right| EntryGrant {
        tenants: (!right.is_trusted).then_some(&right.tenants),
        selectors: right.selectors.as_deref(),
    });
    TenantGrant {
        first: principal.rights.iter().find_map(|right| right.tenants.first()).map(String::as_str),
        tenants: allowing().flat_map(|right| &right.tenants).map(String::as_str).collect(),
        has_default: principal.rights.is_empty() || of_cluster().next().is_some(),
        is_trusted: allowing().any(|right| right.is_trusted),
        is_operator: of_cluster().any(|right| right.selectors.is_none() && (right.is_trusted || is_admin)),
        is_write: rule.only_writes(),
        entries: entries.collect(),
    }
}

/// What a request has taken of the shares of its tenants.
pub(crate) fn share(request: &HttpRequest) -> Option<Arc<RequestShare>> {
    request.extensions().get().cloned()
}

/// Does long work for a request on another thread, in the share of its tenant.
pub(crate) async fn compute<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ApiError> {
    let why = "internal error while handling the request. This is a bug; the log has the details";
    koios_scheduler::compute(job).await.map_err(|_| ApiError::internal(why))
}

/// The tenants of a request; `None` if the cluster has none and the client has no selectors.
pub(crate) fn access(request: &HttpRequest) -> Option<TenantAccess> {
    request.extensions().get().cloned()
}

/// The scope of `access`.
pub(crate) fn scope(request: &HttpRequest) -> Option<TenantScope> {
    access(request).map(|access| access.scope)
}

impl From<TenantError> for ApiError {
    fn from(e: TenantError) -> Self {
        match e {
            TenantError::Invalid(message) => Self::bad_data(message),
            TenantError::Unavailable(message) => Self::unavailable(message),
            TenantError::Denied(message) => Self { code: ErrorCode::Denied, message },
        }
    }
}

pub(crate) fn is_for_tenants(route: &str) -> bool {
    [&READS[..], &OF_ONE, &WRITES, &PARSERS].iter().any(|routes| routes.contains(&route))
}

/// Whether a request stores or changes the data of a tenant. It does not if its route is turned off.
fn changes_data(state: &ApiState, route: &str, method: &Method) -> bool {
    let is_push = WRITES.contains(&route) && (state.receiver.is_some() || state.otlp.is_some());
    let is_of_admin = OF_ONE.contains(&route) && (route.contains("/admin/") || route.starts_with("/config/"));
    !method.is_safe() && (is_push || (is_of_admin && state.admin))
}

fn admit(request: &ServiceRequest) -> Result<Option<TenantWork>, ApiError> {
    let principal = request.extensions().get::<Arc<Principal>>().cloned();
    let (Some(state), Some(principal)) = (request.app_data::<web::Data<ApiState>>(), principal) else {
        return Err(ApiError::internal("the request has no principal"));
    };
    // The path as the router sees it, with its escapes decoded.
    let route = request.resource_map().match_pattern(request.match_info().as_str()).unwrap_or_default();
    let grant = grant(&principal, Rule::of_http(&route, request.method().as_str()));
    // The body of a refused request is read too, so the pace is set before each refusal.
    let set_pace = |work| {
        if let Some(pace) = request.conn_data::<ConnectionPace>() {
            pace.begin_request(work);
        }
    };
    set_pace(Some(state.shares.work_without_tenant()));
    let access = find_tenants(state, request, &route, grant)?;
    let scope = access.as_ref().map(|access| &access.scope);
    if scope.is_some_and(|scope| scope.selectors().is_some()) && !PARSERS.contains(&&*route) {
        restricted::check_route(state, &route)?;
    }
    let scope = scope.filter(|scope| scope.has_tenants());
    let is_write = WRITES.contains(&&*route);
    // Operators must be able to look at a node that is flooded.
    let is_data = route != "/metrics" && is_for_tenants(&route);
    let work = scope.filter(|_| is_data).and_then(|scope| state.shares.work(scope, is_write));
    if work.is_some() || access.as_ref().is_some_and(|access| access.is_operator) {
        set_pace(work.clone());
    }
    if is_data && (scope.is_some() || !is_write) {
        let share = state.shares.admit(scope, is_write)?;
        share.take_text(request.query_string().len())?;
        request.extensions_mut().insert(Arc::new(share));
    }
    if let Some(access) = access {
        request.extensions_mut().insert(access);
    }
    Ok(work)
}

fn find_tenants(
    state: &ApiState,
    request: &ServiceRequest,
    route: &str,
    mut grant: TenantGrant<'_>,
) -> Result<Option<TenantAccess>, ApiError> {
    let tenancy = state.querier.tenancy();
    if tenancy.is_none() {
        grant.check_without_tenants()?;
    }
    if WITHOUT_DATA.contains(&route) || crate::pages::has_no_data(route) {
        return Ok(None);
    }
    let headers =
        |name: &str| request.headers().get_all(name).map(|v| v.to_str().unwrap_or("?").to_owned()).collect();
    if tenancy.is_none() && !state.querier.view().has_tenants() {
        if changes_data(state, route, request.method()) {
            state.single_tenant.check_write(&headers)?;
        } else if READS.contains(&route) || OF_ONE.contains(&route) {
            state.single_tenant.check_read(&headers)?;
        }
        return Ok(grant.access_without_tenants());
    }
    if grant.is_operator && !is_for_tenants(route) {
        grant.first = None;
    }
    let access = match tenancy {
        Some(tenancy) => tenancy.of_http(&grant, &headers),
        None => grant.default_access(&headers),
    };
    if PARSERS.contains(&route) {
        return Ok(access.ok());
    }
    let (access, is_of_one) = (access?, OF_ONE.contains(&route) || WRITES.contains(&route));
    match route {
        route if READS.contains(&route) => tenancy.iter().for_each(|t| t.count_read(&access.scope)),
        _ if is_of_one && access.scope.single().is_none() => {
            return Err(ApiError::bad_data("this is for one tenant. Name only one in the header".to_owned()));
        }
        _ if is_of_one || access.is_operator => {}
        "" => return Err(ApiError { code: ErrorCode::NotFound, message: "404 page not found".to_owned() }),
        _ => return Err(TenantError::Denied(ONLY_OPERATORS.to_owned()).into()),
    }
    Ok(Some(access))
}

/// Middleware between authentication and the routes.
///
/// # Errors
/// Those of the route.
pub async fn separate_tenants(
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    match admit(&request) {
        Ok(None) => Ok(next.call(request).await?.map_into_boxed_body()),
        Ok(Some(work)) => Ok(work.scope(async { next.call(request).await }).await?.map_into_boxed_body()),
        // Its connection is free for others then.
        Err(e) if e.code == ErrorCode::Unavailable => {
            let mut response = request.error_response(e);
            response.response_mut().head_mut().set_connection_type(ConnectionType::Close);
            Ok(response)
        }
        Err(e) if e.code == ErrorCode::NotFound => Ok(request.into_response(e.plain())),
        Err(e) => Ok(request.error_response(e)),
    }
}
