//! What a router and a node exchange in `thanos.WriteableStore/RemoteWrite`: the request of a sender and the response to
//! it, unchanged.
//!
//! The fields have numbers that Thanos does not use. Thanos skips them and gives an empty response, which a router does
//! not take for a success.

use koios_otlp::HttpReply;
use koios_remote_api::WriteResponse;
use prost::bytes::Bytes;

/// The first bytes of each `RoutedWrite`: the key of its first field.
pub const ROUTED: [u8; 2] = [0xa0, 0x06];

#[derive(prost::Message)]
pub struct RoutedWrite {
    #[prost(bool, required, tag = "100")]
    pub is_otlp: bool,
    /// Empty if the node decides.
    #[prost(string, tag = "101")]
    pub tenant: String,
    #[prost(string, optional, tag = "102")]
    pub content_type: Option<String>,
    #[prost(string, optional, tag = "103")]
    pub content_encoding: Option<String>,
    #[prost(string, optional, tag = "104")]
    pub vm_version: Option<String>,
    #[prost(bytes = "bytes", tag = "105")]
    pub body: Bytes,
}

#[derive(prost::Message)]
pub struct RoutedReply {
    /// HTTP status.
    #[prost(uint32, tag = "100")]
    pub status: u32,
    /// Empty for plain text.
    #[prost(string, tag = "101")]
    pub content_type: String,
    #[prost(bytes = "vec", tag = "102")]
    pub body: Vec<u8>,
    #[prost(uint64, optional, tag = "103")]
    pub retry_after_s: Option<u64>,
    /// The values of `STORED_HEADERS`.
    #[prost(uint64, repeated, tag = "104")]
    pub written: Vec<u64>,
    /// The number of copies that the cluster of the node keeps.
    #[prost(uint32, tag = "105")]
    pub copies: u32,
}

impl RoutedReply {
    /// A response with a text.
    pub fn refusal(status: u32, why: &str) -> Self {
        Self {
            status,
            body: format!("{why}\n").into(),
            retry_after_s: (status == 503).then_some(5),
            ..Self::default()
        }
    }
}

impl From<WriteResponse> for RoutedReply {
    fn from(response: WriteResponse) -> Self {
        Self {
            status: response.status.into(),
            retry_after_s: response.retry_after_seconds(),
            written: response.stored.iter().flat_map(|n| [n.samples, n.histograms, n.exemplars]).collect(),
            body: response.body.into(),
            ..Self::default()
        }
    }
}

impl From<HttpReply> for RoutedReply {
    fn from(HttpReply { status, content_type, retry_after_s, body }: HttpReply) -> Self {
        Self {
            status: status.into(),
            content_type: content_type.to_owned(),
            retry_after_s,
            body,
            ..Self::default()
        }
    }
}
