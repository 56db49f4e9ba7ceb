//! Reads the YAML of rule files and test files as leniently as Prometheus does.

use std::collections::BTreeMap;

use koios_model::duration::{format_duration, parse_duration};
use serde::{Deserialize, Serialize};

/// A duration from YAML, milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct YamlDuration(pub i64);

impl<'de> Deserialize<'de> for YamlDuration {
    fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let text = String::deserialize(d)?;
        let why = |e| serde::de::Error::custom(format!("{e}; write a duration like 1m30s"));
        parse_duration(&text).map(Self).map_err(why)
    }
}

impl Serialize for YamlDuration {
    fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_str(&format_duration(self.0))
    }
}

/// A key without a value counts as absent, as in Prometheus.
pub(crate) fn or_default<'de, T, D>(d: D) -> Result<T, D::Error>
where
    T: Default + Deserialize<'de>,
    D: serde::Deserializer<'de>,
{
    Ok(Option::<T>::deserialize(d)?.unwrap_or_default())
}

/// Texts by name. A name without a value has an empty text, as in Prometheus.
pub(crate) fn texts<'de, D: serde::Deserializer<'de>>(d: D) -> Result<BTreeMap<String, String>, D::Error> {
    let read = Option::<BTreeMap<String, Option<String>>>::deserialize(d)?.unwrap_or_default();
    Ok(read.into_iter().map(|(name, text)| (name, text.unwrap_or_default())).collect())
}

/// A list in which an item without a value has the default of its type, as in promtool.
pub(crate) fn items<'de, T, D>(d: D) -> Result<Vec<T>, D::Error>
where
    T: Default + Deserialize<'de>,
    D: serde::Deserializer<'de>,
{
    Ok(or_default::<Vec<Option<T>>, D>(d)?.into_iter().map(Option::unwrap_or_default).collect())
}

/// A number in any form of YAML 1.1, such as `1_000`, `0x1f`, `017` and `-.inf`. Without a value it is 0.
pub(crate) fn number<'de, D: serde::Deserializer<'de>>(d: D) -> Result<f64, D::Error> {
    let Some(text) = Option::<String>::deserialize(d)? else { return Ok(0.0) };
    let plain = text.replace('_', "").to_ascii_lowercase();
    let (sign, digits) =
        plain.strip_prefix('-').map_or((1.0, plain.trim_start_matches('+')), |rest| (-1.0, rest));
    let integer =
        |(prefix, radix): (&str, u32)| u64::from_str_radix(digits.strip_prefix(prefix)?, radix).ok();
    let value = match digits {
        ".inf" => Some(f64::INFINITY),
        ".nan" => Some(f64::NAN),
        _ => {
            let whole = [("0x", 16), ("0o", 8), ("0b", 2), ("0", 8)].into_iter().find_map(integer);
            whole.map(|n| n as f64).or_else(|| digits.parse().ok())
        }
    };
    value.map(|v| sign * v).ok_or_else(|| serde::de::Error::custom("this is not a number"))
}

/// The text of the first document, and the line at which a further one has content.
pub(crate) fn first_document(text: &str) -> (&str, Option<usize>) {
    let is_empty = |line: &str| line.trim_start().chars().next().is_none_or(|c| c == '#');
    let (mut has_begun, mut end, mut at) = (false, None, 0);
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        // No scalar can have such a line.
        let after_marker = ["---", "..."].iter().find_map(|marker| line.strip_prefix(marker));
        let after_marker =
            after_marker.filter(|rest| rest.chars().next().is_none_or(|c| c.is_ascii_whitespace()));
        if has_begun && after_marker.is_some() {
            end.get_or_insert(at);
        }
        if let Some(end) = end.filter(|_| !is_empty(after_marker.unwrap_or(line))) {
            return (&text[..end], Some(number));
        }
        has_begun |= !is_empty(line) && !line.starts_with('%');
        at += line.len();
    }
    (&text[..end.unwrap_or(text.len())], None)
}

/// Parses the first document of a rule file or a test file. Prometheus ignores the others too.
pub(crate) fn from_yaml<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, String> {
    from_yaml_within(first_document(text).0, 64 << 20)
}

/// Parses a text with one document, of at most `bytes_max` of text after aliases are expanded. Errors quote no line and no secret: a
/// pattern of rule files may match any file.
pub(crate) fn from_yaml_within<T: serde::de::DeserializeOwned>(
    text: &str,
    bytes_max: usize,
) -> Result<T, String> {
    let (text, None) = first_document(text) else {
        return Err("there is a second YAML document (`---`). Send one group in each request".to_owned());
    };
    // The parser's own limits are reached by 10,000 rules, or by one anchor that many rules use.
    let budget = serde_saphyr::budget! {
        max_total_scalar_bytes: bytes_max,
        max_nodes: bytes_max / 12,
        max_events: 10_000_000,
        max_aliases: 500_000,
        max_merge_keys: 500_000,
        enforce_alias_anchor_ratio: false,
    };
    serde_saphyr::from_str_with_options(
        text,
        serde_saphyr::options! { budget: budget, coerce_quoted_scalars: true },
    )
    .map_err(|e| koios_config::hide_secrets(text, &e.without_snippet().to_string()))
}
