//! `/api/v1/cluster/compactions`: pending compactions in the shared bucket, the node that holds the lease of
//! each group, and its progress.
//!
//! Each node reads this state from the bucket, so all nodes with the same bucket report the same, as of their
//! last read.

use actix_web::{HttpResponse, web};
use koios_model::duration::format_duration;
use koios_peer::api_calls::Jobs;
use serde_json::{Value, json};

use super::field_names;
use crate::api_state::ApiState;
use crate::codec::response::ResponseNotes;

/// Answers GET, even if the node is not ready.
pub async fn handle(state: web::Data<ApiState>) -> HttpResponse {
    let data = json!({ "observer": state.node_info.node, "jobs": list_jobs(&state) });
    field_names::answer(data, ResponseNotes::default())
}

/// Compaction groups with pending work.
pub fn list_jobs(state: &ApiState) -> Vec<Value> {
    state.own_report::<Jobs, _>()
}

/// One compaction group as text.
pub fn line(job: &Value) -> String {
    let text = |field: &str| job[field].as_str().unwrap_or_default();
    let short = |text: &str| text.chars().take(STEP_CHARS_MAX).collect::<String>();
    let about = text("about");
    if text("leader").is_empty() {
        return format!("{about}: waiting ({}); next step: {}", text("waits"), short(text("next")));
    }
    let mut line = format!(
        "{about}: {} (lease {}) is working on: {}",
        text("leader"),
        job["term"],
        short(text("doing"))
    );
    if let Some(percent) = job["percent"].as_u64() {
        line.push_str(&format!(", {percent} %"));
    }
    if let Some(ms) = job["remaining_ms"].as_i64() {
        line.push_str(&format!(", about {} left", format_duration(ms / 1000 * 1000)));
    }
    format!("{line}; {} samples written", job["samples"])
}

/// Maximum length of a step in the text, characters. A step can name hundreds of blocks.
const STEP_CHARS_MAX: usize = 100;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_says_who_leads_it() {
        let mut job = json!({"group": "g", "about": "{a=\"b\"}", "leader": "n1", "term": 3, "samples": 7,
            "doing": "merge x", "percent": 40, "remaining_ms": 61_500, "next": "merge y", "waits": "others go first"});
        assert_eq!(
            line(&job),
            "{a=\"b\"}: n1 (lease 3) is working on: merge x, 40 %, about 1m1s left; 7 samples written"
        );
        job["leader"] = "".into();
        assert_eq!(line(&job), "{a=\"b\"}: waiting (others go first); next step: merge y");
    }
}
