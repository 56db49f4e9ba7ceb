//! What both ends of a call between peers share: limits, metadata keys and the status of an error.

use koios_cluster::{HealthReport, QueueLength};
use koios_model::{ErrorCode, HasErrorCode};
use serde_json::{Value, json};
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::request::error::QueryError;

/// Maximum size of a message in both directions, bytes.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Begins the kind of the reports that query frontends ask of each other. Earlier versions know no such report.
pub(crate) const FRONTEND: &str = "frontend ";
/// Maximum size of a report, in bytes. A target from Kubernetes takes about 3 KB in the report of targets.
pub const REPORT_BYTES_MAX: usize = 256 << 20;
/// Metadata key that marks a refusal because too many requests are served.
pub const OVERLOADED_HEADER: &str = "x-koios-full";
/// Name of the report that health calls ask for.
pub(crate) const HEALTH: &str = "health";

/// Encodes the answer to a health call. Nodes of older versions send and expect none.
pub(crate) fn health_report(HealthReport { queue, problems }: &HealthReport) -> Vec<u8> {
    json!({ "waiting": queue.waiting, "oldestMs": queue.oldest_ms, "problems": problems })
        .to_string()
        .into_bytes()
}

/// Reads a health report. Without one, nothing waits and nothing is wrong.
pub(crate) fn read_health_report(body: &[u8]) -> HealthReport {
    let report: Value = serde_json::from_slice(body).unwrap_or_default();
    let number = |name: &str| report[name].as_u64().unwrap_or(0);
    HealthReport {
        queue: QueueLength { waiting: number("waiting") as usize, oldest_ms: number("oldestMs") },
        problems: serde_json::from_value(report["problems"].clone()).unwrap_or_default(),
    }
}

/// The status for a node that serves too many requests already.
pub(crate) fn overloaded_status(why: String) -> Status {
    let mut status = Status::unavailable(why);
    status.metadata_mut().insert(OVERLOADED_HEADER, MetadataValue::from_static("1"));
    status
}

/// The status that a peer or a Thanos client gets for an error.
pub(crate) fn status(e: &QueryError) -> Status {
    match (e, e.code()) {
        (QueryError::Overloaded(_), _) => overloaded_status(e.to_string()),
        _ if e.no_memory().is_some() => overloaded_status(e.to_string()),
        (QueryError::Limit(_), _) => Status::resource_exhausted(e.to_string()),
        (_, ErrorCode::BadData) => Status::invalid_argument(e.to_string()),
        (_, ErrorCode::Timeout) => Status::deadline_exceeded(e.to_string()),
        (_, ErrorCode::Unavailable) => Status::unavailable(e.to_string()),
        _ => Status::internal(e.to_string()),
    }
}
