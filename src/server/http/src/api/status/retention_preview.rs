//! `/api/v1/cluster/retention-preview`: the bytes that a retention by series would save, and the rules and dashboards
//! that read further back than it keeps their series.

use std::sync::Arc;

use actix_web::{HttpResponse, web};
use koios_compact::series_changes::RetentionPlan;
use koios_deletion::bucket_reports::{PreviewRequest, RetentionPreview};
use koios_metric_usage::tenant_key;
use koios_model::{Labels, METRIC_NAME, MatchType, Matcher};
use koios_promql::{QueryParams, QueryPlan};
use koios_proto::thanos::RulesRequest;
use koios_query::{MetadataRequest, QueryOptions};
use koios_tenant::{TenantScope, with_external_labels};
use serde_json::{Value, json};

use crate::api::admin_tsdb::selector_texts;
use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};
use crate::rule_api::GroupReport;
use crate::tenants;

/// Each costs a request for series.
const READERS_MAX: usize = 500;
const ENTRIES_MAX: usize = 100;
/// Of each entry, up to this many series of this last time are counted.
const SERIES_MAX: usize = 10_000;
const COUNTED_MS: i64 = 7 * 86_400_000;

/// A selector of a rule, a dashboard or other queries.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SelectorReader {
    kind: &'static str,
    age_ms: i64,
    name: String,
    selector: String,
}

fn rule_readers(group: &GroupReport, now_ms: i64) -> Vec<SelectorReader> {
    let mut readers = Vec::new();
    for rule in &group.rules {
        let Ok(expr) = koios_promql::parse(&rule.query) else { continue };
        let Ok(plan) = QueryPlan::new(&expr, &QueryParams::instant(now_ms)) else { continue };
        readers.extend(plan.selects().iter().map(|select| SelectorReader {
            kind: "rule",
            age_ms: now_ms.saturating_sub(select.min_time_ms).saturating_add(1),
            name: format!("{}/{}", group.name, rule.name),
            selector: selector_texts(&[&select.matchers], None).concat(),
        }));
    }
    readers
}

/// All readers of the tenant: rules, dashboards, then other queries, and of each kind the furthest first.
async fn readers(
    state: &ApiState,
    params: &Params,
    warnings: &mut Vec<String>,
) -> Result<Vec<SelectorReader>, ApiError> {
    let (groups, notes) = crate::api::rules::fetch(state, params, RulesRequest::default()).await?;
    warnings.extend(notes.warnings);
    let (now_ms, tenant) = (state.clock.now_ms(), tenant_key(params.tenants()));
    let mut all =
        tenants::compute(move || Vec::from_iter(groups.iter().flat_map(|group| rule_readers(group, now_ms))))
            .await?;
    let (frontend, key) = (state.frontend.clone(), tenant.to_owned());
    warnings.extend(state.on_network(async move { frontend.take_usage_of_all(&key).await }).await?);
    for (dashboard, selector, age_ms) in state.querier.usage().copy(Some(tenant)).ages.of(tenant, now_ms) {
        let kind = if dashboard.is_empty() { "query" } else { "dashboard" };
        all.push(SelectorReader { kind, age_ms, name: dashboard.to_owned(), selector: selector.to_owned() });
    }
    all.sort_by(|a, b| (a.name.is_empty(), b).cmp(&(b.name.is_empty(), a)));
    all.dedup();
    Ok(all)
}

/// The entry for a reader, if it would miss raw samples of a stored series.
async fn affected(
    state: &ApiState,
    params: &Params,
    reader: &SelectorReader,
    plan: &Arc<RetentionPlan>,
) -> Result<Option<Value>, ApiError> {
    let (querier, now_ms) = (state.querier.clone(), state.clock.now_ms());
    let request = MetadataRequest {
        selectors: Vec::from_iter(koios_promql::parse_selector(&reader.selector)),
        mint: now_ms.saturating_sub(reader.age_ms),
        maxt: now_ms,
        partial: Some(true),
        options: QueryOptions { tenants: params.tenants().cloned(), ..QueryOptions::default() },
    };
    let (series, _) = state.run_on_network(async move { querier.series(&request, usize::MAX).await }).await?;
    let plan = plan.clone();
    let age_ms = reader.age_ms;
    let tenant = params.tenants().and_then(TenantScope::mark).map(str::to_owned);
    let too_short = tenants::compute(move || {
        Vec::from_iter(series.iter().map(plan.of_series(tenant.as_deref())).filter(|ms| ms[0] < age_ms))
    })
    .await?;
    Ok(too_short.iter().min().map(|ms| {
        json!({
            "kind": reader.kind, "name": reader.name, "selector": reader.selector, "series": too_short.len(),
            "readSeconds": age_ms / 1000, "keptSeconds": ms[0] / 1000,
            "downsampled": too_short.iter().all(|ms| ms[2] >= age_ms),
        })
    }))
}

/// For each entry that applies to the tenant, the number of recent series that get its retention.
async fn entries(state: &ApiState, params: &Params, plan: &RetentionPlan) -> Result<Vec<Value>, ApiError> {
    let rules = plan.rules_of_tenant(params.tenants().and_then(TenantScope::mark));
    let external = state.node_info.external.get();
    let now_ms = state.clock.now_ms();
    let mut listed = Vec::new();
    for (at, (matchers, retention_ms)) in rules[..rules.len() - 1].iter().enumerate().take(ENTRIES_MAX) {
        let mut selectors = with_external_labels(matchers, &external);
        selectors.iter_mut().for_each(|set| set.extend(Matcher::new(MatchType::NotEqual, METRIC_NAME, "")));
        let options = QueryOptions { tenants: params.tenants().cloned(), ..QueryOptions::default() };
        let request = MetadataRequest {
            selectors,
            mint: now_ms - COUNTED_MS,
            maxt: now_ms,
            partial: Some(true),
            options,
        };
        let querier = state.querier.clone();
        let (series, _) =
            state.run_on_network(async move { querier.series(&request, SERIES_MAX).await }).await?;
        let is_first =
            |labels: &&Labels| !rules[..at].iter().any(|(earlier, _)| plan.selects(earlier, labels));
        listed.push(json!({
            "selector": selector_texts(&[matchers], None).concat(),
            "keptSeconds": if retention_ms[2] < i64::MAX { Some(retention_ms[2] / 1000) } else { None },
            "series": series.iter().filter(is_first).count(),
            "hasMore": series.len() >= SERIES_MAX,
        }));
    }
    Ok(listed)
}

/// Answers GET.
///
/// # Errors
/// `bad_data` for an invalid list.
pub async fn handle(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let only = params.access().filter(|access| !access.is_operator).and_then(|access| access.scope.single());
    let settings = params.first("settings").map(serde_json::from_str).transpose();
    let request = PreviewRequest {
        settings: settings.map_err(|e| invalid("settings", &e.to_string()))?.unwrap_or_default(),
        rules: params.first("retention_by_series").map(str::to_owned),
        tenant: only.map(str::to_owned),
    };
    let (deletions, calls) = (state.node.deletions(), state.calls.clone());
    let retention = deletions.setup.retention.clone();
    let planned = request.clone();
    let (plan, of_entries) =
        tenants::compute(move || retention.planned(planned.rules.as_deref(), &planned.settings))
            .await?
            .map_err(|e| ApiError::bad_data(e.to_string()))?;
    let (buckets, mut warnings) = state
        .on_network(async move { deletions.ask_buckets::<RetentionPreview>(&calls, &request).await })
        .await?;
    let [stored, saved, unread] =
        buckets.iter().fold([0; 3], |[a, b, c], one| [a + one.stored, b + one.saved, c + one.unread]);
    // What was not checked counts as lost.
    let keeps_less = !warnings.is_empty() || buckets.iter().any(|one| one.keeps_less != Some(false));
    warnings.extend((unread > 0).then(|| format!("blocks that cannot be read are not counted: {unread}")));
    if params.access().is_some_and(|access| access.is_operator) {
        warnings.push("the bytes are those of all tenants, the readers those of the default tenant. Name another one in a header".to_owned());
    }

    if only.is_none() {
        warnings.extend(of_entries);
    }
    let plan = Arc::new(plan);
    let shortest_ms = plan.shortest_ms(params.tenants().and_then(TenantScope::mark));
    let (mut all, mut listed) = (readers(&state, &params, &mut warnings).await?, Vec::new());
    all.retain(|reader| shortest_ms < reader.age_ms);
    if all.len() > READERS_MAX {
        warnings.push(format!(
            "only {READERS_MAX} of the {} selectors that read this far back were checked",
            all.len()
        ));
    }
    for reader in all.iter().take(READERS_MAX) {
        match affected(&state, &params, reader, &plan).await {
            Ok(entry) => listed.extend(entry),
            Err(why) => warnings.push(format!(
                "{} {} was not checked for {}: {}",
                reader.kind, reader.name, reader.selector, why.message
            )),
        }
    }
    let entries = entries(&state, &params, &plan).await.unwrap_or_else(|why| {
        warnings.push(format!("the series of the entries are not counted: {}", why.message));
        Vec::new()
    });
    let data = json!({
        "storedBytes": stored, "savedBytes": saved, "readers": listed, "entries": entries, "keepsLess": keeps_less,
        "hasOwnBucket": state.node.copies().receiver.storage.own_bucket,
    });
    Ok(success(&data.to_string(), ResponseNotes::of(warnings)))
}
