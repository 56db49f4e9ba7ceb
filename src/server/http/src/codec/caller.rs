//! Who sent a query, from the headers of Grafana and Thanos.

use std::future::{Ready, ready};

use actix_web::dev::Payload;
use actix_web::{FromRequest, HttpRequest, web};
use koios_frontend::Caller;

use super::response::ApiError;
use crate::api_state::ApiState;

/// Bytes of a header that are kept.
const TEXT_MAX: usize = 200;

/// The caller of a request.
pub struct RequestCaller(pub Caller);

impl FromRequest for RequestCaller {
    type Error = ApiError;
    type Future = Ready<Result<Self, ApiError>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        let Some(state) = request.app_data::<web::Data<ApiState>>() else {
            return ready(Err(ApiError::internal("the HTTP server has no state")));
        };
        let text = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(TEXT_MAX)]).into_owned();
        let header =
            |name: &str| request.headers().get(name).map(|value| text(value.as_bytes())).unwrap_or_default();
        let settings = state.frontend.settings();
        let claimed =
            || settings.tenant_headers.iter().map(|name| header(name)).find(|tenant| !tenant.is_empty());
        let tenant = crate::tenants::scope(request)
            .filter(|scope| scope.has_tenants())
            .map(|scope| scope.to_string())
            .or_else(claimed);
        ready(Ok(Self(Caller {
            tenant: tenant.unwrap_or_else(|| settings.default_tenant.clone()),
            client: request
                .peer_addr()
                .map(|address| address.ip().to_canonical().to_string())
                .unwrap_or_default(),
            user: header(&settings.user_header),
            dashboard: header("x-dashboard-uid"),
            panel: header("x-panel-id"),
            method: request.method().to_string(),
            path: text(request.path().as_bytes()),
            no_store: header("cache-control").contains("no-store"),
            ..Caller::default()
        })))
    }
}
