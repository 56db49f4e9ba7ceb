//! Reads YAML into types of serde, from the same tree as the configuration. Every YAML file of Koios passes here or there.
//!
//! As in Go, the field decides what a value is: a text keeps what was written, and a key without a value is empty, 0 or false.
//! A `serde_json::Value` gets a number or a boolean only where that prints as it was written, so `1.10` and `NO` stay texts.

use std::fmt;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, IntoDeserializer, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::hide_secrets;
use crate::reader::scalars::number;
pub use crate::reader::scalars::{boolean, flag, text, whole_number};
use crate::reader::yaml::{COPIED_BYTES_MAX, YamlError, YamlKind, YamlNode, YamlSpan, parse_documents};

/// The name by which `WithLine` asks for a line.
const WITH_LINE: &str = "text with its line";

/// A mistake in a YAML text. It quotes no line and no secret, because a pattern of files may match any file.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} column {column}: {cause}")]
pub struct InvalidYaml {
    /// From 1.
    pub line: u32,
    /// From 1.
    pub column: u32,
    /// What is wrong, and the fix if that does not follow from it.
    pub cause: String,
}

impl InvalidYaml {
    fn of_syntax(error: &YamlError) -> Self {
        let (YamlSpan { line, column, .. }, cause) = (error.span, format!("{}; {}", error.cause, error.fix));
        Self { line, column, cause }
    }

    fn without_secrets_of(self, text: &str) -> Self {
        Self { cause: hide_secrets(text, &self.cause), ..self }
    }
}

impl de::Error for InvalidYaml {
    fn custom<T: fmt::Display>(cause: T) -> Self {
        Self { line: 0, column: 0, cause: cause.to_string() }
    }
}

/// Reads a text with one document. Empty documents, which templates leave behind, do not count.
///
/// # Errors
/// The first mistake.
pub fn read<T: DeserializeOwned>(text: &str) -> Result<T, InvalidYaml> {
    read_within(text, COPIED_BYTES_MAX)
}

/// The same, if anchors and aliases may add only so many bytes.
///
/// # Errors
/// The first mistake.
pub fn read_within<T: DeserializeOwned>(text: &str, copied_bytes_max: usize) -> Result<T, InvalidYaml> {
    let root = parse_documents(text, 0, copied_bytes_max).and_then(|documents| documents.only());
    let value = root.map_err(|e| InvalidYaml::of_syntax(&e)).and_then(|root| Node(&root).read());
    value.map_err(|error| error.without_secrets_of(text))
}

/// Reads all documents that are not empty.
///
/// # Errors
/// The first mistake.
pub fn read_all<T: DeserializeOwned>(text: &str) -> Result<Vec<T>, InvalidYaml> {
    let documents = parse_documents(text, 0, COPIED_BYTES_MAX).map_err(|e| InvalidYaml::of_syntax(&e));
    let values = documents.and_then(|all| all.roots.iter().map(|(_, root)| Node(root).read()).collect());
    values.map_err(|error| error.without_secrets_of(text))
}

/// A text with the line in which it begins. It is written as the text alone.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct WithLine {
    /// As it was written.
    pub text: String,
    /// From 1.
    #[serde(skip)]
    pub line: u32,
}

impl<'de> Deserialize<'de> for WithLine {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(rename = "text with its line")]
        struct Parts(String, u32);
        Parts::deserialize(deserializer).map(|Parts(text, line)| Self { text, line })
    }
}

#[derive(Clone, Copy)]
struct Node<'a>(&'a YamlNode);

impl<'a> Node<'a> {
    fn read<T: DeserializeOwned>(self) -> Result<T, InvalidYaml> {
        self.locate(T::deserialize(self))
    }

    /// An error gets the place of the innermost value.
    fn locate<T>(self, result: Result<T, InvalidYaml>) -> Result<T, InvalidYaml> {
        let YamlSpan { line, column, .. } = self.0.span;
        result.map_err(|error| if error.line == 0 { InvalidYaml { line, column, ..error } } else { error })
    }

    fn mismatch<T>(self, wanted: &str) -> Result<T, InvalidYaml> {
        self.locate(Err(de::Error::custom(format!("expected {wanted}, this is {}", self.0.describe()))))
    }

    fn text(self) -> Result<&'a str, InvalidYaml> {
        match &self.0.kind {
            YamlKind::Null => Ok(""),
            YamlKind::Scalar { text, .. } => Ok(text),
            YamlKind::Seq(_) | YamlKind::Map(_) => self.mismatch("a single value"),
        }
    }

    fn parsed<T: Default>(self, wanted: &str, parse: fn(&str) -> Option<T>) -> Result<T, InvalidYaml> {
        let value = if self.0.is_null() { Some(T::default()) } else { parse(self.text()?) };
        self.locate(value.ok_or_else(|| de::Error::custom(format!("this is not {wanted}"))))
    }
}

impl IntoDeserializer<'_, InvalidYaml> for Node<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Implements methods of `Deserializer` by another one.
macro_rules! read_as {
    ($other:ident: $($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InvalidYaml> {
            self.$other(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Node<'_> {
    type Error = InvalidYaml;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InvalidYaml> {
        let (text, plain) = match &self.0.kind {
            YamlKind::Null => return self.locate(visitor.visit_unit()),
            YamlKind::Seq(_) => return self.deserialize_seq(visitor),
            YamlKind::Map(_) => return self.deserialize_map(visitor),
            YamlKind::Scalar { text, plain } => (text, *plain),
        };
        let number = || text.parse::<serde_json::Number>().ok().filter(|n| n.to_string() == *text);
        self.locate(if plain && let Ok(boolean) = text.parse() {
            visitor.visit_bool(boolean)
        } else if plain && let Some(number) = number() {
            number.deserialize_any(visitor).map_err(de::Error::custom)
        } else {
            visitor.visit_str(text)
        })
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InvalidYaml> {
        visitor.visit_bool(self.parsed("true or false", boolean)?)
    }

    fn deserialize_u64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InvalidYaml> {
        self.locate(visitor.visit_u64(self.parsed("a whole number, 0 or larger", whole_number)?))
    }

    fn deserialize_i64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InvalidYaml> {
        let signed = |text: &str| match text.strip_prefix('-') {
            Some(digits) => 0i64.checked_sub_unsigned(whole_number(digits)?),
            None => whole_number(text)?.try_into().ok(),
        };
        self.locate(visitor.visit_i64(self.parsed("a whole number", signed)?))
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InvalidYaml> {
        visitor.visit_f64(self.parsed("a number", number)?)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InvalidYaml> {
        self.locate(visitor.visit_str(self.text()?))
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InvalidYaml> {
        self.locate(if self.0.is_null() { visitor.visit_none() } else { visitor.visit_some(self) })
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InvalidYaml> {
        let items = match &self.0.kind {
            YamlKind::Null => &[][..],
            YamlKind::Seq(items) => items,
            YamlKind::Scalar { .. } | YamlKind::Map(_) => return self.mismatch("a list"),
        };
        self.locate(SeqDeserializer::new(items.iter().map(Node)).deserialize_any(visitor))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InvalidYaml> {
        if !matches!(self.0.kind, YamlKind::Null | YamlKind::Map(_)) {
            return self.mismatch("a mapping");
        }
        // An error without a place is about the last key or its value, unless all entries were read.
        let mut span = self.0.span;
        let entries = self.0.entries().iter().inspect(|entry| span = entry.key_span);
        let entries = entries.map(|entry| (entry.key.as_str(), Node(&entry.value)));
        let result = MapDeserializer::new(entries).deserialize_any(visitor);
        if result.as_ref().is_err_and(|error: &InvalidYaml| error.cause.starts_with("missing field")) {
            span = self.0.span;
        }
        Node(&YamlNode::null(span)).locate(result)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        _: &[&str],
        visitor: V,
    ) -> Result<V::Value, InvalidYaml> {
        self.deserialize_map(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, InvalidYaml> {
        if name != WITH_LINE {
            return self.deserialize_seq(visitor);
        }
        let line = YamlKind::Scalar { text: self.0.span.line.to_string(), plain: true }.into();
        visitor.visit_seq(SeqDeserializer::new([self, Node(&line)].into_iter()))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, InvalidYaml> {
        visitor.visit_unit()
    }

    read_as!(deserialize_u64: deserialize_u8 deserialize_u16 deserialize_u32);
    read_as!(deserialize_i64: deserialize_i8 deserialize_i16 deserialize_i32);
    read_as!(deserialize_f64: deserialize_f32);
    read_as!(deserialize_str: deserialize_string deserialize_char deserialize_identifier);
    serde::forward_to_deserialize_any!(bytes byte_buf unit unit_struct newtype_struct tuple enum);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::{Value, json};

    use super::*;

    #[derive(Debug, Default, PartialEq, Deserialize)]
    #[serde(default, deny_unknown_fields)]
    struct File {
        name: WithLine,
        password: String,
        size: u64,
        offset: i32,
        on: bool,
        labels: BTreeMap<String, String>,
        parts: Vec<File>,
    }

    #[test]
    fn the_field_decides_what_a_value_is() {
        let text = "size: 1.34217728e+08\noffset: '-3'\non: 'yes'\nname: 1.10\nlabels: {a: NO, 007: , b: 0x1}\nparts:\n-\n---\n";
        let labels =
            [("a", "NO"), ("007", ""), ("b", "0x1")].map(|(name, value)| (name.into(), value.into()));
        let want = File {
            name: WithLine { text: "1.10".into(), line: 4 },
            size: 128 << 20,
            offset: -3,
            on: true,
            labels: labels.into(),
            parts: vec![File::default()],
            ..File::default()
        };
        assert_eq!(read(text), Ok(want));
        assert_eq!(read("# nothing\n"), Ok(File::default()));
    }

    #[test]
    fn a_value_without_a_type_prints_as_it_was_written() {
        for written in ["1.10", "NO", "y", "True", "007", "1e+06", "1_000", "-0", ".5", "true", "12", "-1.5"]
        {
            assert_eq!(text(&read::<Value>(written).unwrap()).unwrap(), written);
        }
        assert_eq!(read("[true, 'true', 12, ~]"), Ok(json!([true, "true", 12, null])));
    }

    #[test]
    fn a_comment_needs_no_space_after_a_token() {
        let text = "a: ['x',#one\n  y#z]#two\nb: \"q\"#three\nc: |#four\n  t#\nd: {e: 1}#five\nf: u#v\ng: [#six\n  ]";
        let want = json!({"a": ["x", "y#z"], "b": "q", "c": "t#\n", "d": {"e": 1}, "f": "u#v", "g": []});
        assert_eq!(read(text), Ok(want));
    }

    #[test]
    fn an_error_has_its_place_and_no_secret() {
        for (text, want) in [
            ("on: 1\n", "line 1 column 5: this is not true or false"),
            ("size: 1\nparts:\n- size: 1\n  sise: 2\n  on: true\n", "line 4 column 3: unknown field `sise`"),
            ("labels: [a]", "line 1 column 9: expected a mapping, this is a list"),
            ("hunter2", "line 1 column 1: expected a mapping, this is a single value"),
            ("{password:hunter2}", "unknown field"),
            ("size: 1\n---\nsize: 2\n", "line 2 column 1: a second YAML document"),
            ("size: 1\nsize: 2\n", "line 2 column 1: `size` is set twice"),
        ] {
            let error = read::<File>(text).unwrap_err().to_string();
            assert!(error.contains(want) && !error.contains("hunter2"), "{text:?}: {error}");
        }
    }

    #[test]
    fn aliases_cannot_nest_without_a_bound() {
        let nested = |n: usize| format!("k{n}: &a{n} {}*a{}{}\n", "[".repeat(100), n - 1, "]".repeat(100));
        let text = String::from("k0: &a0 x\n") + &String::from_iter((1..200).map(nested));
        assert!(read::<Value>(&text).unwrap_err().cause.contains("levels"));
    }
}
