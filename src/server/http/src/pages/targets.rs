//! `/targets`: the page for browsers; for terminals, the warnings and the active targets as plain text, by job.

use std::fmt::Write as _;

use actix_web::http::header::{ContentType, X_CONTENT_TYPE_OPTIONS};
use actix_web::{HttpRequest, HttpResponse, web};
use serde_json::Value;

use super::app;
use crate::api::scrape::targets::active;
use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::ApiError;

/// Answers GET.
///
/// # Errors
/// Those of `/api/v1/targets`.
pub async fn handle(
    state: web::Data<ApiState>,
    request: HttpRequest,
    params: Params,
) -> Result<HttpResponse, ApiError> {
    if app::is_browser(&request) {
        return Ok(app::page(state).await);
    }
    let (targets, warnings) = &active(&state, &params).await?;
    let mut page = format!("Targets: {}\n", targets.len());
    for warning in warnings {
        let _ = writeln!(page, "warning: {}", printable(warning));
    }
    let text = |target: &Value, field: &str| printable(target[field].as_str().unwrap_or_default());
    for job in targets.chunk_by(|a, b| a["scrapePool"] == b["scrapePool"]) {
        let up = job.iter().filter(|t| t["health"] == "up").count();
        let _ = writeln!(page, "\n{}: {up} of {} up", text(&job[0], "scrapePool"), job.len());
        for target in job {
            let [health, url, interval, error] =
                ["health", "scrapeUrl", "scrapeInterval", "lastError"].map(|field| text(target, field));
            let _ = writeln!(page, "  {health:7} {url} every {interval} {} {error}", target["labels"]);
        }
    }
    Ok(HttpResponse::Ok()
        .content_type(ContentType::plaintext())
        .insert_header((X_CONTENT_TYPE_OPTIONS, "nosniff"))
        .body(page))
}

/// Errors quote what a target has sent, and the page is read in terminals.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}
