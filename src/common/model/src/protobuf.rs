//! A protobuf reader that works in place (wire format: protobuf documentation, "Encoding").
//!
//! Owns reading fields from a byte slice without copies and allocations, for messages that are too many or too large for
//! generated types: remote write, remote read and scraped metrics. Unknown fields are skipped. Groups are an error, and so are
//! field number 0, a varint beyond 64 bits, and a known field with an unexpected wire type.

/// Description of the error.
pub type ProtobufError = &'static str;

/// Value of one field.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum FieldValue<'a> {
    /// An integer, a boolean or an enum value.
    Varint(u64),
    /// Eight bytes, little-endian.
    Fixed64(u64),
    /// Text, bytes, a message or packed numbers.
    Bytes(&'a [u8]),
    /// Four bytes, skipped: no message that is read here has such a field.
    Fixed32,
}

const WRONG_TYPE: ProtobufError = "a field has a wire type that does not belong to it";

impl<'a> FieldValue<'a> {
    /// Bytes, text or an inner message.
    ///
    /// # Errors
    /// When the field has another wire type.
    #[inline]
    pub fn bytes(self) -> Result<&'a [u8], ProtobufError> {
        if let FieldValue::Bytes(b) = self { Ok(b) } else { Err(WRONG_TYPE) }
    }

    /// A double.
    ///
    /// # Errors
    /// When the field has another wire type.
    #[inline]
    pub fn double(self) -> Result<f64, ProtobufError> {
        if let FieldValue::Fixed64(bits) = self { Ok(f64::from_bits(bits)) } else { Err(WRONG_TYPE) }
    }

    /// An unsigned integer.
    ///
    /// # Errors
    /// When the field has another wire type.
    #[inline]
    pub fn uint(self) -> Result<u64, ProtobufError> {
        if let FieldValue::Varint(v) = self { Ok(v) } else { Err(WRONG_TYPE) }
    }

    /// A signed integer without zigzag encoding.
    ///
    /// # Errors
    /// When the field has another wire type.
    #[inline]
    pub fn int(self) -> Result<i64, ProtobufError> {
        self.uint().map(|v| v as i64)
    }

    /// An `sint32`; higher bits are cut off, as generated code does.
    ///
    /// # Errors
    /// When the field has another wire type.
    pub fn zigzag32(self) -> Result<i32, ProtobufError> {
        self.uint().map(|v| unzigzag(u64::from(v as u32)) as i32)
    }
}

/// Reverses the zigzag encoding of `sint32` and `sint64`.
#[inline]
pub fn unzigzag(v: u64) -> i64 {
    (v >> 1) as i64 ^ -((v & 1) as i64)
}

/// Reads a varint from the start of `rest` and moves past it.
///
/// # Errors
/// When it is cut off or does not fit 64 bits.
#[inline]
pub fn varint(rest: &mut &[u8]) -> Result<u64, ProtobufError> {
    match rest.split_first() {
        Some((&first, tail)) if first < 0x80 => {
            *rest = tail;
            Ok(u64::from(first))
        }
        _ => long_varint(rest),
    }
}

fn long_varint(rest: &mut &[u8]) -> Result<u64, ProtobufError> {
    let mut value = 0u64;
    for shift in (0..70).step_by(7) {
        let (&first, tail) = rest.split_first().ok_or("cut off inside a number")?;
        *rest = tail;
        if shift == 63 && (2..0x80).contains(&first) {
            return Err("a number does not fit 64 bits");
        }
        value |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Ok(value);
        }
    }
    Err("a number longer than ten bytes")
}

/// Takes `n` bytes from the start of `rest` and moves past them.
///
/// # Errors
/// When fewer are left.
#[inline]
pub fn take<'a>(rest: &mut &'a [u8], n: u64) -> Result<&'a [u8], ProtobufError> {
    let n = usize::try_from(n).map_err(|_| "a length is beyond memory")?;
    let (head, tail) = rest.split_at_checked(n).ok_or("cut off inside a field")?;
    *rest = tail;
    Ok(head)
}

/// Reads eight bytes from the start of `rest` and moves past them.
///
/// # Errors
/// When fewer are left.
#[inline]
pub fn fixed64(rest: &mut &[u8]) -> Result<u64, ProtobufError> {
    let (head, tail) = rest.split_first_chunk::<8>().ok_or("cut off inside a number")?;
    *rest = tail;
    Ok(u64::from_le_bytes(*head))
}

/// Iterates over the fields of one message.
pub struct FieldIter<'a> {
    rest: &'a [u8],
}

impl<'a> FieldIter<'a> {
    /// The fields of a message, from the first one.
    #[inline]
    pub fn of(message: &'a [u8]) -> Self {
        Self { rest: message }
    }

    /// Number and value of the next field; `None` at the end.
    ///
    /// # Errors
    /// When the message is damaged.
    #[expect(clippy::should_implement_trait, reason = "a damaged message ends the loop with `?`")]
    #[inline(always)]
    pub fn next(&mut self) -> Result<Option<(u64, FieldValue<'a>)>, ProtobufError> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let key = varint(&mut self.rest)?;
        if key >> 3 == 0 {
            return Err("a field has the number 0");
        }
        let value = match key & 7 {
            2 => {
                let n = varint(&mut self.rest)?;
                FieldValue::Bytes(take(&mut self.rest, n)?)
            }
            0 => FieldValue::Varint(varint(&mut self.rest)?),
            1 => FieldValue::Fixed64(fixed64(&mut self.rest)?),
            5 => {
                take(&mut self.rest, 4)?;
                FieldValue::Fixed32
            }
            _ => return Err("a field has an unknown wire type"),
        };
        Ok(Some((key >> 3, value)))
    }

    /// The fields that are not read yet.
    #[inline]
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
}

/// The first byte of the name in a `Label`.
pub const NAME_KEY: u8 = 0x0a;
/// The first byte of its value.
pub const TEXT_KEY: u8 = 0x12;

/// Name and value of a `Label` message of Prometheus or Thanos.
///
/// # Errors
/// When the message is damaged.
#[inline]
pub fn read_label(message: &[u8]) -> Result<(&[u8], &[u8]), ProtobufError> {
    if let [NAME_KEY, length @ 0..0x80, rest @ ..] = message
        && let Some((name, [TEXT_KEY, length @ 0..0x80, text @ ..])) =
            rest.split_at_checked(usize::from(*length))
        && usize::from(*length) == text.len()
    {
        return Ok((name, text));
    }
    let (mut name, mut text): (&[u8], &[u8]) = (&[], &[]);
    let mut fields = FieldIter::of(message);
    while let Some((number, value)) = fields.next()? {
        match number {
            1 => name = value.bytes()?,
            2 => text = value.bytes()?,
            _ => {}
        }
    }
    Ok((name, text))
}

/// Calls `one` for each integer of a repeated field, packed or not.
///
/// # Errors
/// When the field has another wire type or is cut off.
#[inline]
pub fn each_uint(value: FieldValue<'_>, mut one: impl FnMut(u64)) -> Result<(), ProtobufError> {
    match value {
        FieldValue::Varint(v) => one(v),
        FieldValue::Bytes(mut packed) => {
            while !packed.is_empty() {
                one(varint(&mut packed)?);
            }
        }
        _ => return Err(WRONG_TYPE),
    }
    Ok(())
}

/// Calls `one` for each double of a repeated field, packed or not.
///
/// # Errors
/// When the field has another wire type or is cut off.
pub fn each_double(value: FieldValue<'_>, mut one: impl FnMut(f64)) -> Result<(), ProtobufError> {
    match value {
        FieldValue::Fixed64(bits) => one(f64::from_bits(bits)),
        FieldValue::Bytes(mut packed) => {
            while !packed.is_empty() {
                one(f64::from_bits(fixed64(&mut packed)?));
            }
        }
        _ => return Err(WRONG_TYPE),
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn numbers() {
        let read = |mut b: &[u8]| varint(&mut b);
        assert_eq!(read(&[0x7f]), Ok(127));
        assert_eq!(read(&[0xac, 0x02]), Ok(300));
        assert_eq!(read(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 1]), Ok(u64::MAX));
        assert!(read(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 2]).is_err());
        assert!(read(&[0x80; 11]).is_err() && read(&[0x80]).is_err() && read(&[]).is_err());
        assert_eq!((unzigzag(0), unzigzag(1), unzigzag(2), unzigzag(u64::MAX)), (0, -1, 1, i64::MIN));
    }

    #[test]
    fn fields() {
        let mut f =
            FieldIter::of(&[0x08, 5, 0x12, 1, b'x', 0x1d, 1, 2, 3, 4, 0x21, 0, 0, 0, 0, 0, 0, 0xf0, 0x3f]);
        assert_eq!(f.next(), Ok(Some((1, FieldValue::Varint(5)))));
        assert_eq!(f.next(), Ok(Some((2, FieldValue::Bytes(b"x")))));
        assert_eq!(f.next(), Ok(Some((3, FieldValue::Fixed32))));
        assert_eq!(f.next().map(|v| v.map(|(_, v)| v.double())), Ok(Some(Ok(1.0))));
        assert_eq!(f.next(), Ok(None));
        for broken in [&[0x12, 9, 1][..], &[0x0b], &[0x00, 1], &[0x09, 1]] {
            assert!(FieldIter::of(broken).next().is_err(), "{broken:?}");
        }
    }

    #[test]
    fn packed_or_not() {
        let (mut seen, mut doubles) = (Vec::new(), Vec::new());
        each_uint(FieldValue::Bytes(&[1, 0xac, 2]), |v| seen.push(v)).unwrap();
        each_uint(FieldValue::Varint(7), |v| seen.push(v)).unwrap();
        assert_eq!(seen, [1, 300, 7]);
        each_double(FieldValue::Bytes(&1.5f64.to_le_bytes()), |v| doubles.push(v)).unwrap();
        assert_eq!(doubles, [1.5]);
        assert!(each_double(FieldValue::Bytes(&[1]), |_| ()).is_err());
        assert!(each_uint(FieldValue::Fixed32, |_| ()).is_err());
    }

    fn put_uint(out: &mut Vec<u8>, mut v: u64) {
        while v >= 0x80 {
            out.push(v as u8 | 0x80);
            v >>= 7;
        }
        out.push(v as u8);
    }

    fn put(out: &mut Vec<u8>, number: u64, value: FieldValue<'_>) {
        let wire_type = match value {
            FieldValue::Varint(_) => 0,
            FieldValue::Fixed64(_) => 1,
            FieldValue::Bytes(_) => 2,
            FieldValue::Fixed32 => 5,
        };
        put_uint(out, number << 3 | wire_type);
        match value {
            FieldValue::Varint(v) => put_uint(out, v),
            FieldValue::Fixed64(v) => out.extend(v.to_le_bytes()),
            FieldValue::Bytes(b) => {
                put_uint(out, b.len() as u64);
                out.extend(b);
            }
            FieldValue::Fixed32 => out.extend([0; 4]),
        }
    }

    /// All fields up to the end or the first damage, and whether there is any.
    fn read_all(message: &[u8]) -> (Vec<(u64, FieldValue<'_>)>, bool) {
        let (mut fields, mut found) = (FieldIter::of(message), Vec::new());
        loop {
            match fields.next() {
                Ok(Some(field)) => found.push(field),
                end => return (found, end.is_err()),
            }
        }
    }

    proptest! {
        #[test]
        fn written_fields_are_read_and_a_cut_message_gives_only_whole_fields(
            fields in vec((1u64..1 << 29, 0u8..4, any::<u64>(), 0u32..64, vec(any::<u8>(), 0..200)), 0..12),
            cut in any::<prop::sample::Index>(),
        ) {
            let mut message = Vec::new();
            let mut ends = vec![0];
            let mut wanted = Vec::new();
            for (number, kind, v, shift, bytes) in &fields {
                let value = match kind {
                    0 => FieldValue::Varint(v >> shift),
                    1 => FieldValue::Fixed64(*v),
                    2 => FieldValue::Bytes(bytes),
                    _ => FieldValue::Fixed32,
                };
                put(&mut message, *number, value);
                ends.push(message.len());
                wanted.push((*number, value));
            }
            prop_assert_eq!(read_all(&message), (wanted.clone(), false));
            let cut = cut.index(message.len() + 1);
            let whole = ends.iter().filter(|end| **end <= cut).count() - 1;
            let (found, damaged) = read_all(&message[..cut]);
            prop_assert_eq!(&found[..], &wanted[..whole]);
            prop_assert_eq!(damaged, !ends.contains(&cut));
        }

        #[test]
        fn any_bytes_are_read_to_an_end(bytes in vec(any::<u8>(), 0..300)) {
            let (found, _) = read_all(&bytes);
            prop_assert!(found.len() * 2 <= bytes.len(), "a field takes two bytes at least");
            found.iter().for_each(|(number, _)| assert!(*number > 0));
        }
    }
}
