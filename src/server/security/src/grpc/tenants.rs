//! Finds the tenants of each gRPC call. A service that is not listed here is for operators.

use koios_auth::Principal;
use koios_auth::routes::Rule;
use koios_cluster::ClusterView;
use koios_http::tenants::single_tenant::SingleTenant;
use koios_http::tenants::{ONLY_OPERATORS, ONLY_UNRESTRICTED, grant};
use koios_tenant::{Tenancy, TenantAccess, TenantError};
use tonic::Status;
use tonic::metadata::MetadataMap;

/// The methods that apply selectors. All others are refused to a client that has some.
const WITH_SELECTORS: [&str; 6] = [
    "/thanos.Query/Query",
    "/thanos.Query/QueryRange",
    "/thanos.Store/LabelNames",
    "/thanos.Store/LabelValues",
    "/thanos.Store/Series",
    "/thanos.info.Info/Info",
];
/// Health and reflection show no data. Only nodes may call peers, and their requests are restricted already. A
/// router names the tenant in its message, so `koios_http::router_writes` checks it.
const WITHOUT_TENANTS: [&str; 3] = ["/grpc.", "/koios.peer.", "/thanos.WriteableStore/"];
/// Services that keep tenants apart.
const FOR_TENANTS: [&str; 5] =
    ["/thanos.Store/", "/thanos.info.Info/", "/thanos.Query/", "/koios.site.", koios_otlp::GRPC_METHOD];

/// The tenants of a call; `None` if it has neither tenants nor selectors.
///
/// # Errors
/// Why it is refused.
pub fn access(
    tenancy: Option<&Tenancy>,
    single: &SingleTenant,
    view: &ClusterView,
    principal: &Principal,
    path: &str,
    metadata: &MetadataMap,
) -> Result<Option<TenantAccess>, Status> {
    let is_in = |services: &[&str]| services.iter().any(|service| path.starts_with(service));
    let headers =
        |name: &str| metadata.get_all(name).iter().map(|v| v.to_str().unwrap_or("?").to_owned()).collect();
    let grant = grant(principal, Rule::of_grpc(path));
    let found = match tenancy {
        _ if is_in(&WITHOUT_TENANTS) && (grant.entries.is_empty() || path.starts_with("/grpc.")) => Ok(None),
        // The samples of a sender without a header are those of one tenant, as over HTTP.
        Some(tenancy) if path == koios_otlp::GRPC_METHOD => tenancy.of_http(&grant, &headers).map(Some),
        Some(tenancy) => tenancy.of_grpc(&grant, &headers).map(Some),
        None => grant
            .check_without_tenants()
            .and_then(|()| match path {
                _ if view.has_tenants() => grant.default_access(&headers).map(Some),
                koios_otlp::GRPC_METHOD => single.check_write(&headers).map(|()| None),
                _ if is_in(&FOR_TENANTS) => single.check_read(&headers).map(|()| None),
                _ => Ok(None),
            })
            .map(|access| access.or_else(|| grant.access_without_tenants())),
    };
    match found {
        Ok(Some(access)) if access.scope.selectors().is_some() && !WITH_SELECTORS.contains(&path) => {
            Err(Status::permission_denied(ONLY_UNRESTRICTED))
        }
        Ok(Some(access)) if !access.is_operator && !is_in(&FOR_TENANTS) => {
            Err(Status::permission_denied(ONLY_OPERATORS))
        }
        Ok(access) => Ok(access),
        Err(TenantError::Invalid(why)) => Err(Status::invalid_argument(why)),
        Err(TenantError::Unavailable(why)) => Err(Status::unavailable(why)),
        Err(TenantError::Denied(why)) => Err(Status::permission_denied(why)),
    }
}
