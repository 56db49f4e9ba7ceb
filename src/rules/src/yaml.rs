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

/// Parses YAML of a rule file or a test file.
pub(crate) fn from_yaml<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, String> {
    from_yaml_within(text, 64 << 20)
}

/// As `from_yaml`, for at most `bytes_max` of text after aliases are expanded. Errors quote no line and no secret: a
/// pattern of rule files may match any file.
pub(crate) fn from_yaml_within<T: serde::de::DeserializeOwned>(
    text: &str,
    bytes_max: usize,
) -> Result<T, String> {
    // Templates leave an empty document at the end.
    let text = text.trim_end().strip_suffix("---").filter(|rest| rest.ends_with('\n')).unwrap_or(text);
    // The parser's own limits are reached by 10,000 rules, or by one anchor that many rules use.
    let budget = serde_saphyr::budget! {
        max_total_scalar_bytes: bytes_max,
        max_nodes: bytes_max / 12,
        max_events: 10_000_000,
        max_aliases: 500_000,
        max_merge_keys: 500_000,
        enforce_alias_anchor_ratio: false,
    };
    serde_saphyr::from_str_with_options(text, serde_saphyr::options! { budget: budget }).map_err(|e| {
        let why = koios_config::hide_secrets(text, &e.without_snippet().to_string());
        if why.contains("from_str_multiple") {
            "a second YAML document starts in this file (`---`); put everything into the first one".to_owned()
        } else {
            why
        }
    })
}
