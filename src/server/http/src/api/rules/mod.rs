//! `/api/v1/rules`, `/api/v1/alerts` and `/api/v1/cluster/rules`, for the whole cluster. The first two include external
//! StoreAPI endpoints.

mod backfill;
mod backtest;
mod groups;
pub mod stored;

use std::collections::BTreeMap;

use actix_web::{HttpResponse, web};
use koios_peer_calls::rule_reports::AlertReport;
use koios_peer_calls::rule_reports::{GroupReport, RuleKind};
use koios_proto::thanos::RulesRequest;
use koios_proto::thanos::rules_request::Type;
use serde::Serialize;
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid, parse_bool};
use crate::codec::response::{ApiError, ResponseNotes, large_success, success};
use crate::rule_api::{GroupDetail, RuleSelection};

/// Registers the routes of rules below `/api/v1`.
pub fn configure(config: &mut web::ServiceConfig) {
    config
        .service(web::resource("/rules").get(rules))
        .service(web::resource("/alerts").get(alerts))
        .service(web::resource("/cluster/rules").get(owners))
        .service(web::resource("/admin/rules/backfill").post(backfill::handle))
        .service(web::resource("/backtest").get(backtest::handle).post(backtest::handle));
}

/// The matching groups of all nodes and endpoints that the tenant of a request may see, without their alerts.
pub(super) async fn fetch(
    state: &ApiState,
    params: &Params,
    request: RulesRequest,
) -> Result<(Vec<GroupReport>, ResponseNotes), ApiError> {
    let resources = state.api_resources().for_request(params);
    let found = async move { resources.rule_groups(&request, &[], GroupDetail::Rules, false).await };
    let found = state.run_on_network(found).await?;
    Ok((found.found, ResponseNotes::of(found.warnings)))
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RulePage {
    groups: Vec<GroupReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group_next_token: Option<String>,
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
    let detail = if excludes { GroupDetail::Rules } else { GroupDetail::Alerts };
    let (resources, (limit, from)) = (state.api_resources().for_request(&params), page(&params)?);
    let found = state.run_on_network(async move {
        match limit {
            Some(limit) => resources.rule_page(&resource, detail, from, limit + 1).await,
            None => resources.rule_groups(&resource, &[], detail, false).await,
        }
    });
    let found = found.await?;
    let (mut groups, limit) = (found.found, limit.unwrap_or(usize::MAX));
    groups.retain(|group| !group.rules.is_empty());
    let group_next_token = groups.get(limit).map(|group| groups::token(&group.key()));
    groups.truncate(limit);
    let rules = groups.iter_mut().filter(|_| excludes).flat_map(|group| &mut group.rules);
    rules.filter(|rule| rule.r#type == RuleKind::Alerting).for_each(|rule| rule.alerts = Some(None));
    large_success(move || RulePage { groups, group_next_token }, found.warnings).await
}

/// The number of groups on the page, and the token of the first.
fn page(params: &Params) -> Result<(Option<usize>, Option<String>), ApiError> {
    let [limit, from] =
        ["group_limit", "group_next_token"].map(|name| params.first(name).filter(|v| !v.is_empty()));
    match (limit.map(str::parse::<i32>), from) {
        (None, None) => Ok((None, None)),
        (Some(Ok(limit @ 1..)), _) => Ok((Some(limit as usize), from.map(str::to_owned))),
        (None, Some(_)) => Err(invalid("group_next_token", "it needs group_limit")),
        _ => Err(invalid("group_limit", "it must be a whole number greater than 0")),
    }
}

/// Answers `/alerts`.
///
/// # Errors
/// `internal` if the task panicked.
pub async fn alerts(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let (alerts, warnings) = fetch_alerts(&state, &params).await?;
    large_success(move || BTreeMap::from([("alerts", alerts)]), warnings).await
}

/// The alerts of all nodes and endpoints that the tenant of a request may see, and warnings.
pub(super) async fn fetch_alerts(
    state: &ApiState,
    params: &Params,
) -> Result<(Vec<AlertReport>, Vec<String>), ApiError> {
    let resource = RulesRequest { r#type: Type::Alert.into(), ..RulesRequest::default() };
    let resources = state.api_resources().for_request(params);
    let found = async move { resources.rule_groups(&resource, &[], GroupDetail::Alerts, true).await };
    let found = state.run_on_network(found).await?;
    let rules = found.found.into_iter().flat_map(|group| group.rules);
    Ok((rules.filter_map(|rule| rule.alerts?).flatten().collect(), found.warnings))
}

/// Answers `/cluster/rules`: who evaluates each group, and which files could not be loaded.
///
/// # Errors
/// `internal` if the task panicked.
pub async fn owners(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let rules = state.node.rules();
    let mut found = state
        .on_network(async move { rules.groups(RuleSelection::default(), GroupDetail::Owner).await })
        .await?;
    if let Some(access) = params.access().filter(|access| !access.is_operator) {
        crate::tenants::visible::retain_groups(&access.scope, &mut found.groups);
        found.load_errors.clear();
    }
    found.groups.sort_by_cached_key(GroupReport::key);
    let owner = |g: &GroupReport| json!({ "file": g.file, "name": g.name, "node": g.node, "missedEvaluations": g.missed_evaluations });
    let groups = Value::from_iter(found.groups.iter().map(owner));
    let data = json!({ "groups": groups, "loadErrors": found.load_errors });
    Ok(success(&data.to_string(), ResponseNotes::of(found.warnings)))
}
