//! Finds the tenants of each request, and refuses the routes that do not keep tenants apart to all but operators.
//!
//! A route that is not listed here is for operators, so a new one shows a tenant nothing.

pub(crate) mod visible;

use std::sync::Arc;

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::middleware::Next;
use actix_web::{Error, HttpMessage, HttpRequest, web};
use koios_auth::{Principal, Role};
use koios_model::ErrorCode;
use koios_tenant::{TenantAccess, TenantError, TenantGrant, TenantScope};

use crate::api_state::ApiState;
use crate::codec::response::ApiError;

/// Routes that show no data.
const WITHOUT_DATA: [&str; 8] = [
    "/-/healthy",
    "/-/ready",
    "/version",
    "/api/v1/features",
    "/api/v1/format_query",
    "/api/v1/openapi.yaml",
    "/api/v1/parse_query",
    "/api/v1/status/buildinfo",
];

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

/// Routes for exactly one tenant.
const OF_ONE: [&str; 10] = [
    "/api/v1/admin/tsdb/delete_series",
    "/api/v1/alerts",
    "/api/v1/cluster/rules",
    "/api/v1/push",
    "/api/v1/receive",
    "/api/v1/rules",
    "/api/v1/write",
    "/config/v1/rules",
    "/config/v1/rules/{namespace}",
    "/config/v1/rules/{namespace}/{group}",
];

/// The refusal of everything else, also over gRPC.
pub const ONLY_OPERATORS: &str = "this concerns the whole cluster, so it is not answered for a tenant. Send no tenant header, \
    and use credentials without `tenants` that have the role admin or cluster, or `trust_tenant_header`";

/// What a principal may do with tenants.
pub fn grant(principal: &Principal) -> TenantGrant<'_> {
    TenantGrant {
        tenants: &principal.tenants,
        is_trusted: principal.trust_tenant_header,
        is_admin: principal.has(Role::Admin) || principal.has(Role::Cluster),
    }
}

/// The tenants of a request; `None` if the cluster has none.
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

fn admit(request: &ServiceRequest) -> Result<(), ApiError> {
    let principal = request.extensions().get::<Arc<Principal>>().cloned();
    let (Some(state), Some(principal)) = (request.app_data::<web::Data<ApiState>>(), principal) else {
        return Err(ApiError::internal("the request has no principal"));
    };
    let (tenancy, grant) = (state.querier.tenancy(), grant(&principal));
    if tenancy.is_none() {
        grant.check_without_tenants()?;
        if !state.querier.view().has_tenants() {
            return Ok(());
        }
    }
    // The path as the router sees it, with its escapes decoded.
    let route = request.resource_map().match_pattern(request.match_info().as_str()).unwrap_or_default();
    if WITHOUT_DATA.contains(&&*route) || crate::pages::has_no_data(&route) {
        return Ok(());
    }
    let headers =
        |name: &str| request.headers().get_all(name).map(|v| v.to_str().unwrap_or("?").to_owned()).collect();
    let access = match tenancy {
        Some(tenancy) => tenancy.of_http(grant, &headers)?,
        None => grant.default_access(&headers)?,
    };
    match &*route {
        route if READS.contains(&route) => tenancy.iter().for_each(|t| t.count_read(&access.scope)),
        route if OF_ONE.contains(&route) && access.scope.single().is_none() => {
            return Err(ApiError::bad_data("this is for one tenant. Name only one in the header".to_owned()));
        }
        route if OF_ONE.contains(&route) || access.is_operator => {}
        "" => return Err(ApiError { code: ErrorCode::NotFound, message: "404 page not found".to_owned() }),
        _ => return Err(TenantError::Denied(ONLY_OPERATORS.to_owned()).into()),
    }
    request.extensions_mut().insert(access);
    Ok(())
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
        Ok(()) => Ok(next.call(request).await?.map_into_boxed_body()),
        Err(e) if e.code == ErrorCode::NotFound => Ok(request.into_response(e.plain())),
        Err(e) => Ok(request.error_response(e)),
    }
}
