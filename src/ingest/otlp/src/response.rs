//! Responses, with the status codes and bodies of the OTLP specification ("Failures", "Partial Success", "Throttling").
//!
//! Senders retry after 429 and 503, and drop the request after any other error, also after 500. So an internal error is 503.

use std::time::Duration;

use koios_remote_api::PushError;
use opentelemetry_proto::tonic::collector::metrics::v1::{
    ExportMetricsPartialSuccess, ExportMetricsServiceResponse,
};
use prost::Message;
use serde_json::json;
use tonic::{Code, Status};

use crate::decode::Format;

/// Longest message of a gRPC status, bytes. It travels in a header, of which clients take 8 KiB.
const STATUS_BYTES_MAX: usize = 1500;

/// Why a request is not stored.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OtlpError {
    /// The body cannot be read, or all its data points are refused.
    #[error("{0}")]
    Invalid(String),
    /// The request exceeds a limit, and always will.
    #[error("{0}")]
    TooLarge(String),
    /// Its content type or compression is unknown.
    #[error("{0}")]
    Unsupported(String),
    /// The receiver is off.
    #[error(
        "the OTLP receiver is off on this node. It needs --web.enable-otlp-receiver and the role receive"
    )]
    Off,
    /// A retry can help.
    #[error("{why}")]
    Unavailable {
        /// Message for the sender's log.
        why: String,
        /// How long the sender should wait.
        retry_after: Duration,
    },
    /// The tenant sends faster than it may.
    #[error("{why}")]
    RateLimited {
        /// Message for the sender's log.
        why: String,
        /// How long the sender should wait.
        retry_after: Duration,
    },
}

/// The response to a request that is stored, completely or in part.
pub(crate) type Outcome = Result<ExportMetricsServiceResponse, OtlpError>;

impl From<PushError> for OtlpError {
    fn from(error: PushError) -> Self {
        match error {
            PushError::Unavailable { why, retry_after } => Self::Unavailable { why, retry_after },
            PushError::RateLimited { why, retry_after } => Self::RateLimited { why, retry_after },
            PushError::Refused(why) => Self::Invalid(why),
            PushError::TooLarge(why) => Self::TooLarge(why),
            PushError::Internal(why) => Self::retry(why),
        }
    }
}

impl OtlpError {
    /// The sender should retry soon.
    pub fn retry(why: impl Into<String>) -> Self {
        Self::Unavailable { why: why.into(), retry_after: Duration::from_secs(1) }
    }

    pub(crate) fn too_many(max: usize, what: &str) -> Self {
        Self::TooLarge(format!("the request has more than {max} {what}. Send fewer data points per request"))
    }

    fn codes(&self) -> (u16, Code) {
        match self {
            Self::Invalid(_) => (400, Code::InvalidArgument),
            Self::Off => (404, Code::Unimplemented),
            Self::TooLarge(_) => (413, Code::ResourceExhausted),
            Self::Unsupported(_) => (415, Code::Unimplemented),
            Self::RateLimited { .. } => (429, Code::ResourceExhausted),
            Self::Unavailable { .. } => (503, Code::Unavailable),
        }
    }

    /// How long the sender should wait, in whole seconds; `None` if a retry cannot help.
    pub(crate) fn retry_after_s(&self) -> Option<u64> {
        let (Self::Unavailable { retry_after, .. } | Self::RateLimited { retry_after, .. }) = self else {
            return None;
        };
        Some((retry_after.as_secs_f64().ceil() as u64).max(1))
    }

    fn rpc_status(&self) -> RpcStatus {
        let mut message = self.to_string();
        message.truncate(message.floor_char_boundary(STATUS_BYTES_MAX));
        // Only with this detail do senders retry after `ResourceExhausted`.
        let details = self.retry_after_s().map(|seconds| RetryDetail {
            type_url: "type.googleapis.com/google.rpc.RetryInfo".to_owned(),
            value: Some(RetryInfo { retry_delay: Some(Seconds { seconds }) }),
        });
        RpcStatus { code: self.codes().1.into(), message, details }
    }

    pub(crate) fn grpc_status(&self) -> Status {
        let status = self.rpc_status();
        Status::with_details(self.codes().1, &status.message, status.encode_to_vec().into())
    }
}

/// `google.rpc.Status` with at most one detail.
#[derive(Clone, PartialEq, Message)]
struct RpcStatus {
    #[prost(int32, tag = "1")]
    code: i32,
    #[prost(string, tag = "2")]
    message: String,
    #[prost(message, optional, tag = "3")]
    details: Option<RetryDetail>,
}

/// `google.protobuf.Any` that holds a `RetryInfo`.
#[derive(Clone, PartialEq, Message)]
struct RetryDetail {
    #[prost(string, tag = "1")]
    type_url: String,
    #[prost(message, optional, tag = "2")]
    value: Option<RetryInfo>,
}

/// `google.rpc.RetryInfo`.
#[derive(Clone, PartialEq, Message)]
struct RetryInfo {
    #[prost(message, optional, tag = "1")]
    retry_delay: Option<Seconds>,
}

/// `google.protobuf.Duration` without nanoseconds.
#[derive(Clone, PartialEq, Message)]
struct Seconds {
    #[prost(uint64, tag = "1")]
    seconds: u64,
}

/// A response over HTTP.
#[derive(Debug, PartialEq, Eq)]
pub struct HttpReply {
    /// HTTP status.
    pub status: u16,
    /// The format of `body`.
    pub content_type: &'static str,
    /// Value of `Retry-After`.
    pub retry_after_s: Option<u64>,
    /// An `ExportMetricsServiceResponse`, or a `google.rpc.Status`.
    pub body: Vec<u8>,
}

impl HttpReply {
    /// The response in the format of the request. One of an unknown format gets JSON, which people can read.
    pub fn new(outcome: &Outcome, format: Option<Format>) -> Self {
        let format = format.unwrap_or(Format::Json);
        let partial = |p: &ExportMetricsPartialSuccess| {
            let points = p.rejected_data_points.to_string();
            json!({ "partialSuccess": { "rejectedDataPoints": points, "errorMessage": p.error_message } })
        };
        let body = match (outcome, format) {
            (Ok(response), Format::Protobuf) => response.encode_to_vec(),
            (Err(error), Format::Protobuf) => error.rpc_status().encode_to_vec(),
            (Ok(response), Format::Json) => {
                response.partial_success.as_ref().map_or_else(|| json!({}), partial).to_string().into()
            }
            (Err(error), Format::Json) => {
                json!({ "code": i32::from(error.codes().1), "message": error.to_string() }).to_string().into()
            }
        };
        let error = outcome.as_ref().err();
        Self {
            status: error.map_or(200, |error| error.codes().0),
            content_type: format.content_type(),
            retry_after_s: error.and_then(OtlpError::retry_after_s),
            body,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn senders_retry_exactly_where_that_can_help() {
        let (why, retry_after) = (|| "why".to_owned(), Duration::from_millis(1500));
        for (error, status, code, wait) in [
            (PushError::Unavailable { why: why(), retry_after }, 503, Code::Unavailable, Some(2)),
            (PushError::RateLimited { why: why(), retry_after }, 429, Code::ResourceExhausted, Some(2)),
            (PushError::Internal(why()), 503, Code::Unavailable, Some(1)),
            (PushError::Refused(why()), 400, Code::InvalidArgument, None),
            (PushError::TooLarge(why()), 413, Code::ResourceExhausted, None),
        ] {
            let error = OtlpError::from(error);
            let grpc = error.grpc_status();
            let reply = HttpReply::new(&Err(error), Some(Format::Protobuf));
            assert_eq!((reply.status, reply.retry_after_s, grpc.code()), (status, wait, code));
            assert_eq!(reply.body, grpc.details());
            let read = RpcStatus::decode(grpc.details()).unwrap();
            assert_eq!(read.details.and_then(|any| Some(any.value?.retry_delay?.seconds)), wait);
            assert_eq!(read.message, "why");
        }
    }
}
