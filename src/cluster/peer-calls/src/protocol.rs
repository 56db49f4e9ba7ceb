//! What both ends of a connection between peers share: limits, and the status of an overloaded node.

use tonic::Status;
use tonic::metadata::MetadataValue;

/// Maximum size of a message in both directions, bytes.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// Maximum size of the response to a call, in bytes. A target from Kubernetes takes about 3 KB in the list of targets.
pub(crate) const RESPONSE_BYTES_MAX: usize = 256 << 20;
/// Metadata key that marks a refusal because too many requests are served.
pub(crate) const OVERLOADED_HEADER: &str = "x-koios-full";

/// The status for a node that serves too many requests already.
pub fn overloaded_status(why: String) -> Status {
    let mut status = Status::unavailable(why);
    status.metadata_mut().insert(OVERLOADED_HEADER, MetadataValue::from_static("1"));
    status
}
