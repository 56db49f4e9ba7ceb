//! `/api/v1/backtest`: when an alerting rule would have fired, also with other thresholds and durations.
//!
//! Its range queries are those of the caller: they wait, count and are limited like any other. Together they have the
//! timeout and the longest range of one query.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use actix_web::{HttpResponse, web};
use koios_frontend::{Caller, Frontend};
use koios_model::duration::format_duration;
use koios_model::format::parse_go_float;
use koios_model::{METRIC_NAME, Matcher};
use koios_peer_calls::rule_reports::{GroupReport, RuleReport};
use koios_promql::QueryValue;
use koios_proto::thanos::{RulesRequest, rules_request};
use koios_query::{MaxResolution, MetadataRequest, MissingRange, QueryError, QueryRequest};
use koios_rules::backtest::{Backtest, BacktestError, BacktestRange, BacktestRule};
use koios_tenant::Resource;
use serde_json::Number;

use crate::api_state::ApiState;
use crate::codec::caller::RequestCaller;
use crate::codec::params::{Params, invalid, read_duration};
use crate::codec::response::{ApiError, ResponseNotes, success};
use crate::codec::thanos_params::query_options;
use crate::tenants;

/// Length of the range if the request has no start, milliseconds.
const RANGE_MS: i64 = 7 * 86_400_000;
/// Without `step`, a range of more intervals gets a multiple of the interval. 30 days at 15 s fit.
const DEFAULT_STEPS_MAX: u64 = 175_000;
/// Firings that are listed for each variant if the request has no limit, and at most.
const FIRINGS: usize = 100;
const FIRINGS_MAX: usize = 10_000;
/// Selectors for which it is checked that they match a series.
const SELECTORS_CHECKED: usize = 10;

impl From<BacktestError> for ApiError {
    fn from(error: BacktestError) -> Self {
        match error {
            BacktestError::Invalid(why) => Self::bad_data(why),
            BacktestError::NoMemory(why) => koios_query::QueryError::from(why).into(),
        }
    }
}

/// Answers GET and POST.
///
/// # Errors
/// `bad_data` for an unknown or invalid rule and for too much work, and the errors of queries.
pub async fn handle(
    state: web::Data<ApiState>,
    params: Params,
    RequestCaller(caller): RequestCaller,
) -> Result<HttpResponse, ApiError> {
    let (group, loaded) = loaded_rule(&state, &params).await?;
    let mut warnings = Vec::new();
    let rule = rule(&state, &params, &group, &loaded, &mut warnings)?;
    let range = range(&state, &params, &group, &mut warnings)?;
    let firings_max =
        Some(params.limit()?).filter(|limit| *limit > 0).map_or(FIRINGS, |limit| limit.min(FIRINGS_MAX));
    let mut options = query_options(&params)?;
    if options.resolution == MaxResolution::Configured {
        // As for the instant queries of rules.
        options.resolution = MaxResolution::Fixed(0);
    }
    let request = QueryRequest {
        query: rule.expr.clone(),
        start_ms: range.start_ms,
        end_ms: range.end_ms,
        step_ms: range.step_ms,
        lookback_ms: None,
        timeout_ms: None,
        // A step that is left out would look like the end of an alert.
        partial: params.partial()?.or(state.querier.limits().partial_response).or(Some(false)),
        options,
    };
    let backtest = tenants::compute(move || Backtest::new(rule, range, firings_max)).await??;
    let (frontend, timeout) =
        (state.frontend.clone(), Duration::from_millis(state.querier.limits().timeout_ms));
    let work = async move {
        let work = run(frontend.clone(), backtest, request.clone(), caller.clone());
        let timed = tokio::time::timeout(timeout, frontend.run_backtest(&request, caller, work)).await;
        timed.unwrap_or_else(|_| Err(QueryError::Timeout.into()))
    };
    let (data, more) = state.run_on_network(work).await?;
    warnings.extend(more);
    Ok(success(&data, ResponseNotes::of(warnings)))
}

/// The group and the rule that `rule` names, as `/api/v1/rules` has them. Both are empty for a new rule.
async fn loaded_rule(state: &ApiState, params: &Params) -> Result<(GroupReport, RuleReport), ApiError> {
    let Some(name) = params.first("rule") else { return Ok(Default::default()) };
    let wanted = RulesRequest {
        r#type: rules_request::Type::Alert.into(),
        rule_name: vec![name.to_owned()],
        ..RulesRequest::default()
    };
    let (groups, _) = super::fetch(state, params, wanted).await?;
    let rules = Vec::from_iter(groups.iter().flat_map(|g| g.rules.iter().map(move |r| (g, r))));
    if let Some(index) = params.first("rule_index") {
        let why = || {
            invalid(
                "rule_index",
                &format!("give a number below {}, that of the rules of this name", rules.len()),
            )
        };
        let (group, rule) = index.parse().ok().and_then(|at: usize| rules.get(at)).ok_or_else(why)?;
        return Ok(((*group).clone(), (*rule).clone()));
    }
    let queries = BTreeSet::from_iter(rules.iter().map(|(_, rule)| rule.query.as_str()));
    if queries.len() > 1 && params.first("query").is_none() {
        let all = Vec::from_iter(queries).join("; ");
        return Err(invalid(
            "rule",
            &format!("several rules have this name. Also give the query of one: {all}"),
        ));
    }
    let with_query = rules.iter().find(|(_, rule)| Some(rule.query.as_str()) == params.first("query"));
    match with_query.or(rules.first()) {
        Some((group, rule)) => Ok(((*group).clone(), (*rule).clone())),
        None if params.first("query").is_some() => Ok(Default::default()),
        None => Err(invalid(
            "rule",
            &format!("the cluster has no alerting rule {name:?}. To try a new one, give its query"),
        )),
    }
}

fn milliseconds(seconds: Option<&Number>) -> Option<i64> {
    seconds?.as_f64().map(|seconds| (seconds * 1000.0).round() as i64)
}

/// The value of the parameter `name` or else of the loaded rule, then the values of `name[]`.
fn durations(params: &Params, name: &str, loaded: Option<&Number>) -> Result<Vec<i64>, ApiError> {
    let read = |name: &str, text: &str| {
        let why = || invalid(name, &format!("{text:?} is not a duration like 0s or 5m"));
        read_duration(text).filter(|ms| *ms >= 0).ok_or_else(why)
    };
    let own = params.first(name).map_or(Ok(milliseconds(loaded).unwrap_or(0)), |text| read(name, text));
    let list = format!("{name}[]");
    [own]
        .into_iter()
        .chain(params.all(&list).filter(|text| !text.is_empty()).map(|text| read(&list, text)))
        .collect()
}

fn rule(
    state: &ApiState,
    params: &Params,
    group: &GroupReport,
    loaded: &RuleReport,
    warnings: &mut Vec<String>,
) -> Result<BacktestRule, ApiError> {
    let expr = params.first("query").or(params.first("rule").map(|_| loaded.query.as_str()));
    if expr == Some("") {
        return Err(invalid("rule", "these credentials may not see its query. Give a query too"));
    }
    let mut labels: BTreeMap<String, String> = match params.first("labels") {
        Some(_) => params.label_set()?,
        None => loaded.labels.clone(),
    };
    for (name, _) in labels.extract_if(.., |_, text| crate::tenants::restricted::calls_query(text)) {
        warnings.push(format!("the label {name} is left out, because its template makes a query"));
    }
    let threshold = |text: &str| {
        let why = || invalid("threshold[]", &format!("{text:?} is not a number"));
        parse_go_float(text).filter(|value| value.is_finite()).ok_or_else(why)
    };
    Ok(BacktestRule {
        name: params.first("rule").unwrap_or("Backtest").to_owned(),
        expr: expr
            .ok_or_else(|| ApiError::bad_data("no rule or query parameter provided".to_owned()))?
            .to_owned(),
        labels,
        limit: group.limit.as_ref().and_then(Number::as_u64).unwrap_or(0),
        thresholds: params
            .all("threshold[]")
            .filter(|text| !text.is_empty())
            .map(threshold)
            .collect::<Result<_, _>>()?,
        for_ms: durations(params, "for", loaded.duration.as_ref())?,
        keep_firing_ms: durations(params, "keep_firing_for", loaded.keep_firing_for.as_ref())?,
        external: (state.node_info.external.get(), state.pages.external_url.clone()),
    })
}

fn range(
    state: &ApiState,
    params: &Params,
    group: &GroupReport,
    warnings: &mut Vec<String>,
) -> Result<BacktestRange, ApiError> {
    // The future has no samples, so every alert would seem to end there.
    let end_ms = params.time("end", Some(i64::MAX))?.min(state.clock.now_ms());
    let start_ms = params.time("start", Some(end_ms.saturating_sub(RANGE_MS)))?;
    if end_ms < start_ms {
        return Err(invalid("start", "it must be before end, and in the past"));
    }
    let length_ms = end_ms.abs_diff(start_ms);
    let interval_ms =
        milliseconds(group.interval.as_ref()).unwrap_or(state.querier.limits().subquery_step_ms.get()).max(1);
    let step_ms = match params.duration("step")? {
        Some(..=0) => return Err(invalid("step", "it must be greater than 0")),
        Some(given_ms) => given_ms,
        None => {
            let step_ms =
                interval_ms * (length_ms / interval_ms as u64).div_ceil(DEFAULT_STEPS_MAX).max(1) as i64;
            let [step, interval] = [step_ms, interval_ms].map(format_duration);
            let why =
                format!("the range is long, so the rule is evaluated every {step} and not every {interval}");
            warnings.extend((step_ms > interval_ms).then_some(why));
            step_ms
        }
    };
    if let Some(Err(limit)) = params.tenants().map(|scope| scope.check(Resource::QueryLength, length_ms)) {
        return Err(ApiError::bad_data(limit.to_string()));
    }
    state.frontend.check_length(start_ms, end_ms)?;
    Ok(BacktestRange { start_ms, end_ms, step_ms })
}

/// Returns `data` and the warnings. `whole` has the expression and all times.
async fn run(
    frontend: Arc<Frontend>,
    mut backtest: Backtest,
    whole: QueryRequest,
    caller: Caller,
) -> Result<(String, BTreeSet<String>), ApiError> {
    let (querier, mut warnings) = (frontend.querier(), empty_selectors(&frontend, &whole).await?);
    let memory = Arc::new(querier.coordinator().local_querier.memory.request());
    while let Some((expr, BacktestRange { start_ms, end_ms, .. })) = backtest.next_query() {
        let request = QueryRequest { query: expr.to_owned(), start_ms, end_ms, ..whole.clone() };
        let response = frontend.query(request, caller.clone()).await?.response;
        warnings.extend(response.gaps.iter().map(MissingRange::to_warning).chain(response.output.warnings));
        let QueryValue::Matrix(result) = response.output.value else {
            return Err(ApiError::internal("a range query returned no matrix"));
        };
        let memory = memory.clone();
        backtest = querier.run_on_pool(move || backtest.add(&result, &memory).map(|()| backtest)).await??;
    }
    Ok((querier.run_on_pool(move || backtest.finish(&memory).map(|data| data.to_string())).await??, warnings))
}

/// Warnings for the selectors without series. A rule that never fires for that reason would look like a quiet one.
async fn empty_selectors(frontend: &Frontend, whole: &QueryRequest) -> Result<BTreeSet<String>, ApiError> {
    let (querier, mut warnings) = (frontend.querier(), BTreeSet::new());
    let (planner, request) = (querier.clone(), whole.clone());
    for select in querier
        .run_on_pool(move || planner.plan_selects(&request))
        .await??
        .into_iter()
        .take(SELECTORS_CHECKED)
    {
        let text = Vec::from_iter(select.matchers.iter().map(Matcher::to_string)).join(", ");
        let request = MetadataRequest {
            selectors: vec![select.matchers],
            mint: select.min_time_ms,
            maxt: select.max_time_ms,
            partial: Some(true),
            options: whole.options.clone(),
        };
        if querier.label_values(&request, METRIC_NAME).await?.0.is_empty() {
            warnings.insert(format!("no series matches {{{text}}} in this range"));
        }
    }
    Ok(warnings)
}
