//! `/api/v1/cluster/unused-metrics`: the metrics that nothing has read for some time, their cost, and the relabel rule
//! that drops them.

use std::time::Duration;

use actix_web::{HttpResponse, web};
use koios_frontend::UnusedRequest;
use koios_metric_usage::{Reader, Reads, drop_rules};
use koios_model::METRIC_NAME;
use koios_peer_calls::rule_reports::{RuleKind, RuleReport};
use koios_proto::thanos::RulesRequest;
use koios_query::{Querier, QueryError};
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};
use crate::tenants;

/// Default of `unused_for`, milliseconds.
const UNUSED_FOR_MS: i64 = 30 * 86_400_000;

/// Answers GET.
///
/// # Errors
/// `bad_data` for an invalid parameter, and the errors of queries.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let mut request = UnusedRequest {
        tenant: params.tenants().cloned(),
        unused_for_ms: params.duration("unused_for")?.unwrap_or(UNUSED_FOR_MS),
        ignored_selectors: params.all("ignore_selector[]").map(str::to_owned).collect(),
        limit: Some(params.limit()?).filter(|limit| *limit > 0).unwrap_or(usize::MAX),
        mentioned: Default::default(),
        recorded: Default::default(),
        external: state.node_info.external.get(),
    };
    if request.unused_for_ms <= 0 {
        return Err(invalid("unused_for", "it must be greater than 0"));
    }
    let (groups, of_rules) = crate::api::rules::fetch(&state, &params, RulesRequest::default()).await?;
    let querier = state.querier.clone();
    let request = tenants::compute(move || {
        groups.iter().flat_map(|g| &g.rules).for_each(|rule| add_rule(&querier, rule, &mut request));
        request
    });
    let (request, frontend) = (request.await?, state.frontend.clone());
    let timeout = Duration::from_millis(state.querier.limits().timeout_ms);
    let report = async move {
        tokio::time::timeout(timeout, frontend.unused_metrics(request))
            .await
            .unwrap_or(Err(QueryError::Timeout))
    };
    let (mut data, mut warnings) = state.run_on_network(report).await?;
    data["complete"] = json!(data["complete"] == true && of_rules.warnings.is_empty());
    warnings.extend(of_rules.warnings);
    if params.access().is_none_or(|access| access.is_operator) {
        warnings.extend(unseen_readers(&state));
    }
    data["relabelConfigs"] = relabel_configs(&data).into();
    Ok(success(&data.to_string(), ResponseNotes::of(warnings)))
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// A loaded rule uses its metrics even if it was not evaluated here, and so does a template that runs only when its alert
/// fires.
fn add_rule(querier: &Querier, rule: &RuleReport, request: &mut UnusedRequest) {
    if let Ok(expr) = koios_promql::parse(&rule.query) {
        for matchers in expr.selectors() {
            querier.note_use(Reader::Query, Reads::Labels, request.tenant.as_ref(), matchers);
        }
    }
    let templates = rule.labels.iter().chain(rule.annotations.iter().flatten());
    let with_query = templates.map(|(_, text)| text).filter(|t| t.contains("{{") && t.contains("query"));
    let words = with_query.flat_map(|text| text.split(|c: char| !c.is_alphanumeric() && !"_:.".contains(c)));
    request.mentioned.extend(words.map(str::to_owned));
    request.recorded.extend((rule.r#type == RuleKind::Recording).then(|| rule.name.clone()));
}

/// Warnings about the places where the same series can be read without this cluster seeing it.
fn unseen_readers(state: &ApiState) -> Vec<String> {
    let cases = [
        (
            state.node.config_yaml(false).lines().any(|line| line == "remote_write:"),
            "samples are also sent by remote_write, and what is read there is not known",
        ),
        (
            !state.querier.coordinator().endpoints.is_empty(),
            "the metrics of endpoints are included, but queries that go to an endpoint directly are not known",
        ),
    ];
    cases.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

/// The YAML that drops the listed unused metrics, but for the results of rules. Empty if there are none.
fn relabel_configs(data: &Value) -> String {
    let scraped = list(&data["unused"]["metrics"]).filter(|metric| metric["recorded"] == false);
    let patterns = drop_rules(scraped.filter_map(|metric| metric["name"].as_str()).collect());
    if patterns.is_empty() {
        return String::new();
    }
    let rule = |regex| json!({ "source_labels": [METRIC_NAME], "regex": regex, "action": "drop" });
    let yaml = koios_config::to_yaml(
        &json!({ "metric_relabel_configs": Value::from_iter(patterns.into_iter().map(rule)) }),
    );
    // The text is copied without the warnings around it.
    let doubt = "# Not all uses of the whole period are known. Check these metrics before you drop them.\n";
    if data["complete"] == true { yaml } else { format!("{doubt}{yaml}") }
}
