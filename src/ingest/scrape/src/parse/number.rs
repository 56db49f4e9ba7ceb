//! Parses the numbers of exposition formats. Short decimals are parsed exactly in one pass (W. D. Clinger, "How to read
//! floating point numbers accurately", the exact case: at most 15 digits and a power of ten up to 22). The standard
//! library, which rounds correctly, parses all others.

use koios_model::format::{float_g, parse_go_float};
use koios_model::sample::normal_nan;

const POWERS: [f64; 23] = [
    1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16, 1e17, 1e18,
    1e19, 1e20, 1e21, 1e22,
];

/// Parses a sample value: everything that Go's `ParseFloat` accepts, except hexadecimal. NaN becomes the normal NaN.
#[inline]
pub(super) fn parse_value(text: &[u8]) -> Option<f64> {
    short_prefix(text)
        .filter(|(_, length)| *length == text.len())
        .map(|(value, _)| value)
        .or_else(|| long(text))
}

/// The short decimal that `text` starts with, and its length.
#[inline]
pub(super) fn short_prefix(text: &[u8]) -> Option<(f64, usize)> {
    let negative = text.first() == Some(&b'-');
    let start = usize::from(negative);
    let (mut mantissa, mut end) = digits(text, start, 0);
    let (mut count, mut scale) = (end - start, 0);
    if text.get(end) == Some(&b'.') {
        let fraction = end + 1;
        (mantissa, end) = digits(text, fraction, mantissa);
        count += end - fraction;
        scale = fraction as i64 - end as i64;
    }
    if !(1..=15).contains(&count) {
        return None;
    }
    if matches!(text.get(end), Some(b'e' | b'E')) {
        let sign = text.get(end + 1).filter(|b| matches!(b, b'+' | b'-'));
        let start = end + 1 + usize::from(sign.is_some());
        let exponent;
        (exponent, end) = digits(text, start, 0);
        if !(1..=3).contains(&(end - start)) {
            return None;
        }
        scale += if sign == Some(&b'-') { -(exponent as i64) } else { exponent as i64 };
    }
    let m = mantissa as f64;
    let value = match scale {
        0 => m,
        1..=22 => m * POWERS[scale as usize],
        -22..=-1 => m / POWERS[(-scale) as usize],
        _ => return None,
    };
    Some((if negative { -value } else { value }, end))
}

/// The timestamp after one space at the start of `text`, and the length of both. Nothing unless it has 1 to 18 digits.
#[inline]
pub(super) fn short_millis(text: &[u8]) -> (Option<i64>, usize) {
    match (text.first() == Some(&b' ')).then(|| digits(text, 1, 0)) {
        Some((ms, end @ 2..=19)) => (Some(ms as i64), end),
        _ => (None, 0),
    }
}

/// `number` with the digits from `at` on appended, and their end. It wraps around if they are too many.
#[inline]
fn digits(text: &[u8], mut at: usize, mut number: u64) -> (u64, usize) {
    while let Some(digit) = text.get(at).filter(|b| b.is_ascii_digit()) {
        number = number.wrapping_mul(10).wrapping_add(u64::from(digit - b'0'));
        at += 1;
    }
    (number, at)
}

fn long(text: &[u8]) -> Option<f64> {
    let text = std::str::from_utf8(text).ok()?;
    // Go writes up to 17 digits. After a first digit, the standard library accepts only decimals.
    if text.starts_with(|c: char| c.is_ascii_digit()) {
        return text.parse().ok().filter(|v: &f64| v.is_finite());
    }
    if text.contains(['x', 'X', 'p', 'P', '_']) {
        return None;
    }
    let v = parse_go_float(text)?;
    Some(if v.is_nan() { normal_nan() } else { v })
}

/// Parses a timestamp of the text format, milliseconds.
pub(super) fn parse_millis(text: &[u8]) -> Option<i64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

/// Parses an OpenMetrics timestamp in seconds to milliseconds, rounded towards zero.
pub(super) fn parse_seconds(text: &[u8]) -> Option<i64> {
    let ms = parse_value(text)? * 1000.0;
    (ms.is_finite() && ms.abs() < 9.2e18).then_some(ms as i64)
}

/// A bucket bound or quantile as Prometheus 3 stores it: `1` becomes `1.0`, `1000000` becomes `1e+06`.
pub(super) fn open_metrics_float(v: f64) -> String {
    let mut text = float_g(v);
    if v.is_finite() && !text.contains(['.', 'e']) {
        text.push_str(".0");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn a_short_timestamp_cannot_overflow() {
        assert_eq!(short_millis(b" 999999999999999999\n"), (Some(999_999_999_999_999_999), 19));
        for other in ["", "\n7", " \n", "  7", " -7", " 9999999999999999999"] {
            assert_eq!(short_millis(other.as_bytes()), (None, 0), "{other}");
        }
    }

    #[test]
    fn bounds_are_canonical() {
        for (v, want) in [
            (1.0, "1.0"),
            (0.0, "0.0"),
            (-1.0, "-1.0"),
            (0.5, "0.5"),
            (1e6, "1e+06"),
            (100_000.0, "100000.0"),
            (f64::INFINITY, "+Inf"),
            (f64::NAN, "NaN"),
            (123_456_789.0, "1.23456789e+08"),
            (1e-7, "1e-07"),
        ] {
            assert_eq!(open_metrics_float(v), want);
        }
    }

    #[test]
    fn forms_that_prometheus_takes_and_refuses() {
        for (text, want) in [
            ("1", 1.0),
            ("-0", -0.0),
            ("1.", 1.0),
            (".5", 0.5),
            ("1e3", 1e3),
            ("1E+3", 1e3),
            ("1e-3", 1e-3),
            ("+7", 7.0),
            ("123456789012345678", 123_456_789_012_345_678.0),
            ("+Inf", f64::INFINITY),
            ("-inf", f64::NEG_INFINITY),
            ("Infinity", f64::INFINITY),
            ("1.7976931348623157e308", f64::MAX),
            ("5e-324", 5e-324),
        ] {
            assert_eq!(parse_value(text.as_bytes()).map(f64::to_bits), Some(want.to_bits()), "{text}");
        }
        assert_eq!(parse_value(b"nan").map(f64::to_bits), Some(koios_model::sample::NORMAL_NAN_BITS));
        for bad in [
            "", "-", ".", "e5", "1e", "1e+", "0x1p-2", "0x10", "1_000", "1e400", "1.2.3", "1a", "-nan", "1 ",
            "\r",
        ] {
            assert_eq!(parse_value(bad.as_bytes()), None, "{bad:?}");
        }
    }

    proptest! {
        #[test]
        fn agrees_with_the_standard_library(v in proptest::num::f64::NORMAL | proptest::num::f64::SUBNORMAL | proptest::num::f64::ZERO) {
            for text in [format!("{v}"), format!("{v:e}"), koios_model::format::float_g(v)] {
                prop_assert_eq!(parse_value(text.as_bytes()).map(f64::to_bits), Some(v.to_bits()), "{}", text);
            }
        }

        #[test]
        fn a_short_prefix_is_the_number_that_its_bytes_spell(text in "-?[0-9]{0,22}[.]?[0-9]{0,9}([eE][+-]?[0-9]{0,4})?[ \n.e-]?") {
            if let Some((value, length)) = short_prefix(text.as_bytes()) {
                prop_assert_eq!(text[..length].parse().map(f64::to_bits), Ok(value.to_bits()));
            }
        }

        #[test]
        fn short_decimals_are_exact(text in "-?[0-9]{1,9}(\\.[0-9]{0,9})?(e[+-]?[0-9]{1,2})?") {
            let want: f64 = text.parse().unwrap();
            prop_assert_eq!(parse_value(text.as_bytes()).map(f64::to_bits), Some(want.to_bits()));
        }
    }
}
