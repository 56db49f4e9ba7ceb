//! The `humanize` functions. All show four significant digits.

use super::Time;
use crate::error::Result;
use crate::printf::sprintf;
use crate::value::Value;

fn with_unit(value: f64, unit: &str) -> String {
    sprintf("%.4g", &[Value::Float(value)]) + unit
}

/// Applies `step` once for each prefix, until it declines. One multiplication by a power would round differently.
fn scaled(value: f64, prefixes: [&str; 8], step: impl Fn(f64) -> Option<f64>) -> String {
    let values = std::iter::successors(Some(value), |v| step(*v).filter(|_| v.is_finite() && *v != 0.0));
    let (value, prefix) = values.skip(1).zip(prefixes).last().unwrap_or((value, ""));
    with_unit(value, prefix)
}

pub(super) fn decimal(value: f64) -> String {
    if value.abs() < 1.0 {
        return scaled(value, ["m", "u", "n", "p", "f", "a", "z", "y"], |v| {
            (v.abs() < 1.0).then_some(v * 1000.0)
        });
    }
    scaled(value, ["k", "M", "G", "T", "P", "E", "Z", "Y"], |v| (v.abs() >= 1000.0).then_some(v / 1000.0))
}

pub(super) fn binary(value: f64) -> String {
    scaled(value, ["ki", "Mi", "Gi", "Ti", "Pi", "Ei", "Zi", "Yi"], |v| {
        (v.abs() >= 1024.0).then_some(v / 1024.0)
    })
}

pub(super) fn percentage(ratio: f64) -> String {
    with_unit(ratio * 100.0, "%")
}

pub(super) fn duration(seconds: f64) -> String {
    if !seconds.is_finite() {
        return with_unit(seconds, "");
    }
    let whole = seconds.abs() as i64;
    if whole < 60 {
        return decimal(seconds) + "s";
    }
    let parts = [(whole / 86_400, 'd'), (whole / 3600 % 24, 'h'), (whole / 60 % 60, 'm'), (whole % 60, 's')];
    let parts: Vec<_> =
        parts.iter().skip_while(|(n, _)| *n == 0).map(|(n, unit)| format!("{n}{unit}")).collect();
    format!("{}{}", if seconds < 0.0 { "-" } else { "" }, parts.join(" "))
}

pub(super) fn timestamp(seconds: f64) -> Result<String> {
    Ok(if seconds.is_finite() { Time::from_seconds(seconds)?.to_string() } else { with_unit(seconds, "") })
}
