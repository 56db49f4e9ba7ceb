//! `/api/v1/targets/relabel_steps` and `/api/v1/scrape_pools/config`: details of one scrape job.
//!
//! `/api/v1/targets` lists the jobs of all nodes, so peers are asked about a job that this node does not have.

use actix_web::{HttpResponse, web};
use koios_peer_calls::api_calls::{JobSettings, JobSettingsRequest, RelabelSteps, RelabelStepsRequest};
use koios_peer_calls::{Body, PeerCall};
use serde_json::{Value, json};

use crate::api_state::ApiState;
use crate::codec::params::Params;
use crate::codec::response::{ApiError, ResponseNotes, success};

/// Answers GET with the labels after each relabel rule.
///
/// # Errors
/// `bad_data` for an unknown job, or labels that are not a JSON object of strings.
pub async fn relabel_steps(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let job = params.required("scrapePool")?;
    let request = RelabelStepsRequest { job: job.to_owned(), labels: params.label_set()? };
    let steps = job_report::<RelabelSteps>(&state, job, request).await?;
    Ok(success(&json!({ "steps": steps }).to_string(), ResponseNotes::default()))
}

/// Answers GET with the job as YAML. A job that is in no file of this node lacks its discovery and HTTP client settings.
///
/// # Errors
/// `bad_data` for an unknown job.
pub async fn config(state: web::Data<ApiState>, params: Params) -> Result<HttpResponse, ApiError> {
    let job = params.required("scrapePool")?;
    let yaml = match job_yaml(&state.node.config_yaml(true), job) {
        Some(yaml) => yaml,
        None => {
            let settings =
                job_report::<JobSettings>(&state, job, JobSettingsRequest { job: job.to_owned() }).await?;
            koios_config::to_yaml(&settings)
        }
    };
    Ok(success(&json!({ "yaml": yaml }).to_string(), ResponseNotes::default()))
}

async fn job_report<C: PeerCall>(
    state: &ApiState,
    job: &str,
    request: C::Request,
) -> Result<Value, ApiError> {
    if let Some(own) = state.calls.call::<C>(&request).await.ok().and_then(|json| json.into_value().ok()) {
        return Ok(own);
    }
    crate::api::reports::<C>(state, request).await?.0.pop().ok_or_else(|| {
        ApiError::bad_data(format!("error retrieving scrape config: scrape pool {} not found", json!(job)))
    })
}

/// Cuts a job out of the text of `/api/v1/status/config`, in which each job begins with `- ` in the first column.
fn job_yaml(config: &str, name: &str) -> Option<String> {
    let section = config.lines().skip_while(|line| *line != "scrape_configs:").skip(1);
    let lines: Vec<&str> =
        section.take_while(|line| line.starts_with("- ") || line.starts_with("  ")).collect();
    let escaped = koios_config::to_yaml(&json!({ "job_name": name }));
    let names =
        [format!("job_name: {name}"), format!("job_name: {}", json!(name)), escaped.trim_end().to_owned()];
    let mut jobs = lines.chunk_by(|_, next| !next.starts_with('-'));
    let job = jobs.find(|job| job.iter().any(|line| names.iter().any(|name| *name == line[2..])))?;
    Some(job.iter().flat_map(|line| [&line[2..], "\n"]).collect())
}
