//! Records requests in the audit trail.
//!
//! `record_changes` records every request that `koios_auth::routes::changes` names, so a new route cannot be forgotten.
//! `ACTIONS` and the handlers, through `AuditNote`, only add details. `record_refusals` records every request that is not
//! admitted. Of a request they keep the route and the listed parameters, and never a header or a body.

use std::cell::RefCell;
use std::future::{Ready, ready};
use std::rc::Rc;
use std::sync::Arc;

use actix_web::body::{BoxBody, MessageBody};
use actix_web::dev::{Payload, ServiceRequest, ServiceResponse};
use actix_web::http::{Method, StatusCode};
use actix_web::middleware::Next;
use actix_web::{Error, FromRequest, HttpMessage, HttpRequest, web};
use koios_auth::Principal;
use koios_auth::routes::changes;
pub use koios_status::audit::{AuditEntry, AuditResult, AuditTrail};

use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::route_prefix::RoutePrefix;
use crate::tenants;

/// The action of routes that `ACTIONS` lacks, and of refused requests that would change nothing.
pub const OTHER_ACTION: &str = "request";
/// The route by which the trail is read.
pub(crate) const PATH: &str = "/api/v1/cluster/audit";
const STORED_RULES: &str = "/config/v1/rules";

/// Pattern of the route, its action, and the parameters that say what it is applied to.
const ACTIONS: [(&str, &str, &str); 19] = [
    ("/-/drain", "drain", ""),
    ("/-/quit", "drain", ""),
    ("/-/reload", "reload", ""),
    ("/-/log-level", "log-level", "level"),
    ("/api/v1/cluster/forget", "forget", "name"),
    ("/api/v1/cluster/forget_loss", "forget-loss", "name"),
    ("/api/v1/cluster/queries/{id}", "stop-query", ""),
    ("/api/v1/admin/tsdb/delete_series", "delete", "match[] start end"),
    ("/api/v1/admin/tsdb/clean_tombstones", "clean-tombstones", ""),
    ("/api/v1/admin/tsdb/rewrite", "rewrite", "match[] start end merge"),
    ("/api/v1/admin/tsdb/undo", "undo", "change"),
    ("/api/v1/admin/tsdb/backup", "backup", ""),
    ("/api/v1/admin/tsdb/restore", "restore", ""),
    ("/api/v1/admin/tsdb/snapshot", "snapshot", "skip_head"),
    ("/api/v1/admin/tsdb/import", "import", ""),
    ("/api/v1/admin/rules/backfill", "backfill", "rule"),
    ("/api/v1/admin/silences", "silence", "labels duration"),
    ("/config/v1/rules/{namespace}", "rules", ""),
    ("/config/v1/rules/{namespace}/{group}", "rules", ""),
];
/// Actions whose runs are many requests.
const IN_STEPS: [&str; 4] = ["backfill", "backup", "import", "restore"];
/// Actions that take rules or data, which the error of an invalid request may quote.
const WITH_CONTENT: [&str; 5] = ["import", "restore", "rewrite", "rules", OTHER_ACTION];

fn action_of(pattern: &str) -> (&'static str, &'static str) {
    ACTIONS.iter().find(|row| row.0 == pattern).map_or((OTHER_ACTION, ""), |row| (row.1, row.2))
}

/// An entry that says who has sent a request.
fn entry_of(request: &HttpRequest, action: &str, what: String) -> AuditEntry {
    let address = request.peer_addr().map(|peer| peer.ip().to_canonical().to_string()).unwrap_or_default();
    let name = request.extensions().get::<Arc<Principal>>().map(|principal| principal.name.clone());
    let who = name.filter(|name| !name.is_empty()).unwrap_or_else(|| address.clone());
    AuditEntry { who, address, action: action.to_owned(), what, ..AuditEntry::default() }
}

struct Draft {
    state: web::Data<ApiState>,
    parameters: &'static str,
    /// `None` once there is nothing left to record.
    entry: RefCell<Option<AuditEntry>>,
}

/// Lets a handler add details to the entry of its request.
#[derive(Clone)]
pub struct AuditNote(Option<Rc<Draft>>);

impl FromRequest for AuditNote {
    type Error = Error;
    type Future = Ready<Result<Self, Error>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(Ok(Self::of(request)))
    }
}

impl AuditNote {
    pub(crate) fn of(request: &HttpRequest) -> Self {
        Self(request.extensions().get().cloned())
    }

    fn edit(&self, edit: impl FnOnce(&mut AuditEntry)) {
        if let Some(draft) = &self.0
            && let Some(entry) = draft.entry.borrow_mut().as_mut()
        {
            edit(entry);
        }
    }

    /// Adds to what the action is applied to.
    pub(crate) fn add(&self, text: &str) {
        self.edit(|entry| entry.what.extend([if entry.what.is_empty() { "" } else { " " }, text]));
    }

    pub(crate) fn add_parameters(&self, params: &Params) {
        for name in self.0.iter().flat_map(|draft| draft.parameters.split_whitespace()) {
            params.all(name).for_each(|value| self.add(&format!("{name}={value}")));
        }
    }

    pub(crate) fn set_series(&self, series: Option<u64>) {
        self.edit(|entry| entry.series = series);
    }

    pub(crate) fn set_change(&self, id: &str) {
        self.edit(|entry| id.clone_into(&mut entry.change));
    }

    /// For a request that is known to change nothing, such as a dry run.
    pub(crate) fn discard(&self) {
        self.0.iter().for_each(|draft| drop(draft.entry.take()));
    }

    /// Records the request before a change that other nodes finish if this one dies.
    pub(crate) async fn begin(&self) {
        let Some(draft) = &self.0 else { return };
        let Some(entry) = draft.entry.borrow().clone() else { return };
        let begun = draft.state.audit.record(entry, false);
        self.edit(|entry| entry.id.clone_from(&begun.id));
        confirm(&draft.state, begun).await;
    }
}

/// It goes on if the client disconnects.
async fn confirm(state: &ApiState, entry: AuditEntry) {
    let _ = state.net.spawn(state.audit.clone().confirm(entry)).await;
}

/// Records a request whose handler is dropped.
struct UnansweredRequest(Rc<Draft>);

impl Drop for UnansweredRequest {
    fn drop(&mut self) {
        if let Some(entry) = self.0.entry.take() {
            let why =
                "the connection ended before the answer, so the change may or may not be made".to_owned();
            let is_step = IN_STEPS.contains(&&*entry.action);
            self.0.state.audit.record(AuditEntry { why, ..entry }, is_step);
        }
    }
}

/// Middleware around the handlers.
///
/// # Errors
/// Those of the handler.
pub async fn record_changes(
    state: web::Data<ApiState>,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let Some(draft) = draft(&state, request.request()) else {
        return Ok(next.call(request).await?.map_into_boxed_body());
    };
    request.extensions_mut().insert(draft.clone());
    let unanswered = UnansweredRequest(draft);
    let response = next.call(request).await?.map_into_boxed_body();
    let entry = unanswered.0.entry.take().filter(|_| !is_refused(&state, &response));
    let Some(mut entry) = entry else { return Ok(response) };
    let (response, why) = reason(response);
    (entry.result, entry.why) = match response.status() {
        status if status.is_success() => (AuditResult::Done, String::new()),
        StatusCode::BAD_REQUEST if WITH_CONTENT.contains(&&*entry.action) => {
            (AuditResult::Failed, "the request is invalid".to_owned())
        }
        _ => (AuditResult::Failed, why),
    };
    let (is_step, has_series) = (IN_STEPS.contains(&&*entry.action), entry.series.is_some());
    let kept = state.audit.record(entry, is_step);
    // A request that only raises a count does not wait.
    if kept.count == 1 || has_series {
        confirm(&state, kept).await;
    }
    Ok(response)
}

fn draft(state: &web::Data<ApiState>, request: &HttpRequest) -> Option<Rc<Draft>> {
    let (method, path) = (request.method(), request.match_info().as_str());
    if method == Method::GET {
        return None;
    }
    let pattern = request.resource_map().match_pattern(path).filter(|p| changes(p, method.as_str()))?;
    let (action, parameters) = action_of(&pattern);
    let what = match pattern.find('{') {
        _ if action == OTHER_ACTION => format!("{method} {pattern}"),
        Some(at) => {
            let verb = if method == Method::DELETE { "delete" } else { "store" };
            let name = path.get(at..).unwrap_or_default();
            if pattern.starts_with(STORED_RULES) { format!("{verb} {name}") } else { name.to_owned() }
        }
        None => String::new(),
    };
    let scope =
        tenants::scope(request).filter(|scope| scope.has_tenants() && tenants::is_for_tenants(&pattern));
    let tenant = scope.map(|scope| scope.to_string()).unwrap_or_default();
    let entry = RefCell::new(Some(AuditEntry { tenant, ..entry_of(request, action, what) }));
    Some(Rc::new(Draft { state: state.clone(), parameters, entry }))
}

/// Whether the client may not send this request, or its API is off. Then the status is that of Prometheus or Mimir.
fn is_refused(state: &ApiState, response: &ServiceResponse<BoxBody>) -> bool {
    let (status, request) = (response.status(), response.request());
    let path = request.match_info().as_str();
    match status.as_u16() {
        401 | 403 => true,
        404 => !state.admin && path.starts_with(STORED_RULES) && request.method() != Method::GET,
        500.. if path.starts_with("/api/v1/cluster/forget") => !state.lifecycle,
        500.. => !state.admin && (path.starts_with("/api/v1/admin/") || path == PATH),
        _ => false,
    }
}

/// The first line of the error in a response. The following ones may show a part of a file.
fn reason(response: ServiceResponse<BoxBody>) -> (ServiceResponse<BoxBody>, String) {
    let status = response.status();
    if status.is_success() {
        return (response, String::new());
    }
    let mut message = response.response().error().map(ToString::to_string);
    let response = response.map_body(|_, body| match body.try_into_bytes() {
        Ok(bytes) => {
            message.get_or_insert_with(|| {
                let json: serde_json::Value = serde_json::from_slice(&bytes).unwrap_or_default();
                json["error"]
                    .as_str()
                    .map_or_else(|| String::from_utf8_lossy(&bytes).into_owned(), str::to_owned)
            });
            bytes.boxed()
        }
        Err(body) => body,
    });
    let line = message.as_deref().and_then(|message| message.lines().next());
    (response, line.map_or_else(|| format!("status {}", status.as_u16()), str::to_owned))
}

/// Middleware around authentication.
///
/// # Errors
/// Those of the handler.
pub async fn record_refusals(
    state: web::Data<ApiState>,
    request: ServiceRequest,
    next: Next<impl MessageBody + 'static>,
) -> Result<ServiceResponse<BoxBody>, Error> {
    let response = next.call(request).await?.map_into_boxed_body();
    if !is_refused(&state, &response) {
        return Ok(response);
    }
    let (response, mut why) = reason(response);
    let request = response.request();
    let (method, path) = (request.method(), request.match_info().as_str());
    // A request without valid credentials still has the prefix.
    let without_prefix = request.app_data::<RoutePrefix>().and_then(|prefix| prefix.route_path(path));
    let routes = request.resource_map();
    let mut pattern =
        without_prefix.and_then(|p| routes.match_pattern(&p)).or_else(|| routes.match_pattern(path));
    if response.status() == StatusCode::NOT_FOUND {
        (pattern, why) = (Some(format!("{STORED_RULES}/{{namespace}}")), "admin APIs disabled".to_owned());
    }
    // Not the path: a stranger chooses it, and it may have a key that was meant for another server.
    let what = format!("{method} {}", pattern.as_deref().unwrap_or("an unknown path"));
    let action = pattern.filter(|p| changes(p, method.as_str())).map_or(OTHER_ACTION, |p| action_of(&p).0);
    let entry = AuditEntry { result: AuditResult::Refused, why, ..entry_of(request, action, what) };
    state.audit.record(entry, false);
    Ok(response)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use koios_auth::routes::HTTP_ROUTES;

    use super::*;

    #[test]
    fn every_route_that_changes_something_has_an_action() {
        let changing = HTTP_ROUTES.iter().filter(|row| row.1.split(' ').any(|method| changes(row.0, method)));
        let named = BTreeSet::from_iter(ACTIONS.map(|row| row.0));
        assert_eq!(BTreeSet::from_iter(changing.map(|row| row.0)), named);
    }
}
