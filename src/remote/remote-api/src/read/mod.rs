//! Remote read for servers and clients: decoding requests and encoding both response types, and the client side
//! (`client`).
//!
//! Owns the formats: requests within limits (`request`), samples in one message (`sampled_response`), chunks in frames
//! (`chunked_response`). The messages are described in `proto/prometheus/read.proto`. No sockets, and no access to
//! series.
//!
//! Invariants: the size of an allocation never depends on what a request claims. A response of frames contains only
//! chunk encodings that every client knows.

pub mod checked_chunks;
pub mod chunked_response;
pub mod client;
pub mod request;
pub mod sampled_response;
pub mod series_reader;

use koios_model::Labels;

use crate::encode_v2::put_bytes;

pub use chunked_response::ChunkedResponseWriter;
pub use request::{ReadError, ReadQuery, ReadRequest, ResponseType};
pub use sampled_response::{ResponseTooLarge, SAMPLES_MAX, SampledResponseWriter};

/// Writes labels as field `number` of a message, one entry per label.
fn put_labels(out: &mut Vec<u8>, number: u64, labels: &Labels) {
    let mut entry = Vec::with_capacity(64);
    for (name, value) in labels {
        entry.clear();
        put_bytes(&mut entry, 1, name.as_bytes());
        put_bytes(&mut entry, 2, value.as_bytes());
        put_bytes(out, number, &entry);
    }
}
