//! Reads a decompressed body into the messages of `opentelemetry-proto`, in `parts`.
//!
//! Two bytes of protobuf can become a message of 200 bytes, so `measure` first walks the bytes and says what the messages
//! can take. JSON is rewritten as protobuf (`json`) and then takes the same way. The `serde` code of the messages is not used:
//! it has no limit, and it drops a metric without an error if that has `"NaN"` or the name of an enum value.

mod json;
mod json_tokens;
mod measure;
pub(crate) mod parts;
mod repair;
mod schema;
#[cfg(test)]
mod tests;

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

/// Gives `read` the measured request as protobuf. If it finds that invalid, it gets it again with repaired texts.
pub(crate) fn decode<T>(
    body: Vec<u8>,
    format: Format,
    budget: &mut Budget,
    read: impl Fn(&[u8], &mut Budget) -> Result<T, OtlpError>,
) -> Result<T, OtlpError> {
    let message = match format {
        Format::Protobuf => body,
        Format::Json => {
            if str::from_utf8(&body).is_err() {
                budget.take(repair::GROWTH_MAX * body.len())?;
            }
            let message = json::to_protobuf(&koios_model::decode_text_lossy(&body), budget)?;
            drop(body);
            budget.keep(message.capacity())?;
            message
        }
    };
    let bytes = measure::decoded_bytes(&message, budget)?;
    budget.take(bytes)?;
    match read(&message, budget) {
        Err(OtlpError::Invalid(_)) => {}
        done => return done,
    }
    budget.keep((1 + repair::GROWTH_MAX) * message.len())?;
    let mut repaired = Vec::with_capacity(message.len());
    repair::copy_with_valid_texts(&message, schema::REQUEST, &mut repaired).map_err(parts::invalid)?;
    drop(message);
    budget.keep(repaired.capacity())?;
    budget.take(measure::decoded_bytes(&repaired, budget)?)?;
    read(&repaired, budget)
}
