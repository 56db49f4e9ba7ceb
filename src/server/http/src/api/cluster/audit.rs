//! `/api/v1/cluster/audit`: the audit trail of the whole cluster, for admins.

use std::sync::Arc;

use actix_web::{HttpMessage, HttpRequest, HttpResponse, web};
use koios_auth::Principal;
use koios_status::audit::{AuditFilter, AuditResult};

use super::coverage::number;
use crate::api::{MAX_TIME_MS, MIN_TIME_MS};
use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, large_success};

/// Default and largest number of entries in a response.
const LIMIT: i64 = 100;
const LIMIT_MAX: i64 = 10_000;

/// Answers GET, even if the node is not ready.
///
/// # Errors
/// `bad_data` for an invalid parameter; `unavailable` if neither a role nor the admin API says who is an admin.
pub async fn handle(
    state: web::Data<ApiState>,
    request: HttpRequest,
    params: Params,
) -> Result<HttpResponse, ApiError> {
    // Under a policy the role has been checked, and reading the trail must not need the API that deletes.
    let has_roles = state.querier.view().local_member().is_some_and(|me| me.record.protection.has_roles);
    let has_name = request.extensions().get::<Arc<Principal>>().is_some_and(|p| !p.name.is_empty());
    if !(state.admin || (has_roles && has_name)) {
        let why = "admin APIs disabled. To read the audit trail, start the node with --web.enable-admin-api, or use \
            the role admin of an access policy";
        return Err(ApiError::unavailable(why.to_owned()));
    }
    let result = |text: &str| {
        let found = AuditResult::ALL.into_iter().find(|result| result.as_str() == text);
        found.ok_or_else(|| invalid("result", "write done, failed, refused or unfinished"))
    };
    let words = params.first("words").unwrap_or_default().to_lowercase();
    let filter = AuditFilter {
        action: params.first("action").map(str::to_owned),
        result: params.first("result").map(result).transpose()?,
        words: words.split_whitespace().map(str::to_owned).collect(),
        times: params.metadata_time("start", MIN_TIME_MS)?..=params.metadata_time("end", MAX_TIME_MS)?,
        limit: number(&params, "limit", LIMIT, LIMIT_MAX)? as usize,
    };
    let trail = state.audit.clone();
    let (list, warnings) = state.on_network(async move { trail.list(&filter).await }).await?;
    large_success(move || list, warnings).await
}
