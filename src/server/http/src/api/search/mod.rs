//! `/api/v1/search/{metric_names,label_names,label_values}`: fuzzy search for completion.
//!
//! The response has one JSON object per line: at least one batch of results, then a trailer with `has_more`.

mod options;
mod score;

use actix_web::{HttpResponse, web};
use koios_model::METRIC_NAME;
use koios_proto::thanos::MetricMetadataRequest;
use serde_json::{Value, json};

use self::options::{Order, SearchOptions, flag};
use super::cluster::HOUR_MS;
use super::metadata::Families;
use crate::api_state::ApiState;
use crate::codec::caller::RequestCaller;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes};

/// Scoring gives way to other requests after about this many comparisons of characters.
const WORK_PER_YIELD: usize = 1 << 20;

/// Answers GET and POST.
///
/// # Errors
/// Those of Prometheus.
pub async fn handle(
    state: web::Data<ApiState>,
    kind: web::Path<String>,
    params: Params,
    caller: RequestCaller,
) -> Result<HttpResponse, ApiError> {
    let options = SearchOptions::read(&params, state.pages.search_limit_max)?;
    let (label, field, with_metadata) = match (kind.as_str(), params.first("label")) {
        ("metric_names", _) => (METRIC_NAME, "name", flag(&params, "include_metadata", false)?),
        ("label_names", _) => ("", "name", false),
        (_, Some(label)) => (label, "value", false),
        (_, None) => return Err(ApiError::bad_data("missing required parameter \"label\"".into())),
    };
    let (mut request, _) = super::metadata_request(&state, &params, ApiError::bad_data)?;
    let now = state.clock.now_ms();
    (request.mint, request.maxt) =
        (params.metadata_time("start", now - HOUR_MS)?, params.metadata_time("end", now)?);
    if request.maxt < request.mint {
        return Err(ApiError::bad_data("end timestamp must not be before start timestamp".into()));
    }
    let (frontend, label) = (state.frontend.clone(), label.to_owned());
    let (words, gaps) =
        state.run_query(async move { frontend.label_values(request, &label, caller.0).await }).await?;
    let mut warnings = ResponseNotes::default().with_missing_ranges(&gaps).warnings;
    let found = rank(words.to_vec(), &options).await;
    let described =
        if with_metadata { all_metadata(&state, &params, &mut warnings).await? } else { Families::new() };
    let result = |(word, score): &(String, f64)| {
        let mut result = json!({ field: word });
        if options.with_score {
            result["score"] = json!(score);
        }
        for (name, text) in
            json!(described.get(word))[0].as_object().into_iter().flatten().filter(|(_, text)| *text != "")
        {
            result[name] = text.clone();
        }
        result
    };
    let results: Vec<Value> = found.iter().take(options.limit).map(result).collect();
    let mut lines: Vec<Value> =
        results.chunks(options.batch_size).map(|batch| json!({ "results": batch })).collect();
    if lines.is_empty() {
        lines.push(json!({ "results": [] }));
    }
    if !warnings.is_empty() {
        lines[0]["warnings"] = warnings.into();
    }
    lines.push(json!({ "status": "success", "has_more": found.len() > options.limit }));
    let body: String = lines.iter().map(|line| line.to_string() + "\n").collect();
    Ok(HttpResponse::Ok().content_type("application/x-ndjson; charset=utf-8").body(body))
}

/// The matches among sorted words with their scores, in the wanted order; at least one more than the limit if there are.
async fn rank(mut words: Vec<String>, options: &SearchOptions) -> Vec<(String, f64)> {
    if options.order == Order::Descending {
        words.reverse();
    }
    let (mut found, mut work) = (Vec::new(), 0);
    for word in words {
        work += options.scorer.cost(&word);
        found.extend(options.scorer.score(&word).map(|score| (word, score)));
        if options.order != Order::Score && found.len() > options.limit {
            break;
        }
        if work > WORK_PER_YIELD {
            work = 0;
            tokio::task::yield_now().await;
        }
    }
    if options.order == Order::Score {
        found.sort_by(|a, b| b.1.total_cmp(&a.1));
    }
    found
}

async fn all_metadata(
    state: &ApiState,
    params: &Params,
    warnings: &mut Vec<String>,
) -> Result<Families, ApiError> {
    let request = MetricMetadataRequest { limit: -1, ..Default::default() };
    let resources = state.api_resources().for_request(params);
    let (families, more) =
        state.run_on_network(async move { resources.metadata(request, 1, &[]).await }).await?;
    warnings.extend(more);
    Ok(families)
}
