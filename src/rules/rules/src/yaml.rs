//! What the YAML of rule files and test files has of its own: durations, and further documents that are ignored.

use koios_model::duration::{format_duration, parse_duration};
use serde::{Deserialize, Serialize};

/// A duration from YAML, milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct YamlDuration(pub i64);

impl<'de> Deserialize<'de> for YamlDuration {
    fn deserialize<D: serde::Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let Some(text) = Option::<String>::deserialize(d)? else { return Ok(Self(0)) };
        let why = |e| serde::de::Error::custom(format!("{e}; write a duration like 1m30s"));
        parse_duration(&text).map(Self).map_err(why)
    }
}

impl Serialize for YamlDuration {
    fn serialize<S: serde::Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_str(&format_duration(self.0))
    }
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
    koios_config::yaml::read(first_document(text).0).map_err(|e| e.to_string())
}
