//! Writes and reads the parts of packed labels: a name or a value after its length.

#[inline]
pub(super) fn push_part(text: &mut String, part: &str) {
    push_len(part.len(), |b| text.push(char::from(b)));
    text.push_str(part);
}

/// Writes a length in groups of 6 bits, the lowest first. Bit 6 says that more groups follow.
#[inline]
pub(super) fn push_len(mut n: usize, mut push: impl FnMut(u8)) {
    while n >= 0x40 {
        push((n & 0x3f) as u8 | 0x40);
        n >>= 6;
    }
    push(n as u8);
}

/// Takes a text with its length. `None` unless `push_len` has written that.
#[inline(always)]
pub(super) fn take_part<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (len, after) = match rest.split_first()? {
        (&len @ ..0x40, after) => (usize::from(len), after),
        _ => split_long_len(rest)?,
    };
    let (part, after) = after.split_at_checked(len)?;
    *rest = after;
    Some(part)
}

/// A length of several groups, and the bytes after it.
fn split_long_len(bytes: &[u8]) -> Option<(usize, &[u8])> {
    let last = bytes.iter().position(|b| !(0x40..0x80).contains(b))?;
    let len = bytes[..=last]
        .iter()
        .try_rfold(0usize, |len, b| Some(len.checked_mul(0x40)? | usize::from(b & 0x3f)))?;
    (1..0x40).contains(&bytes[last]).then(|| (len, &bytes[last + 1..]))
}
