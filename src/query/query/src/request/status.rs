//! The gRPC status of an error.

use koios_model::{ErrorCode, HasErrorCode};
use koios_peer_calls::protocol::overloaded_status;
use tonic::Status;

use crate::request::error::QueryError;

/// The status that a peer or a Thanos client gets for an error.
pub(crate) fn status(e: &QueryError) -> Status {
    match (e, e.code()) {
        (QueryError::Overloaded(_), _) => overloaded_status(e.to_string()),
        _ if e.no_memory().is_some() => overloaded_status(e.to_string()),
        (QueryError::Limit(limit), _) => limit.to_status(),
        (_, ErrorCode::BadData) => Status::invalid_argument(e.to_string()),
        (_, ErrorCode::Timeout) => Status::deadline_exceeded(e.to_string()),
        (_, ErrorCode::Unavailable) => Status::unavailable(e.to_string()),
        _ => Status::internal(e.to_string()),
    }
}
