//! Decodes request parameters and encodes responses.

pub mod caller;
pub mod exposition;
pub mod exposition_format;
mod exposition_protobuf;
pub mod json;
pub mod missing_header;
pub mod params;
pub mod query_result;
pub mod query_stats;
pub mod response;
pub mod thanos_params;
