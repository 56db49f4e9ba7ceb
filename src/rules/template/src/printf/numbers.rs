//! Integers and floats as Go's `fmt` prints them. Floats have no binary and no hexadecimal form here.

use koios_model::format::float_g;

use super::verbs::{Verb, is_printable};

/// No float has more digits that are not zero.
const PRECISION_MAX: usize = 1100;

impl Verb {
    fn sign(self, is_negative: bool) -> &'static str {
        let signs = [(is_negative, "-"), (self.plus, "+"), (self.space, " ")];
        signs.iter().find(|(applies, _)| *applies).map_or("", |(_, sign)| sign)
    }

    /// Zeros go between prefix and digits, spaces around both.
    fn pad_number(self, prefix: &str, digits: &str, digits_min: usize) -> String {
        let zeros = "0".repeat(digits_min.saturating_sub(digits.len()));
        Self { zero: false, ..self }.pad(&[prefix, &zeros, digits].concat())
    }

    fn zero_width(self, sign: &str) -> usize {
        if self.zero { self.width.saturating_sub(sign.len()) } else { 0 }
    }

    /// `None` if the verb is not for integers.
    pub(super) fn integer(self, value: i64) -> Option<String> {
        let c = u32::try_from(value).ok().and_then(char::from_u32).unwrap_or(char::REPLACEMENT_CHARACTER);
        let size = value.unsigned_abs();
        let (radix, digits) = match self.letter {
            'v' | 'd' => ("", size.to_string()),
            'b' => ("0b", format!("{size:b}")),
            'o' => (if size == 0 { "" } else { "0" }, format!("{size:o}")),
            'O' => ("0o", format!("{size:o}")),
            'x' | 'X' => ("0x", format!("{size:x}")),
            'c' => return Some(self.pad(&c.to_string())),
            'q' => {
                let quoted = self.quote(&c.to_string());
                let inside = quoted[1..quoted.len() - 1].replace('\'', "\\'").replace("\\\"", "\"");
                return Some(self.pad(&format!("'{inside}'")));
            }
            'U' if self.alternate && is_printable(c) => {
                return Some(self.pad(&format!("U+{value:04X} '{c}'")));
            }
            'U' => return Some(self.pad(&format!("U+{value:04X}"))),
            _ => return None,
        };
        if self.precision == Some(0) && value == 0 {
            return Some(" ".repeat(self.width));
        }
        let sign = self.sign(value < 0);
        let prefix = [sign, if self.alternate || self.letter == 'O' { radix } else { "" }].concat();
        Some(self.in_case(self.pad_number(&prefix, &digits, self.precision.unwrap_or(self.zero_width(sign)))))
    }

    /// `None` if the verb is not for floats.
    pub(super) fn float(self, value: f64) -> Option<String> {
        let sign = self.sign(value.is_sign_negative() && !value.is_nan());
        let (size, precision) = (value.abs(), self.precision.unwrap_or(6).min(PRECISION_MAX));
        let keeps_zeros = self.alternate && self.letter != 'v';
        let mut digits = match self.letter {
            letter if !"veEfFgG".contains(letter) => return None,
            _ if value.is_nan() => return Some(self.pad_number(sign, "NaN", 0)),
            _ if value.is_infinite() => {
                return Some(self.pad_number(if sign.is_empty() { "+" } else { sign }, "Inf", 0));
            }
            'f' | 'F' => format!("{size:.precision$}"),
            'e' | 'E' => {
                let (mantissa, exponent) = scientific(size, precision);
                format!("{mantissa}e{exponent:+03}")
            }
            _ if self.precision.is_none() && !keeps_zeros => float_g(size),
            _ => significant(size, precision.max(1), keeps_zeros),
        };
        if keeps_zeros && !digits.contains('.') {
            digits.insert(digits.find('e').unwrap_or(digits.len()), '.');
        }
        Some(self.pad_number(sign, &self.in_case(digits), self.zero_width(sign)))
    }
}

fn scientific(value: f64, decimals: usize) -> (String, i32) {
    let text = format!("{value:.decimals$e}");
    let (mantissa, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    (mantissa.to_owned(), exponent.parse().unwrap_or(0))
}

/// `%g` with that many digits.
fn significant(value: f64, digits: usize, keeps_zeros: bool) -> String {
    let (mantissa, exponent) = scientific(value, digits - 1);
    let (number, suffix) = if (-4..digits as i32).contains(&exponent) {
        (format!("{value:.*}", (digits as i32 - 1 - exponent) as usize), String::new())
    } else {
        (mantissa, format!("e{exponent:+03}"))
    };
    if keeps_zeros || !number.contains('.') {
        return number + &suffix;
    }
    number.trim_end_matches('0').trim_end_matches('.').to_owned() + &suffix
}
