//! `/api/v1/admin/tsdb/rewrite`: tries relabel rules on the stored series of the whole cluster, and then has compaction
//! apply them.

use std::collections::BTreeSet;

use actix_web::{HttpResponse, web};
use koios_deletion::bucket_reports::{BucketRewrites, RewriteStatus};
use koios_deletion::rewrites::RewriteEffect;
use koios_metric_usage::any_name;
use koios_model::duration::format_duration;
use koios_model::timestamp::rfc3339;
use koios_model::{HasErrorCode, Labels, METRIC_NAME, MatchType, Matcher};
use koios_placement::deletion_log::KnownRewrite;
use koios_query::{MetadataRequest, QueryOptions};
use koios_tenant::{STORED_LABEL, TenantScope, with_external_labels};
use serde_json::{Value, json};

use super::{disabled, selector_texts};
use crate::api::MIN_TIME_MS;
use crate::api_state::ApiState;
use crate::audit::AuditNote;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};
use crate::tenants;

const HOUR_MS: i64 = 3_600_000;
/// Samples of this age may be in a head, where they wait for their rewrites. Milliseconds.
const HEAD_MS: i64 = 3 * HOUR_MS;
/// Entries of each list in the response, and series that are named for one collision.
const SHOWN_MAX: usize = 20;
const NAMED_MAX: usize = 3;
const RULES_BYTES_MAX: usize = 64 << 10;

pub(super) async fn buckets(state: &ApiState) -> Result<(Vec<BucketRewrites>, Vec<String>), ApiError> {
    let (deletions, calls) = (state.node.deletions(), state.calls.clone());
    state.on_network(async move { deletions.ask_buckets::<RewriteStatus>(&calls, &()).await }).await
}

/// The requested range, and a warning. A downsampled window cannot be divided, and raw samples must go where their window
/// goes. Otherwise queries would find them under both names.
fn time_range(
    state: &ApiState,
    params: &Params,
    all: &[BucketRewrites],
) -> Result<((i64, i64), Option<String>), ApiError> {
    let now_ms = state.clock.now_ms();
    let asked =
        (params.metadata_time("start", MIN_TIME_MS)?, params.metadata_time("end", now_ms)?.min(now_ms));
    if asked.0 > asked.1 {
        return Err(invalid("start", "it must be before the end, and in the past"));
    }
    let is_coarse = |t: i64| t > MIN_TIME_MS && all.iter().any(|bucket| Some(t) < bucket.downsampled_until);
    let hour = |t: i64| t - t.rem_euclid(HOUR_MS);
    let start = if is_coarse(asked.0) { hour(asked.0) } else { asked.0 };
    let end = if is_coarse(asked.1) { hour((asked.1 - 1).max(start)) + HOUR_MS - 1 } else { asked.1 };
    let warning = "the time range is widened to whole hours, because its samples are downsampled";
    Ok(((start, end), (start < asked.0 || end > asked.1).then(|| warning.to_owned())))
}

pub(super) async fn stored_series(
    state: &ApiState,
    params: &Params,
    selectors: Vec<Vec<Matcher>>,
    (mint, maxt): (i64, i64),
) -> Result<Vec<Labels>, ApiError> {
    let options = QueryOptions { tenants: params.tenants().cloned(), ..QueryOptions::default() };
    let request = MetadataRequest { selectors, mint, maxt, partial: Some(false), options };
    let querier = state.querier.clone();
    Ok(state.run_on_network(async move { querier.series(&request, usize::MAX).await }).await?.0)
}

/// The series that earlier rewrites are still going to make in a time range.
async fn coming_series(
    state: &ApiState,
    params: &Params,
    (mint, maxt): (i64, i64),
    buckets: &[BucketRewrites],
) -> Result<Vec<Labels>, ApiError> {
    let tenant = params.tenants().and_then(TenantScope::mark).unwrap_or_default();
    let mut coming: Vec<Labels> = Vec::new();
    for earlier in state.node.deletions().setup.retention.policy.rewrites.get() {
        let is_pending = buckets.iter().any(|bucket| bucket.pending.contains_key(&earlier.id));
        let oldest_ms = if is_pending { mint } else { mint.max(state.clock.now_ms() - HEAD_MS) };
        let range = (oldest_ms.max(earlier.range.mint), maxt.min(earlier.range.maxt));
        let of_tenant = earlier
            .selectors
            .iter()
            .filter(|set| set.iter().all(|m| m.name != STORED_LABEL || m.matches(tenant)));
        let sets = Vec::from_iter(
            of_tenant.map(|set| Vec::from_iter(set.iter().filter(|m| m.name != STORED_LABEL).cloned())),
        );
        if range.0 <= range.1 && !sets.is_empty() {
            let mut selected =
                Vec::from_iter(coming.iter().filter(|labels| is_selected(&sets, labels)).cloned());
            selected.extend(stored_series(state, params, sets, range).await?);
            let effect = tenants::compute(move || {
                RewriteEffect::of(&earlier.rules, &earlier.external_labels, selected)
            });
            coming.extend(effect.await?.sources.into_keys());
        }
    }
    Ok(coming)
}

fn is_selected(sets: &[Vec<Matcher>], labels: &Labels) -> bool {
    sets.iter().any(|set| set.iter().all(|m| m.matches(labels.value(&m.name))))
}

async fn effect(
    state: &ApiState,
    params: &Params,
    selectors: Vec<Vec<Matcher>>,
    range: (i64, i64),
    mut coming: Vec<Labels>,
) -> Result<RewriteEffect, ApiError> {
    let text = params.required("relabel_configs")?.to_owned();
    if text.len() > RULES_BYTES_MAX {
        return Err(invalid("relabel_configs", "it is longer than 64 KiB. Divide it into several rewrites"));
    }
    let rules = tenants::compute(move || koios_config::parse_relabel_list(&text, "relabel_configs")).await?;
    let rules = rules.map_err(|e| ApiError::bad_data(e.to_string()))?;
    let mut selected = BTreeSet::from_iter(coming.extract_if(.., |labels| is_selected(&selectors, labels)));
    selected.extend(stored_series(state, params, selectors, range).await?);
    let external = state.node_info.external.get();
    let mut effect =
        tenants::compute(move || RewriteEffect::of(&rules, &external, Vec::from_iter(selected))).await?;
    let names = Vec::from_iter(BTreeSet::from_iter(effect.sources.keys().map(Labels::metric_name)));
    let sets = names
        .chunks(256)
        .map(|names| Matcher::new(MatchType::Regex, METRIC_NAME, any_name(names)).map(|m| vec![m]));
    let sets = sets.collect::<Result<_, _>>().map_err(|e| ApiError::bad_data(e.to_string()))?;
    let existing =
        BTreeSet::from_iter(stored_series(state, params, sets, range).await?.into_iter().chain(coming));
    effect.add_existing(Vec::from_iter(existing));
    Ok(effect)
}

/// Refuses what compaction would not do as it is shown.
fn check(state: &ApiState, effect: &RewriteEffect) -> Result<(), ApiError> {
    if !effect.dropped.is_empty() {
        let why = format!(
            "the rules leave no metric name to {}. To delete series, use delete_series",
            named(&effect.dropped)
        );
        return Err(ApiError::bad_data(why));
    }
    for external in state.node.deletions().labels_of_producers() {
        let has_all = |labels: &Labels| external.iter().all(|(name, value)| labels.value(name) == value);
        if let Some((old, _)) = effect.changed.iter().find(|(old, new)| has_all(old) && !has_all(new)) {
            return Err(ApiError::bad_data(format!(
                "the rules change one of the labels {external} of {old}. These are external labels of its blocks, so leave them as they are"
            )));
        }
    }
    Ok(())
}

/// Says if series get a shorter retention with their new labels.
fn retention_warning(state: &ApiState, params: &Params, effect: &RewriteEffect) -> Option<String> {
    let plan = state.node.deletions().setup.retention.plan();
    let retention = plan.of_series(params.tenants().and_then(TenantScope::mark));
    let mut shortened = effect.changed.iter().filter_map(|(old, new)| {
        let (_, kept_ms) =
            retention(old).into_iter().zip(retention(new)).rfind(|(before, after)| after < before)?;
        Some((new, kept_ms))
    });
    let (example, kept_ms) = shortened.next()?;
    Some(format!(
        "the new labels give a shorter retention to {} series: {example} is kept for {}. To keep their history, first add \
         an entry to retention_by_series",
        1 + shortened.count(),
        format_duration(kept_ms)
    ))
}

fn named(series: &[Labels]) -> String {
    let first = Vec::from_iter(series.iter().take(NAMED_MAX).map(Labels::to_string)).join(" and ");
    if series.len() > NAMED_MAX { format!("{first} and {} more", series.len() - NAMED_MAX) } else { first }
}

/// Answers POST and PUT.
///
/// # Errors
/// `bad_data` also for series that would be dropped, or merged without `merge`. Those of queries and of deletions.
pub async fn start(
    state: web::Data<ApiState>,
    params: Params,
    note: AuditNote,
) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Ok(disabled());
    }
    params.required("match[]")?;
    let flag = |name| params.boolean(name).map(|set| set == Some(true)).map_err(|why| invalid(name, &why));
    let (merges, applies) = (flag("merge")?, flag("apply")?);
    if !applies {
        note.discard();
    }
    let sets = params.selectors().map_err(|why| invalid("match[]", &why))?;
    let external = state.node_info.external.get();
    let sets = Vec::from_iter(sets.iter().flat_map(|set| with_external_labels(set, &external)));
    // PromQL takes no selector that matches a series without labels.
    let named_series = |mut set: Vec<Matcher>| {
        if set.iter().all(|m| m.matches("")) {
            set.extend(Matcher::new(MatchType::NotEqual, METRIC_NAME, ""));
        }
        set
    };
    let sets = Vec::from_iter(sets.into_iter().map(named_series));
    let selectors = selector_texts(&Vec::from_iter(sets.iter().map(Vec::as_slice)), params.tenants());
    let (all, mut warnings) = buckets(&state).await?;
    let (range, widened) = time_range(&state, &params, &all)?;
    let coming = coming_series(&state, &params, range, &all).await?;
    let effect = effect(&state, &params, sets, range, coming).await?;
    check(&state, &effect)?;
    warnings.extend(widened.into_iter().chain(retention_warning(&state, &params, &effect)));
    if let Some((new, sources)) = effect.collisions().next().filter(|_| applies && !merges) {
        let sources = named(sources);
        return Err(ApiError::bad_data(format!(
            "nothing was changed, because {sources} would become the same series {new}. Change the rules, or allow it with `merge`"
        )));
    }
    let mut id = None;
    note.set_series(Some(effect.changed.len() as u64));
    if applies && !effect.changed.is_empty() {
        let rules = params.required("relabel_configs")?.to_owned();
        let external_labels =
            external.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        let rewrite = KnownRewrite { selectors, rules, external_labels, undoes: None };
        note.begin().await;
        let begun = state.on_network(state.node.deletions().request_rewrite(rewrite, range)).await?;
        note.set_change(id.insert(begun.map_err(|e| ApiError { code: e.code(), message: e.to_string() })?));
    }
    let pair = |from: String, to: &Labels| json!({ "from": from, "to": to.to_string() });
    let data = json!({
        "id": id,
        "start": (range.0 > MIN_TIME_MS).then(|| rfc3339(range.0)),
        "end": rfc3339(range.1),
        "changedSeries": effect.changed.len(),
        "changes": Value::from_iter(effect.changed.iter().take(SHOWN_MAX).map(|(old, new)| pair(old.to_string(), new))),
        "mergedSeries": effect.collisions().count(),
        "merges": Value::from_iter(effect.collisions().take(SHOWN_MAX).map(|(new, old)| pair(named(old), new))),
    });
    Ok(success(&data.to_string(), ResponseNotes::of(warnings)))
}

/// `/api/v1/admin/tsdb/rewrite_status`.
///
/// # Errors
/// `bad_data` for an unknown id.
pub async fn status(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Ok(disabled());
    }
    let id = params.required("rewrite")?;
    if state.node.deletions().setup.retention.policy.rewrites.get().iter().all(|known| known.id != id) {
        return Err(invalid(
            "rewrite",
            "this node knows no rewrite with this id. Rewrites are known for 30 days",
        ));
    }
    let (all, warnings) = buckets(&state).await?;
    let pending: usize = all.iter().filter_map(|bucket| bucket.pending.get(id)).sum();
    let skipped: usize = all.iter().filter_map(|bucket| bucket.skipped.get(id)).sum();
    let data = json!({ "pendingBlocks": pending, "skippedBlocks": skipped, "complete": warnings.is_empty() });
    Ok(success(&data.to_string(), ResponseNotes::of(warnings)))
}
