//! Labels, exemplars and timestamps of the protobuf format, in the form that the text formats give them.

use koios_model::format::escape_label_value;
use koios_model::protobuf::FieldIter;

use super::ExposedExemplar;

pub(super) fn utf8<'a>(bytes: &'a [u8], what: &str) -> Result<&'a str, String> {
    str::from_utf8(bytes).map_err(|_| format!("{what} is not valid UTF-8"))
}

/// Bytes that are neither escaped nor part of a longer character.
static IS_PLAIN: [bool; 256] = {
    let (mut table, mut byte) = ([false; _], 0u8);
    while byte.is_ascii() {
        table[byte as usize] = !matches!(byte, b'\\' | b'"' | b'\n');
        byte += 1;
    }
    table
};

/// Appends an opening quote and the escaped text.
#[inline]
pub(super) fn push_escaped(out: &mut Vec<u8>, text: &[u8], what: &str) -> Result<(), String> {
    out.push(b'"');
    if text.iter().fold(true, |is_plain, byte| is_plain & IS_PLAIN[usize::from(*byte)]) {
        out.extend_from_slice(text);
    } else {
        out.extend_from_slice(escape_label_value(utf8(text, what)?).as_bytes());
    }
    Ok(())
}

/// Appends a label, and returns its name and value.
pub(super) fn push_pair<'a>(out: &mut Vec<u8>, pair: &'a [u8]) -> Result<(&'a [u8], &'a [u8]), String> {
    let (mut name, mut value) = (&pair[..0], &pair[..0]);
    let mut fields = FieldIter::of(pair);
    while let Some((number, field)) = fields.next()? {
        match number {
            1 => name = field.bytes()?,
            2 => value = field.bytes()?,
            _ => {}
        }
    }
    if name.is_empty() {
        return Err("a label without a name".into());
    }
    if !out.is_empty() {
        out.push(b',');
    }
    push_escaped(out, name, "a label name")?;
    out.extend_from_slice(b"\"=");
    push_escaped(out, value, "a label value")?;
    out.push(b'"');
    Ok((name, value))
}

pub(super) fn read_exemplar(message: &[u8]) -> Result<ExposedExemplar, String> {
    let mut exemplar = ExposedExemplar { labels: Vec::with_capacity(message.len()), ..Default::default() };
    let mut fields = FieldIter::of(message);
    while let Some((number, field)) = fields.next()? {
        match number {
            1 => _ = push_pair(&mut exemplar.labels, field.bytes()?)?,
            2 => exemplar.value = field.double()?,
            3 => exemplar.timestamp_ms = Some(read_time(field.bytes()?)?),
            _ => {}
        }
    }
    Ok(exemplar)
}

/// `google.protobuf.Timestamp` in milliseconds.
pub(super) fn read_time(message: &[u8]) -> Result<i64, String> {
    let (mut seconds, mut nanos) = (0i64, 0i64);
    let mut fields = FieldIter::of(message);
    while let Some((number, field)) = fields.next()? {
        match number {
            1 => seconds = field.int()?,
            2 => nanos = field.int()?,
            _ => {}
        }
    }
    Ok(seconds.saturating_mul(1000).saturating_add(nanos / 1_000_000))
}
