//! Reads what a router of Thanos Receive forwards: `thanos.WriteRequest` (`proto/thanos/store.proto`).
//!
//! Its series are those of remote write 1.0, so they are passed on to the receiver as such a request.

use koios_model::protobuf::{FieldIter, ProtobufError};

use crate::encode_v2::put_bytes;

/// A forwarded request.
#[derive(Debug, PartialEq, Eq)]
pub struct ForwardedWrite {
    /// The tenant; empty if the router names none.
    pub tenant: String,
    /// A `prometheus.WriteRequest` with the series, not compressed. It is at most as long as the message.
    pub body: Vec<u8>,
}

/// Why a forwarded request cannot be read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardedError {
    /// Its bytes are not a valid message.
    #[error("broken protobuf in the forwarded request: {0}")]
    Broken(ProtobufError),
    /// It has a field that may contain samples. Skipping that would lose them, although the router is told of success.
    #[error(
        "the forwarded request has the unknown field {0}. Use a router of Thanos 0.41, or send to Koios directly"
    )]
    UnknownField(u64),
}

impl ForwardedWrite {
    /// Splits a message.
    ///
    /// # Errors
    /// See `ForwardedError`.
    pub fn decode(message: &[u8]) -> Result<Self, ForwardedError> {
        use ForwardedError::{Broken, UnknownField};
        let (mut tenant, mut body) = ("", Vec::with_capacity(message.len()));
        let mut fields = FieldIter::of(message);
        while let Some((number, value)) = fields.next().map_err(Broken)? {
            match number {
                1 => put_bytes(&mut body, 1, value.bytes().map_err(Broken)?),
                2 => {
                    let name = str::from_utf8(value.bytes().map_err(Broken)?);
                    tenant = name.map_err(|_| Broken("the tenant is not UTF-8"))?;
                }
                // The number of the router's copy. Every copy is stored, and a repeated sample counts once.
                3 => {}
                other => return Err(UnknownField(other)),
            }
        }
        Ok(Self { tenant: tenant.to_owned(), body })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn series_are_kept_and_unknown_fields_are_refused() {
        let read = ForwardedWrite::decode(b"\x0a\x01a\x12\x04shop\x18\x02\x0a\x01b").unwrap();
        assert_eq!(read, ForwardedWrite { tenant: "shop".into(), body: b"\x0a\x01a\x0a\x01b".into() });
        assert_eq!(ForwardedWrite::decode(b"\x22\x01a"), Err(ForwardedError::UnknownField(4)));
        for broken in [&b"\x0a\x05a"[..], b"\x12\x01\xff", b"\x08\x01"] {
            assert!(matches!(ForwardedWrite::decode(broken), Err(ForwardedError::Broken(_))), "{broken:?}");
        }
    }
}
