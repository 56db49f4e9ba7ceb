//! Says how much memory a request would take if all of it were decoded, without taking any.

use koios_model::protobuf::{FieldIter, FieldValue};

use super::parts::invalid;
use super::schema::{FIELDS_MAX, Field, Kind, REQUEST};
use super::{DEPTH_MAX, too_deep};
use crate::budget::Budget;
use crate::response::OtlpError;

/// Most attributes of one resource, scope, data point or exemplar. Far fewer can become labels.
const ATTRIBUTES_MAX: usize = 10_000;
/// Most bytes of these attributes together. As the text of labels, values can take six times as many.
const ATTRIBUTE_BYTES_MAX: usize = 2 << 20;
/// What the allocator adds to each text, bytes.
const ALLOCATION_BYTES: usize = 16;

/// Bytes on the heap of the decoded request. Stops at the first item of a list with which they exceed the budget.
pub(super) fn decoded_bytes(request: &[u8], budget: &Budget) -> Result<usize, OtlpError> {
    let mut bytes = 0;
    measure(request, REQUEST, 0, &mut bytes, budget)?;
    Ok(bytes)
}

/// How many items a `Vec` has room for after so many were added one by one.
fn capacity(items: usize) -> usize {
    if items == 0 { 0 } else { items.next_power_of_two().max(4) }
}

/// Checked here, because not all fields are decoded later. Lists of numbers may be packed.
fn has_wire_type(field: &Field, value: FieldValue<'_>) -> bool {
    let is_bytes = matches!(value, FieldValue::Bytes(_));
    match field.kind {
        Kind::Message(_) | Kind::AnyValue | Kind::Text | Kind::Bytes | Kind::Id(_) => is_bytes,
        _ if is_bytes => field.item_bytes.is_some(),
        Kind::Fixed | Kind::SignedFixed | Kind::Double => matches!(value, FieldValue::Fixed64(_)),
        Kind::Bool | Kind::Int | Kind::Uint | Kind::Zigzag | Kind::Temporality => {
            matches!(value, FieldValue::Varint(_))
        }
    }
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
    let (mut values, mut lengths, mut attribute_bytes) = (FieldIter::of(message), [0; FIELDS_MAX], 0);
    while let Some((number, value)) = values.next().map_err(invalid)? {
        let Some((field, length)) = fields.iter().zip(&mut lengths).find(|(f, _)| f.number == number) else {
            continue;
        };
        if !has_wire_type(field, value) {
            return Err(invalid(format_args!("`{}` has the wrong wire type", field.name)));
        }
        let (mut items, are_attributes) = (1, field.name.ends_with("attributes"));
        if let FieldValue::Bytes(content) = value {
            attribute_bytes += if are_attributes { content.len() } else { 0 };
            match (field.kind, field.kind.fields()) {
                // The decoder would join the lists of both, beyond the limits of each.
                (_, Some(_)) if field.item_bytes.is_none() && *length > 0 => {
                    return Err(OtlpError::Invalid(format!(
                        "a message has `{}` twice. Send it once",
                        field.name
                    )));
                }
                (_, Some(inner)) => measure(content, inner, depth + 1, bytes, budget)?,
                (Kind::Fixed | Kind::Double, _) => items = content.len() / 8,
                (Kind::Uint, _) => items = content.iter().filter(|byte| **byte < 0x80).count(),
                _ => *bytes += content.len() + ALLOCATION_BYTES,
            }
        }
        if let Some(item_bytes) = field.item_bytes {
            *bytes += (capacity(*length + items) - capacity(*length)) * item_bytes;
            budget.check(*bytes)?;
        }
        *length += items;
        if are_attributes && (*length > ATTRIBUTES_MAX || attribute_bytes > ATTRIBUTE_BYTES_MAX) {
            return Err(OtlpError::Invalid(format!(
                "a resource, scope or data point has more than {ATTRIBUTES_MAX} attributes, or more than \
                 {ATTRIBUTE_BYTES_MAX} bytes of them. Send fewer or shorter ones"
            )));
        }
    }
    Ok(())
}
