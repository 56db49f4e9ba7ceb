//! `/api/v1/admin/tsdb/rewrite`: tries relabel rules on the stored series of the whole cluster, and then has compaction
//! apply them.

use std::collections::BTreeSet;

use actix_web::{HttpResponse, web};
use koios_deletion::bucket_reports::{BucketRewrites, RewriteStatus};
use koios_deletion::rewrites::RewriteEffect;
use koios_metric_usage::any_name;
use koios_model::timestamp::rfc3339;
use koios_model::{HasErrorCode, Labels, METRIC_NAME, MatchType, Matcher};
use koios_placement::deletion_log::KnownRewrite;
use koios_query::{MetadataRequest, QueryOptions};
use serde_json::{Value, json};

use super::{disabled, selector_texts};
use crate::api::MIN_TIME_MS;
use crate::api_state::ApiState;
use crate::codec::params::{Params, invalid};
use crate::codec::response::{ApiError, ResponseNotes, success};
use crate::tenants;

const HOUR_MS: i64 = 3_600_000;
/// Entries of each list in the response, and series that are named for one collision.
const SHOWN_MAX: usize = 20;
const NAMED_MAX: usize = 3;
const RULES_BYTES_MAX: usize = 64 << 10;

async fn buckets(state: &ApiState) -> Result<(Vec<BucketRewrites>, Vec<String>), ApiError> {
    let (deletions, calls) = (state.node.deletions(), state.calls.clone());
    state.on_network(async move { deletions.ask_buckets::<RewriteStatus>(&calls, &()).await }).await
}

/// The requested range, and warnings. A downsampled window cannot be divided, and raw samples must go where their window
/// goes. Otherwise queries would find them under both names.
async fn time_range(state: &ApiState, params: &Params) -> Result<((i64, i64), Vec<String>), ApiError> {
    let now_ms = state.clock.now_ms();
    let asked =
        (params.metadata_time("start", MIN_TIME_MS)?, params.metadata_time("end", now_ms)?.min(now_ms));
    if asked.0 > asked.1 {
        return Err(invalid("start", "it must be before the end, and in the past"));
    }
    let (all, mut warnings) = buckets(state).await?;
    let is_coarse = |t: i64| t > MIN_TIME_MS && all.iter().any(|bucket| Some(t) < bucket.downsampled_until);
    let hour = |t: i64| t - t.rem_euclid(HOUR_MS);
    let start = if is_coarse(asked.0) { hour(asked.0) } else { asked.0 };
    let end = if is_coarse(asked.1) { hour((asked.1 - 1).max(start)) + HOUR_MS - 1 } else { asked.1 };
    if start < asked.0 || end > asked.1 {
        warnings
            .push("the time range is widened to whole hours, because its samples are downsampled".to_owned());
    }
    Ok(((start, end), warnings))
}

async fn effect(
    state: &ApiState,
    params: &Params,
    selectors: Vec<Vec<Matcher>>,
    (mint, maxt): (i64, i64),
) -> Result<RewriteEffect, ApiError> {
    let series = async |selectors| {
        let options = QueryOptions { tenants: params.tenants().cloned(), ..QueryOptions::default() };
        let (request, querier) =
            (MetadataRequest { selectors, mint, maxt, partial: Some(false), options }, state.querier.clone());
        state
            .run_on_network(async move { querier.series(&request, usize::MAX).await })
            .await
            .map(|(series, _)| series)
    };
    let text = params.required("relabel_configs")?.to_owned();
    if text.len() > RULES_BYTES_MAX {
        return Err(invalid("relabel_configs", "it is longer than 64 KiB. Divide it into several rewrites"));
    }
    let rules = tenants::compute(move || koios_config::parse_relabel_list(&text, "relabel_configs")).await?;
    let (rules, selected) = (rules.map_err(|e| ApiError::bad_data(e.to_string()))?, series(selectors).await?);
    let mut effect = tenants::compute(move || RewriteEffect::of(&rules, selected)).await?;
    let names = Vec::from_iter(BTreeSet::from_iter(effect.sources.keys().map(Labels::metric_name)));
    let sets = names
        .chunks(256)
        .map(|names| Matcher::new(MatchType::Regex, METRIC_NAME, any_name(names)).map(|m| vec![m]));
    let existing =
        series(sets.collect::<Result<_, _>>().map_err(|e| ApiError::bad_data(e.to_string()))?).await?;
    effect.add_existing(existing);
    Ok(effect)
}

fn named(series: &[Labels]) -> String {
    let first = Vec::from_iter(series.iter().take(NAMED_MAX).map(Labels::to_string)).join(" and ");
    if series.len() > NAMED_MAX { format!("{first} and {} more", series.len() - NAMED_MAX) } else { first }
}

/// Answers POST and PUT.
///
/// # Errors
/// `bad_data` also for series that would be dropped, or merged without `merge`. Those of queries and of deletions.
pub async fn start(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    if !state.admin {
        return Ok(disabled());
    }
    params.required("match[]")?;
    let flag = |name| params.boolean(name).map(|set| set == Some(true)).map_err(|why| invalid(name, &why));
    let (merges, applies) = (flag("merge")?, flag("apply")?);
    let sets = params.selectors().map_err(|why| invalid("match[]", &why))?;
    let selectors = selector_texts(&Vec::from_iter(sets.iter().map(Vec::as_slice)), params.tenants());
    let (range, warnings) = time_range(&state, &params).await?;
    let effect = effect(&state, &params, sets, range).await?;
    if !effect.dropped.is_empty() {
        let why = format!(
            "the rules leave no metric name to {}. To delete series, use delete_series",
            named(&effect.dropped)
        );
        return Err(ApiError::bad_data(why));
    }
    if let Some((new, sources)) = effect.collisions().next().filter(|_| applies && !merges) {
        let sources = named(sources);
        return Err(ApiError::bad_data(format!(
            "nothing was changed, because {sources} would become the same series {new}. Change the rules, or allow it with `merge`"
        )));
    }
    let mut id = None;
    if applies && !effect.changed.is_empty() {
        let rewrite = KnownRewrite { selectors, rules: params.required("relabel_configs")?.to_owned() };
        let begun = state.on_network(state.node.deletions().request_rewrite(rewrite, range)).await?;
        id = Some(begun.map_err(|e| ApiError { code: e.code(), message: e.to_string() })?);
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
