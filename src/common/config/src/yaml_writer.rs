//! Writes all YAML that Koios gives to other programs and to its peers.
//!
//! Invariant: readers of YAML 1.1, such as those of Go, get back the same texts as readers of 1.2. So a text is one
//! line, in double quotes unless it is simple. Block scalars are never written, because readers disagree about them.

use serde_json::Value;

use crate::reader::yaml::{YamlEntry, YamlKind, YamlNode, YamlSpan};
use crate::secrets::secret::Secret;

/// YAML allows a key without `?` 1,024 characters. Bytes, with the quotes.
const SIMPLE_KEY_BYTES_MAX: usize = 1000;

/// A value as a YAML document.
pub fn to_yaml(value: &Value) -> String {
    let (node, mut out) = (YamlNode::from(kind_of(value)), String::new());
    match &node.kind {
        YamlKind::Map(entries) if !entries.is_empty() => write_map(&mut out, entries, 0),
        YamlKind::Seq(items) if !items.is_empty() => write_seq(&mut out, items, 0),
        _ => write_leaf(&mut out, &node),
    }
    out
}

fn kind_of(value: &Value) -> YamlKind {
    match value {
        Value::Null => YamlKind::Null,
        Value::String(text) => {
            YamlKind::Scalar { text: text.clone(), plain: is_word(text) || is_phrase(text) }
        }
        Value::Bool(_) | Value::Number(_) => YamlKind::Scalar { text: value.to_string(), plain: true },
        Value::Array(items) => YamlKind::Seq(items.iter().map(|item| kind_of(item).into()).collect()),
        Value::Object(fields) => {
            YamlKind::Map(fields.iter().map(|(key, v)| entry(key, kind_of(v))).collect())
        }
    }
}

pub(crate) fn scalar(text: String, plain: bool) -> YamlNode {
    YamlKind::Scalar { text, plain }.into()
}

pub(crate) fn entry(key: &str, kind: YamlKind) -> YamlEntry {
    YamlEntry { key: key.to_owned(), key_span: YamlSpan::default(), value: kind.into() }
}

/// The YAML of a mapping at the top level.
pub(crate) fn map_text(entries: &[YamlEntry]) -> String {
    let mut out = String::new();
    write_map(&mut out, entries, 0);
    out
}

/// The YAML of one field of a mapping.
pub(crate) fn field_text(key: &str, value: &YamlNode, indent: usize) -> String {
    let mut out = " ".repeat(indent);
    write_map(&mut out, &[YamlEntry { value: value.clone(), ..entry(key, YamlKind::Null) }], indent);
    out
}

pub(crate) fn write_map(out: &mut String, entries: &[YamlEntry], indent: usize) {
    for (i, e) in entries.iter().enumerate() {
        if i > 0 || indent == 0 || out.ends_with('\n') {
            out.extend(std::iter::repeat_n(' ', indent));
        }
        write_key(out, e, indent);
        match &e.value.kind {
            YamlKind::Map(inner) if !inner.is_empty() => {
                out.push('\n');
                write_map(out, inner, indent + 2);
            }
            YamlKind::Seq(items) if !items.is_empty() => {
                out.push('\n');
                write_seq(out, items, indent);
            }
            _ => {
                out.push(' ');
                write_leaf(out, &e.value);
            }
        }
    }
}

fn write_seq(out: &mut String, items: &[YamlNode], indent: usize) {
    for item in items {
        out.extend(std::iter::repeat_n(' ', indent));
        out.push_str("- ");
        match &item.kind {
            YamlKind::Map(inner) if !inner.is_empty() => write_map(out, inner, indent + 2),
            YamlKind::Seq(inner) if !inner.is_empty() => {
                out.push('\n');
                write_seq(out, inner, indent + 2);
            }
            _ => write_leaf(out, item),
        }
    }
}

fn write_leaf(out: &mut String, node: &YamlNode) {
    match &node.kind {
        // Not for texts from files, which all versions must write alike.
        YamlKind::Scalar { text, plain: true } if node.span.line == 0 && is_phrase(text) => {
            out.push_str(text)
        }
        YamlKind::Scalar { text, plain } => write_text(out, text, *plain),
        YamlKind::Null => out.push_str("null"),
        YamlKind::Seq(_) => out.push_str("[]"),
        YamlKind::Map(_) => out.push_str("{}"),
    }
    out.push('\n');
}

/// Writes a key with its colon.
fn write_key(out: &mut String, entry: &YamlEntry, indent: usize) {
    // Nodes of all versions compare the texts of their jobs, so a key from a file gets quotes only if it needs them.
    let is_from_file = entry.key_span.line > 0 && !entry.key.eq_ignore_ascii_case("null");
    let start = out.len();
    write_text(out, &entry.key, is_from_file || is_word(&entry.key));
    if out.len() - start > SIMPLE_KEY_BYTES_MAX {
        out.insert_str(start, "? ");
        out.push('\n');
        out.extend(std::iter::repeat_n(' ', indent));
    }
    out.push(':');
}

/// Whether YAML reads a text as a string even without quotes.
pub(crate) fn is_word(text: &str) -> bool {
    let word = text.bytes().next().is_some_and(|b| b.is_ascii_alphabetic() || b == b'/' || b == b'_')
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-./".contains(&b));
    let special = ["true", "false", "yes", "no", "on", "off", "y", "n", "null"];
    word && !special.contains(&text.to_ascii_lowercase().as_str())
}

/// Whether a text is a duration, or an expression of more than a word, that YAML reads as a string without quotes.
fn is_phrase(text: &str) -> bool {
    let is_duration = text.starts_with(|c: char| c.is_ascii_digit())
        && text.ends_with(|c: char| c.is_ascii_alphabetic())
        && text.bytes().all(|b| b.is_ascii_digit() || b"smhdwy".contains(&b));
    let is_expression = text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.bytes().all(|b| b == b' ' || b.is_ascii_graphic())
        && !text.bytes().all(|b| b.is_ascii_alphabetic())
        && !(text.contains(": ") || text.contains(" #") || text.ends_with([':', ' ']));
    is_duration || is_expression
}

/// A `plain` text may be a number or a boolean, which quotes would make a string.
fn write_text(out: &mut String, text: &str, plain: bool) {
    let is_negative =
        text.strip_prefix('-').is_some_and(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    let is_token = !text.is_empty()
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._+-".contains(&b))
        && (is_negative || !text.starts_with('-'));
    if plain && (is_word(text) || is_token || text == Secret::MASK) {
        return out.push_str(text);
    }
    // The first two are line breaks in YAML 1.1, and its readers refuse the others.
    let is_escaped = |c: char| "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(c) || c.is_control();
    koios_model::format::push_quoted(out, text, |c| is_escaped(c).then(|| format!("\\U{:08x}", c as u32)));
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::reader::yaml::parse;

    #[test]
    fn only_simple_texts_and_numbers_have_no_quotes() {
        let value = json!({"a-b": ["a-b", "true", "1m30s", "x: y", -1, true, null, [], {}, [[1]]], "200": {"n": "\t"}});
        let want = "a-b:\n- a-b\n- \"true\"\n- 1m30s\n- \"x: y\"\n- -1\n- true\n- null\n- []\n- {}\n- \n  - \n    - 1\n\
                    \"200\":\n  \"n\": \"\\t\"\n";
        assert_eq!(to_yaml(&value), want);
        assert_eq!(to_yaml(&json!({})), "{}\n");
        let phrases = json!(["a:b", "sum(a{b=\"c\"}) > 1", "a #b", "a:", "a ", "1e3", "1:30"]);
        let want = "- a:b\n- sum(a{b=\"c\"}) > 1\n- \"a #b\"\n- \"a:\"\n- \"a \"\n- \"1e3\"\n- \"1:30\"\n";
        assert_eq!(to_yaml(&phrases), want);
    }

    #[test]
    fn a_file_keeps_its_types() {
        let text = "a: -1\nb: \"-1\"\n\"null\": 1e3\nn: \"a \\U00002028 b\"\n";
        assert_eq!(map_text(parse(text, 0).unwrap().entries()), text);
    }

    #[test]
    fn long_keys_are_read_back() {
        for length in [998, 999, 1000, 1001, 1030, 5000] {
            for key in ["k".repeat(length), "\n".repeat(length)] {
                let value = json!({ &key: [{ &key: { &key: "x" }, "next": [1] }], "last": "y" });
                assert_eq!(serde_saphyr::from_str::<Value>(&to_yaml(&value)).unwrap(), value);
            }
        }
    }
}
