//! `/consoles`: users' Go templates with queries (Prometheus documentation, "Console templates").
//!
//! Files are read for each request. `koios_template` bounds the work and escapes values. Consoles bring their own
//! scripts, so they get no content security policy.

use std::path::Path;

use actix_web::{HttpResponse, web};
use koios_frontend::Caller;
use koios_model::Labels;
use koios_promql::{QueryValue, SampleValue, VectorSample};
use koios_template::{ConsoleData, Environment, Sample, SampleValue as TemplateValue, Template};

use super::user_files::{content_type, read, respond};
use crate::api::query;
use crate::api_state::{ApiState, Readiness};
use crate::codec::caller::RequestCaller;
use crate::codec::params::Params;
use crate::codec::response::ApiError;
use crate::lifecycle::not_ready;

pub(super) async fn handle(
    state: web::Data<ApiState>,
    path: web::Path<String>,
    params: web::Query<Vec<(String, String)>>,
    RequestCaller(caller): RequestCaller,
) -> HttpResponse {
    if state.readiness() == Readiness::Starting {
        return not_ready(Readiness::Starting);
    }
    respond(content_type("html"), move || expand(&state, &caller, &path, &params).map(String::into_bytes))
        .await
}

fn read_text(dir: &Path, name: &str, flag: &str) -> Result<String, ApiError> {
    Ok(koios_model::decode_text_lossy(&read(dir, name, flag)?).into_owned())
}

/// Name and text of each library, by name. The directory need not exist.
fn libraries(dir: &Path) -> Result<Vec<(String, String)>, ApiError> {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.retain(|name| name.ends_with(".lib"));
    names.sort();
    names
        .into_iter()
        .map(|name| read_text(dir, &name, "--web.console.libraries").map(|text| (name, text)))
        .collect()
}

fn expand(
    state: &ApiState,
    caller: &Caller,
    path: &str,
    params: &[(String, String)],
) -> Result<String, ApiError> {
    let pages = &state.pages;
    let text = read_text(&pages.consoles, path, "--web.console.templates")?;
    let time_ms = state.clock.now_ms();
    let query = |expr: &str| samples(state, caller.clone(), expr, time_ms).map_err(|e| e.message.into());
    let environment = Environment { time_ms, external_url: &pages.external_url, query: &query };
    let data = ConsoleData { path, params, external_labels: &state.node_info.external.get() };
    Template::parse_console(&format!("__console_/{path}"), &text, &libraries(&pages.console_libraries)?)
        .and_then(|template| template.expand_console(&data, &environment))
        .map_err(|e| ApiError::internal(&e.to_string()))
}

fn samples(state: &ApiState, caller: Caller, expr: &str, time_ms: i64) -> Result<Vec<Sample>, ApiError> {
    let mut request =
        query::request(&mut Params::new(vec![("query".into(), expr.into())]), time_ms, time_ms, 0)?;
    // A console has no place for the warning that data is missing.
    request.partial = Some(false);
    let frontend = state.frontend.clone();
    let answer =
        state.net.block_on(state.run_on_network(async move { frontend.query(request, caller).await }))?;
    let sample = |VectorSample { labels, value, .. }| match value {
        SampleValue::Float(v) => Sample { labels, value: TemplateValue::Float(v) },
        SampleValue::Histogram(h) => Sample { labels, value: TemplateValue::Histogram(h) },
    };
    match answer.response.output.value {
        QueryValue::Vector(vector) => Ok(vector.into_iter().map(sample).collect()),
        QueryValue::Scalar(_, v) => {
            Ok(vec![Sample { labels: Labels::default(), value: TemplateValue::Float(v) }])
        }
        _ => Err(ApiError::bad_data("query result is not a vector or scalar".into())),
    }
}
