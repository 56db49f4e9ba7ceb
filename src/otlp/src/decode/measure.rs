//! Says how much memory a request will take once it is decoded, without taking any.

use koios_model::protobuf::{FieldIter, FieldValue, ProtobufError};

use super::schema::{FIELDS_MAX, Field, Kind, REQUEST};
use super::{DEPTH_MAX, too_deep};
use crate::budget::Budget;
use crate::response::OtlpError;

/// Most attributes of one resource, scope, data point or exemplar. Far fewer can become labels.
const ATTRIBUTES_MAX: usize = 10_000;
/// What the allocator adds to each text, bytes.
const ALLOCATION_BYTES: usize = 16;

/// Bytes on the heap of the decoded request. Stops as soon as they exceed the budget.
pub(super) fn decoded_bytes(request: &[u8], budget: &Budget) -> Result<usize, OtlpError> {
    let mut bytes = 0;
    measure(request, REQUEST, 0, &mut bytes, budget)?;
    Ok(bytes)
}

fn broken(why: ProtobufError) -> OtlpError {
    OtlpError::Invalid(format!(
        "the body is not an OTLP request with metrics in protobuf: {why}. Check Content-Type and Content-Encoding"
    ))
}

/// How many items a `Vec` has room for after so many were added one by one.
fn capacity(items: usize) -> usize {
    if items == 0 { 0 } else { items.next_power_of_two().max(4) }
}

fn measure(
    message: &[u8],
    fields: &[Field],
    depth: usize,
    bytes: &mut usize,
    budget: &Budget,
) -> Result<(), OtlpError> {
    if depth > DEPTH_MAX {
        return Err(too_deep());
    }
    let (mut values, mut lengths) = (FieldIter::of(message), [0; FIELDS_MAX]);
    while let Some((number, value)) = values.next().map_err(broken)? {
        let Some((field, length)) = fields.iter().zip(&mut lengths).find(|(f, _)| f.number == number) else {
            continue;
        };
        let mut items = 1;
        if let FieldValue::Bytes(content) = value {
            match (field.kind, field.kind.fields()) {
                (_, Some(inner)) => measure(content, inner, depth + 1, bytes, budget)?,
                (Kind::Fixed | Kind::Double, _) => items = content.len() / 8,
                (Kind::Uint, _) => items = content.iter().filter(|byte| **byte < 0x80).count(),
                _ => *bytes += content.len() + ALLOCATION_BYTES,
            }
        }
        if let Some(item_bytes) = field.item_bytes {
            *bytes += (capacity(*length + items) - capacity(*length)) * item_bytes;
            *length += items;
        }
        if *length > ATTRIBUTES_MAX && field.name.ends_with("attributes") {
            let why = format!(
                "a resource, scope or data point has more than {ATTRIBUTES_MAX} attributes. Send fewer"
            );
            return Err(OtlpError::Invalid(why));
        }
        budget.check(*bytes)?;
    }
    Ok(())
}
