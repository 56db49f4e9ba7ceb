//! The routes that change rules or their series. They need `--web.enable-admin-api`.
//!
//! `/config/v1/rules` is the ruler configuration API of Mimir, which Grafana and mimirtool use. Grafana recognizes its
//! answers with status 404 by their texts.

use actix_web::{HttpRequest, HttpResponse, web};
use koios_model::decode_text;
use koios_tenant::names::stored_name;
use serde_json::json;

use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};
use crate::rule_api::BackfillRequest;
use crate::tenants::{self, visible};

/// Largest group, bytes of YAML.
const BODY_BYTES_MAX: usize = 1 << 20;

/// Registers `/config/v1/rules`.
pub fn configure(config: &mut web::ServiceConfig) {
    let resource = |path: &str| web::resource(format!("/config/v1/rules{path}")).get(get);
    config
        .service(resource(""))
        .service(
            resource("/{namespace}")
                .app_data(web::PayloadConfig::new(BODY_BYTES_MAX))
                .post(post)
                .delete(delete),
        )
        .service(resource("/{namespace}/{group}").delete(delete));
}

/// The decoded namespace and group, as far as the path has them.
fn names(request: &HttpRequest) -> [Option<String>; 2] {
    let mut names = request.match_info().load::<Vec<String>>().unwrap_or_default().into_iter();
    [names.next(), names.next()]
}

/// The name under which the namespace of a request is stored.
fn stored_namespace(request: &HttpRequest, namespace: &str) -> String {
    stored_name(namespace, tenants::scope(request).as_ref().and_then(|scope| scope.mark()))
}

fn not_found(is_group: bool) -> HttpResponse {
    let text = if is_group { "group does not exist\n" } else { "no rule groups found\n" };
    HttpResponse::NotFound().content_type("text/plain").body(text)
}

fn accepted() -> HttpResponse {
    HttpResponse::Accepted().json(json!({ "status": "success", "data": null, "errorType": "", "error": "" }))
}

async fn get(state: web::Data<ApiState>, request: HttpRequest) -> Result<HttpResponse, ApiError> {
    let (all, [namespace, group]) = (state.node.rules().stored(), names(&request));
    let all = tenants::scope(&request).map(|scope| visible::entries(&scope, &all).collect()).unwrap_or(all);
    let found = match (namespace, &group) {
        (None, _) => Some(all),
        (Some(namespace), None) => all.get(&namespace).map(|groups| json!({ namespace: groups })),
        (Some(namespace), Some(name)) => {
            all[namespace].as_array().into_iter().flatten().find(|g| g["name"] == *name).cloned()
        }
    };
    let Some(found) = found else { return Ok(not_found(group.is_some())) };
    let yaml = serde_saphyr::to_string(&found).map_err(|e| ApiError::internal(&e.to_string()))?;
    Ok(HttpResponse::Ok().content_type("application/yaml").body(yaml))
}

async fn post(
    state: web::Data<ApiState>,
    namespace: web::Path<String>,
    request: HttpRequest,
    body: web::Bytes,
) -> Result<HttpResponse, ApiError> {
    let namespace = stored_namespace(&request, &namespace);
    let (rules, yaml) =
        (state.node.rules(), decode_text(body.to_vec()).map_err(|e| ApiError::bad_data(e.to_string()))?);
    state.run_on_network(async move { rules.put(&namespace, &yaml).await }).await.map(|()| accepted())
}

async fn delete(state: web::Data<ApiState>, request: HttpRequest) -> Result<HttpResponse, ApiError> {
    let (rules, [namespace, group]) = (state.node.rules(), names(&request));
    let (is_group, namespace) = (group.is_some(), stored_namespace(&request, &namespace.unwrap_or_default()));
    let deleted = async move { rules.delete(&namespace, group.as_deref()).await };
    Ok(if state.run_on_network(deleted).await? { accepted() } else { not_found(is_group) })
}

/// Answers `/api/v1/admin/rules/backfill`.
///
/// # Errors
/// `bad_data` for an unknown rule or an invalid range, and the errors of queries.
pub async fn backfill(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Err(ApiError::unavailable(
            "admin APIs disabled. Start the node with --web.enable-admin-api".to_owned(),
        ));
    }
    let request = BackfillRequest {
        name: params.first("rule").unwrap_or_default().to_owned(),
        start_ms: params.time("start", None)?,
        end_ms: params.time("end", None)?,
        dry_run: params.boolean("dry_run").map_err(|why| invalid("dry_run", &why))? == Some(true),
    };
    let rules = state.node.rules();
    let written = state.run_on_network(async move { rules.backfill(request).await }).await?;
    Ok(success(&written.to_string(), ResponseNotes::default()))
}
