//! Reads a decompressed body into the messages of `opentelemetry-proto`.
//!
//! Two bytes of protobuf can become a message of 200 bytes, so `measure` first walks the bytes and says what the messages
//! will take. JSON is rewritten as protobuf (`json`) and then takes the same way. The `serde` code of the messages is not used:
//! it has no limit, and it drops a metric without an error if that has `"NaN"` or the name of an enum value.

mod json;
mod json_tokens;
mod measure;
mod schema;
#[cfg(test)]
mod tests;

use opentelemetry_proto::tonic::collector::metrics::v1::ExportMetricsServiceRequest;
use prost::Message;

use crate::budget::Budget;
use crate::response::OtlpError;

/// Most messages inside each other. A data point is at depth 5, and each list in an attribute adds 2 or 3.
const DEPTH_MAX: usize = 48;

/// How a request is encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// Binary protobuf.
    Protobuf,
    /// Protobuf's JSON mapping, with the changes of the OTLP specification.
    Json,
}

impl Format {
    /// The format with this `Content-Type`, whatever its parameters.
    pub fn of(content_type: &str) -> Option<Self> {
        match &*content_type.split(';').next()?.trim().to_ascii_lowercase() {
            "application/x-protobuf" | "application/protobuf" => Some(Self::Protobuf),
            "application/json" => Some(Self::Json),
            _ => None,
        }
    }

    pub(crate) fn content_type(self) -> &'static str {
        match self {
            Self::Protobuf => "application/x-protobuf",
            Self::Json => "application/json",
        }
    }
}

fn too_deep() -> OtlpError {
    OtlpError::Invalid(format!(
        "values are nested more than {DEPTH_MAX} levels deep. Send flatter attributes"
    ))
}

pub(crate) fn decode(
    body: Vec<u8>,
    format: Format,
    budget: &mut Budget,
) -> Result<ExportMetricsServiceRequest, OtlpError> {
    let message = match format {
        Format::Protobuf => body,
        Format::Json => {
            let text =
                koios_model::decode_text(body).map_err(|e| OtlpError::Invalid(format!("the body is {e}")))?;
            let message = json::to_protobuf(&text, budget)?;
            drop(text);
            budget.keep(message.capacity())?;
            message
        }
    };
    let bytes = measure::decoded_bytes(&message, budget)?;
    budget.take(bytes)?;
    ExportMetricsServiceRequest::decode(&*message).map_err(|e| OtlpError::Invalid(e.to_string()))
}
