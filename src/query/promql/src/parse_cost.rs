//! Tells before parsing whether that may take long.

/// Longer texts take a noticeable time, bytes.
const QUICK_BYTES_MAX: usize = 1024;

/// Whether parsing takes about a millisecond at most. A short regular expression takes much longer if it has counted
/// repetitions or Unicode classes; numeric escapes can hide both.
pub fn is_quick_to_parse(text: &str) -> bool {
    let is_slow = |pair: &[u8]| {
        matches!(pair, [b'{', b'0'..=b'9'] | [b'\\', b'p' | b'P' | b'x' | b'u' | b'U' | b'0'..=b'7'])
    };
    text.len() <= QUICK_BYTES_MAX && !(text.contains('~') && text.as_bytes().windows(2).any(is_slow))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usual_patterns_are_quick_and_those_that_grow_are_not() {
        assert!(is_quick_to_parse(r#"sum(rate(a{b=~"5..|web\\.shop"}[5m]))"#));
        for slow in [r"a{b=~`\pL`}", r"a{b!~`.{900}`}", r#"a{b=~".\x7b900}"}"#, &"a+".repeat(600)] {
            assert!(!is_quick_to_parse(slow), "{slow}");
        }
    }
}
