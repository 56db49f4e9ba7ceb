//! Replaces the bytes that are not UTF-8 in the texts of a request, because the decoder refuses all of it for one of them.

use koios_model::protobuf::{FieldIter, FieldValue, ProtobufError};
use prost::encoding::{WireType, encode_key, encode_varint};

use super::schema::{Field, Kind};

/// A byte that is not UTF-8 becomes so many.
pub(super) const GROWTH_MAX: usize = char::REPLACEMENT_CHARACTER.len_utf8();

/// Appends a copy of a message without its unknown fields. `measure` must have checked its depth.
pub(super) fn copy_with_valid_texts(
    message: &[u8],
    fields: &[Field],
    out: &mut Vec<u8>,
) -> Result<(), ProtobufError> {
    let mut values = FieldIter::of(message);
    while let Some((number, value)) = values.next()? {
        let Some(field) = fields.iter().find(|field| field.number == number) else { continue };
        match value {
            FieldValue::Varint(value) => prost::encoding::uint64::encode(number as u32, &value, out),
            FieldValue::Fixed64(value) => prost::encoding::fixed64::encode(number as u32, &value, out),
            other => {
                encode_key(number as u32, WireType::LengthDelimited, out);
                let (content, start) = (other.bytes()?, out.len());
                match (field.kind, field.kind.fields()) {
                    (_, Some(inner)) => copy_with_valid_texts(content, inner, out)?,
                    (Kind::Text, _) => out.extend_from_slice(String::from_utf8_lossy(content).as_bytes()),
                    _ => out.extend_from_slice(content),
                }
                // The length is known only now, and moves before the content.
                let length = out.len() - start;
                encode_varint(length as u64, out);
                out[start..].rotate_left(length);
            }
        }
    }
    Ok(())
}
