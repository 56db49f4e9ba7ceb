//! What both ends of a connection between peers share: limits, and the statuses of an overloaded node and of an exceeded limit.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// Maximum size of a message in both directions, bytes.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Maximum size of the response to a call, in bytes. A target from Kubernetes takes about 3 KB in the list of targets.
pub(crate) const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Metadata key that marks a refusal because too many requests are served.
pub(crate) const OVERLOADED_HEADER: &str = "x-koios-full";
/// Metadata key that marks `ExceededLimit::is_of_query_bytes`.
const QUERY_BYTES_HEADER: &str = "x-koios-query-bytes";

/// The status for a node that serves too many requests already.
pub fn overloaded_status(why: String) -> Status {
    let mut status = Status::unavailable(why);
    status.metadata_mut().insert(OVERLOADED_HEADER, MetadataValue::from_static("1"));
    status
}

/// Why a request is too large.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct ExceededLimit {
    /// Names the limit and the setting that raises it.
    pub text: String,
    /// Whether it is the limit on the bytes of a query. Only the node that received the query knows whose that is.
    pub is_of_query_bytes: bool,
}

impl ExceededLimit {
    /// The status for a peer or a Thanos client.
    pub fn to_status(&self) -> Status {
        let mut status = Status::resource_exhausted(&self.text);
        if self.is_of_query_bytes {
            status.metadata_mut().insert(QUERY_BYTES_HEADER, MetadataValue::from_static("1"));
        }
        status
    }

    /// The reverse of `to_status`.
    pub fn from_status(status: &Status) -> Self {
        Self {
            text: status.message().to_owned(),
            is_of_query_bytes: status.metadata().contains_key(QUERY_BYTES_HEADER),
        }
    }
}

impl From<String> for ExceededLimit {
    fn from(text: String) -> Self {
        Self { text, is_of_query_bytes: false }
    }
}
