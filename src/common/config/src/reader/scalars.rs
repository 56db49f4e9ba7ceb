//! What the text of a YAML value means in a field that is no text. Quotes make no difference.

use serde_json::Value;

/// `true`, `false` and the other spellings of YAML 1.1 that Prometheus accepts.
pub fn boolean(text: &str) -> Option<bool> {
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" => Some(true),
        "false" | "no" | "off" | "n" => Some(false),
        _ => None,
    }
}

/// The same for a value that was read without a type.
pub fn flag(value: &Value) -> Option<bool> {
    boolean(&text(value)?)
}

/// What was written for a single value that was read without a type. `None` for null, a list and a mapping.
pub fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Bool(_) | Value::Number(_) => Some(value.to_string()),
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    }
}

/// Also `1_000`, `0x10`, and `1e+06` as Helm writes large numbers.
pub fn whole_number(text: &str) -> Option<u64> {
    let text = text.replace('_', "");
    let float = || text.parse::<f64>().ok().filter(|v| v.fract() == 0.0 && (0.0..1e19).contains(v));
    let hex = || u64::from_str_radix(text.strip_prefix("0x")?, 16).ok();
    text.parse().ok().or_else(hex).or_else(|| float().map(|v| v as u64))
}

/// A number in any form of YAML 1.1, such as `1_000`, `0x1f`, `017` and `-.inf`.
pub(crate) fn number(text: &str) -> Option<f64> {
    let plain = text.replace('_', "").to_ascii_lowercase();
    let (sign, digits) =
        plain.strip_prefix('-').map_or((1.0, plain.trim_start_matches('+')), |rest| (-1.0, rest));
    let integer =
        |(prefix, radix): (&str, u32)| u64::from_str_radix(digits.strip_prefix(prefix)?, radix).ok();
    let value = match digits {
        ".inf" => f64::INFINITY,
        ".nan" => f64::NAN,
        _ => {
            let whole = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)].into_iter().find_map(integer);
            whole.map(|n| n as f64).or_else(|| digits.parse().ok())?
        }
    };
    Some(sign * value)
}
