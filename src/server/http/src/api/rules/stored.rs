//! `/config/v1/rules`: the ruler API of Mimir, which Grafana, mimirtool and Alloy use. It needs `--web.enable-admin-api`.
//!
//! Groups from files, operator objects and endpoints can be read here too, because Grafana shows a group that this API
//! lacks as being deleted. Grafana recognizes the answers with status 404 by their texts.

use actix_web::http::header::USER_AGENT;
use actix_web::{HttpRequest, HttpResponse, web};
use koios_model::decode_text;
use koios_model::duration::format_duration;
use koios_peer_calls::rule_reports::{GroupReport, RuleKind, RuleReport};
use koios_proto::thanos::RulesRequest;
use koios_tenant::names::stored_name;
use serde_json::{Map, Number, Value, json};

use crate::api_state::ApiState;
use crate::audit::AuditNote;
use crate::codec::params::Params;
use crate::codec::response::ApiError;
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

/// The groups that are not stored, in the form of `/api/v1/rules`. `names` narrows them, as far as it is set.
async fn read_only_groups(
    state: &ApiState,
    request: &HttpRequest,
    [namespace, group]: [Option<String>; 2],
) -> Result<Vec<GroupReport>, ApiError> {
    let wanted = RulesRequest {
        file: Vec::from_iter(namespace),
        rule_group: Vec::from_iter(group),
        ..RulesRequest::default()
    };
    let (mut groups, _) = super::fetch(state, &Params::from_url(request)?, wanted).await?;
    let rules = state.node.rules();
    groups.retain(|g| !rules.is_stored(&stored_namespace(request, &g.file), &g.name));
    Ok(groups)
}

/// A group of `/api/v1/rules` as a rule file has it.
fn definition(group: &GroupReport) -> Value {
    let duration = |seconds: &Option<Number>| {
        Some(format_duration((seconds.as_ref()?.as_f64()? * 1000.0).round() as i64))
    };
    let without_unset = |mut object: Value| {
        let is_set = |name: &str, v: &Value| {
            let is_duration = ["for", "keep_firing_for", "interval"].contains(&name);
            !(v.is_null() || *v == json!({}) || *v == 0 || (is_duration && *v == "0s"))
        };
        object.as_object_mut().into_iter().for_each(|fields| fields.retain(|name, v| is_set(name, v)));
        object
    };
    let rule = |rule: &RuleReport| {
        let kind = if rule.r#type == RuleKind::Alerting { "alert" } else { "record" };
        without_unset(json!({
            kind: rule.name, "expr": rule.query, "for": duration(&rule.duration),
            "keep_firing_for": duration(&rule.keep_firing_for), "labels": rule.labels, "annotations": rule.annotations,
        }))
    };
    let rules = Value::from_iter(group.rules.iter().map(rule));
    without_unset(
        json!({ "name": group.name, "interval": duration(&group.interval), "limit": group.limit, "rules": rules }),
    )
}

/// Only Grafana gets the read-only groups in the list of all. `mimirtool rules sync` would try to delete them.
fn is_grafana(request: &HttpRequest) -> Result<bool, ApiError> {
    let is_named =
        request.headers().get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Grafana/"));
    Ok(is_named || Params::from_url(request)?.first("subtype").is_some())
}

async fn get(state: web::Data<ApiState>, request: HttpRequest) -> Result<HttpResponse, ApiError> {
    let (all, [namespace, group]) = (state.node.rules().stored(), names(&request));
    let mut all =
        tenants::scope(&request).map(|scope| visible::entries(&scope, &all).collect()).unwrap_or(all);
    let find = |all: &Value| match (&namespace, &group) {
        (None, _) => Some(all.clone()),
        (Some(namespace), None) => all.get(namespace).map(|groups| json!({ namespace: groups })),
        (Some(namespace), Some(name)) => {
            all[namespace].as_array().into_iter().flatten().find(|g| g["name"] == *name).cloned()
        }
    };
    if is_grafana(&request)? && group.is_none() || find(&all).is_none() {
        let mut lists: Map<String, Value> = all.as_object_mut().map(std::mem::take).unwrap_or_default();
        for group in read_only_groups(&state, &request, names(&request)).await? {
            let list = lists.entry(&group.file).or_insert(json!([]));
            list.as_array_mut().into_iter().for_each(|list| list.push(definition(&group)));
        }
        all = lists.into();
    }
    let Some(found) = find(&all) else { return Ok(not_found(group.is_some())) };
    Ok(HttpResponse::Ok().content_type("application/yaml").body(koios_config::to_yaml(&found)))
}

fn read_only(namespace: &str) -> ApiError {
    ApiError::bad_data(format!(
        "the groups of {namespace:?} come from a rule file, a PrometheusRule object or an endpoint. Change them there, \
         or use another namespace"
    ))
}

async fn post(
    state: web::Data<ApiState>,
    namespace: web::Path<String>,
    request: HttpRequest,
    body: web::Bytes,
) -> Result<HttpResponse, ApiError> {
    let (shown, namespace) = (namespace.clone(), stored_namespace(&request, &namespace));
    let (rules, yaml) =
        (state.node.rules(), decode_text(body.to_vec()).map_err(|e| ApiError::bad_data(e.to_string()))?);
    // An edited copy of a group of a file would be evaluated beside it.
    let before = rules.stored().get_mut(&namespace).map(Value::take);
    if before.is_none() && !read_only_groups(&state, &request, names(&request)).await?.is_empty() {
        return Err(read_only(&shown));
    }
    let put = async move { rules.put(&namespace, &yaml).await.map(|()| rules.stored()[&namespace].clone()) };
    let after = state.run_on_network(put).await?;
    let is_new =
        |group: &&Value| before.as_ref().and_then(Value::as_array).is_none_or(|old| !old.contains(group));
    for name in
        after.as_array().into_iter().flatten().filter(is_new).filter_map(|group| group["name"].as_str())
    {
        AuditNote::of(&request).add(&format!("group={name}"));
    }
    Ok(accepted())
}

async fn delete(state: web::Data<ApiState>, request: HttpRequest) -> Result<HttpResponse, ApiError> {
    let (rules, [shown, group]) = (state.node.rules(), names(&request));
    let shown = shown.unwrap_or_default();
    let (is_group, namespace) = (group.is_some(), stored_namespace(&request, &shown));
    if state.run_on_network(async move { rules.delete(&namespace, group.as_deref()).await }).await? {
        Ok(accepted())
    } else if read_only_groups(&state, &request, names(&request)).await?.is_empty() {
        Ok(not_found(is_group))
    } else {
        Err(read_only(&shown))
    }
}
