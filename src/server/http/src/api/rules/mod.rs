//! `/api/v1/rules`, `/api/v1/alerts` and `/api/v1/cluster/rules`, for the whole cluster. The first two include external
//! StoreAPI endpoints.

mod backfill;
mod backtest;
pub mod stored;

use actix_web::{HttpResponse, web};
use aws_lc_rs::digest::{SHA256, digest};
use koios_proto::thanos::RulesRequest;
use koios_proto::thanos::rules_request::Type;
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid, parse_bool};
use crate::codec::response::{ApiError, ResponseNotes, success};
use crate::rule_api::GroupDetail;
use koios_query::thanos::rule_groups::{each, group_key};

/// Registers the routes of rules below `/api/v1`.
pub fn configure(config: &mut web::ServiceConfig) {
    config
        .service(web::resource("/rules").get(rules))
        .service(web::resource("/alerts").get(alerts))
        .service(web::resource("/cluster/rules").get(owners))
        .service(web::resource("/admin/rules/backfill").post(backfill::handle))
        .service(web::resource("/backtest").get(backtest::handle).post(backtest::handle));
}

/// The matching groups of all nodes and endpoints that the tenant of a request may see.
pub(super) async fn fetch(
    state: &ApiState,
    params: &Params,
    resource: RulesRequest,
    detail: GroupDetail,
) -> Result<(Vec<Value>, ResponseNotes), ApiError> {
    let resources = state.api_resources().for_request(params);
    let found =
        async move { resources.rule_groups(&resource, &[], detail).await.map_err(ApiError::bad_data) };
    let found = state.run_on_network(found).await?;
    Ok((found.found, ResponseNotes::of(found.warnings)))
}

/// Answers `/rules`.
///
/// # Errors
/// `bad_data` for an invalid parameter.
pub async fn rules(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let kind = match params.first("type").unwrap_or_default().to_lowercase().as_str() {
        "" => Type::All,
        "alert" => Type::Alert,
        "record" => Type::Record,
        other => return Err(invalid("type", &format!("not supported value {other:?}"))),
    };
    params.selectors().map_err(ApiError::bad_data)?;
    let list = |name| params.all(name).map(str::to_owned).collect();
    let resource = RulesRequest {
        r#type: kind.into(),
        matcher_string: list("match[]"),
        rule_name: list("rule_name[]"),
        rule_group: list("rule_group[]"),
        file: list("file[]"),
        ..RulesRequest::default()
    };
    // Prometheus takes this boolean in any case.
    let excludes = parse_bool(&params.first("exclude_alerts").unwrap_or("false").to_lowercase())
        .map_err(|why| invalid("exclude_alerts", &format!("error converting exclude_alerts: {why}")))?;
    let (mut groups, notes) =
        fetch(&state, &params, resource, if excludes { GroupDetail::Rules } else { GroupDetail::Alerts })
            .await?;
    groups.retain(|group| group["rules"][0].is_object());
    let rules = groups.iter_mut().flat_map(|group| each(&mut group["rules"]));
    for rule in rules.filter_map(Value::as_object_mut) {
        // A node of version 0.1.0 leaves out the empty labels of a recording rule.
        rule.entry("labels").or_insert_with(|| json!({}));
        if let Some(alerts) = rule.get_mut("alerts").filter(|_| excludes) {
            *alerts = Value::Null;
        }
    }
    Ok(success(&page(groups, &params)?.to_string(), notes))
}

/// The token of the page that begins with a group, as Prometheus makes it.
fn token(group: &Value) -> String {
    let (file, name) = group_key(group);
    digest(&SHA256, format!("{file};{name}").as_bytes()).as_ref().iter().map(|b| format!("{b:02x}")).collect()
}

fn page(mut groups: Vec<Value>, params: &Params) -> Result<Value, ApiError> {
    let [limit, from] =
        ["group_limit", "group_next_token"].map(|name| params.first(name).filter(|v| !v.is_empty()));
    let limit = match (limit.map(str::parse::<i32>), from) {
        (None, None) => usize::MAX,
        (Some(Ok(limit @ 1..)), _) => limit as usize,
        (None, Some(_)) => return Err(invalid("group_next_token", "it needs group_limit")),
        _ => return Err(invalid("group_limit", "it must be a whole number greater than 0")),
    };
    if let Some(from) = from {
        let unknown = || {
            invalid("group_next_token", "no group has it. If groups were changed, begin at the first page")
        };
        groups.drain(..groups.iter().position(|group| token(group) == from).ok_or_else(unknown)?);
    }
    let next = groups.get(limit).map(|group| ("groupNextToken", token(group).into()));
    groups.truncate(limit);
    Ok([("groups", Value::Array(groups))].into_iter().chain(next).collect())
}

/// Answers `/alerts`.
///
/// # Errors
/// `internal` if the task panicked.
pub async fn alerts(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let resource = RulesRequest { r#type: Type::Alert.into(), ..RulesRequest::default() };
    let (mut groups, notes) = fetch(&state, &params, resource, GroupDetail::Alerts).await?;
    let rules = groups.iter_mut().flat_map(|group| each(&mut group["rules"]));
    let alerts: Value = rules.flat_map(|rule| each(&mut rule["alerts"])).map(Value::take).collect();
    Ok(success(&format!("{{\"alerts\":{alerts}}}"), notes))
}

/// Answers `/cluster/rules`: who evaluates each group, and which files could not be loaded.
///
/// # Errors
/// `internal` if the task panicked.
pub async fn owners(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let rules = state.node.rules();
    let mut found = state.on_network(async move { rules.groups(GroupDetail::Owner).await }).await?;
    if let Some(access) = params.access().filter(|access| !access.is_operator) {
        crate::tenants::visible::retain_groups(&access.scope, &mut found.groups);
        found.load_errors.clear();
    }
    found.groups.sort_by_cached_key(group_key);
    let data = json!({ "groups": found.groups, "loadErrors": found.load_errors });
    Ok(success(&data.to_string(), ResponseNotes::of(found.warnings)))
}
