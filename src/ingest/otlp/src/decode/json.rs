//! Rewrites a request in JSON as protobuf (OTLP specification, "JSON Protobuf Encoding").
//!
//! It takes all that protobuf's JSON mapping allows, because senders differ: both spellings of field names, numbers with and
//! without quotes, names and numbers of enum values, `null`, and ids in base64 too. Unknown fields are skipped.

use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use opentelemetry_proto::tonic::metrics::v1::AggregationTemporality;
use prost::encoding::{WireType, encode_key, encode_varint};

use super::json_tokens::Tokens;
use super::schema::{Field, Kind, REQUEST};
use super::{DEPTH_MAX, too_deep};
use crate::budget::Budget;
use crate::response::OtlpError;

/// The length of a message is known only at its end, so it is written as a varint of this fixed size.
const LENGTH_BYTES: usize = 5;

pub(super) fn to_protobuf(text: &str, budget: &mut Budget) -> Result<Vec<u8>, OtlpError> {
    let mut writer = Writer { tokens: Tokens::new(text), out: Vec::new(), counted: 0, budget };
    writer.message(REQUEST, 0)?;
    match writer.tokens.peek() {
        None => Ok(writer.out),
        Some(_) => Err(writer.tokens.invalid("text after the request")),
    }
}

struct Writer<'a> {
    tokens: Tokens<'a>,
    out: Vec<u8>,
    /// The capacity of `out` that the budget knows.
    counted: usize,
    budget: &'a mut Budget,
}

/// Whether two names are the same in `snake_case` or `camelCase`.
fn is_same_name(a: &str, b: &str) -> bool {
    fn letters(name: &str) -> impl Iterator<Item = u8> {
        name.bytes().filter(|b| *b != b'_').map(|b| b.to_ascii_lowercase())
    }
    letters(a).eq(letters(b))
}

impl Writer<'_> {
    fn message(&mut self, fields: &[Field], depth: usize) -> Result<(), OtlpError> {
        if depth > DEPTH_MAX {
            return Err(too_deep());
        }
        let mut is_first = true;
        while self.tokens.has_item(["{", "}"], &mut is_first)? {
            let key = self.tokens.key()?;
            match fields.iter().find(|field| is_same_name(field.name, &key)) {
                _ if self.tokens.skip("null") => {}
                None => self.tokens.skip_value(depth)?,
                Some(field) if field.item_bytes.is_none() => self.value(field, depth)?,
                Some(field) => {
                    let mut is_first = true;
                    while self.tokens.has_item(["[", "]"], &mut is_first)? {
                        self.value(field, depth)?;
                    }
                }
            }
        }
        Ok(())
    }

    fn value(&mut self, field: &Field, depth: usize) -> Result<(), OtlpError> {
        if let Some(fields) = field.kind.fields() {
            encode_key(field.number as u32, WireType::LengthDelimited, &mut self.out);
            self.out.extend([0; LENGTH_BYTES]);
            let start = self.out.len();
            self.message(fields, depth + 1)?;
            let length = self.out.len() - start;
            for (at, byte) in self.out[start - LENGTH_BYTES..start].iter_mut().enumerate() {
                *byte = (length >> (7 * at)) as u8 & 0x7f | if at + 1 < LENGTH_BYTES { 0x80 } else { 0 };
            }
        } else {
            let text =
                if matches!(field.kind, Kind::Text) { self.tokens.string() } else { self.tokens.scalar() }?;
            put_scalar(field, &text, &mut self.out)
                .ok_or_else(|| self.tokens.invalid(&format!("`{}` has an invalid value", field.name)))?;
        }
        let grown = self.out.capacity() - std::mem::replace(&mut self.counted, self.out.capacity());
        self.budget.take(grown)
    }
}

/// `None` if the text is no value of the field's type.
fn put_scalar(field: &Field, text: &str, out: &mut Vec<u8>) -> Option<()> {
    let (wire_type, number) = match field.kind {
        Kind::Text | Kind::Bytes | Kind::Id(_) => {
            let bytes = match field.kind {
                Kind::Text => std::borrow::Cow::Borrowed(text.as_bytes()),
                Kind::Id(length) if text.len() == 2 * length => koios_model::format::unhex(text)?.into(),
                _ => from_base64(text)?.into(),
            };
            encode_key(field.number as u32, WireType::LengthDelimited, out);
            encode_varint(bytes.len() as u64, out);
            out.extend_from_slice(&bytes);
            return Some(());
        }
        Kind::Bool => (WireType::Varint, u64::from(text.parse::<bool>().ok()?)),
        Kind::Int => (WireType::Varint, integer::<i64>(text)? as u64),
        Kind::Uint => (WireType::Varint, integer(text)?),
        Kind::Zigzag => (WireType::Varint, koios_chunk::varint::zigzag(integer::<i32>(text)?.into())),
        Kind::Temporality => {
            let named = AggregationTemporality::from_str_name(text).map(|temporality| temporality as u64);
            (WireType::Varint, named.or_else(|| integer(text))?)
        }
        Kind::Fixed => (WireType::SixtyFourBit, integer(text)?),
        Kind::SignedFixed => (WireType::SixtyFourBit, integer::<i64>(text)? as u64),
        Kind::Double => (WireType::SixtyFourBit, text.parse::<f64>().ok()?.to_bits()),
        Kind::Message(_) | Kind::AnyValue => return None,
    };
    encode_key(field.number as u32, wire_type, out);
    match wire_type {
        WireType::Varint => encode_varint(number, out),
        _ => out.extend(number.to_le_bytes()),
    }
    Some(())
}

/// Also takes `1.0` and `1.7e18`, as JavaScript writes them.
fn integer<T: TryFrom<i128>>(text: &str) -> Option<T> {
    let whole = || text.parse::<f64>().ok().filter(|v| v.fract() == 0.0).map(|v| v as i128);
    T::try_from(text.parse::<i128>().ok().or_else(whole)?).ok()
}

/// Both alphabets, with and without padding.
fn from_base64(text: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD_NO_PAD.decode(text.trim_end_matches('=').replace('-', "+").replace('_', "/")).ok()
}
