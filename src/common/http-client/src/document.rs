//! Reads JSON and XML answers by paths such as `image.name` or `addresses.0`. What is missing reads as empty.

use std::collections::HashMap;
use std::error::Error;

use quick_xml::escape::unescape;
use quick_xml::events::{BytesStart, Event};
use serde_json::{Map, Value};

/// As in the JSON parser. Values are freed recursively.
const DEPTH_MAX: usize = 128;

/// A tree of JSON values that is read by paths.
pub trait Document {
    /// The empty path is the value itself.
    fn at(&self, path: &str) -> &Value;

    /// A text, number or boolean.
    fn text(&self, path: &str) -> String {
        match self.at(path) {
            Value::String(text) => text.clone(),
            Value::Null | Value::Array(_) => String::new(),
            Value::Object(element) => element.get("#text").map(|text| text.text("")).unwrap_or_default(),
            other => other.to_string(),
        }
    }

    /// The first of these texts that is not empty.
    fn first_text(&self, paths: &[&str]) -> Option<String> {
        paths.iter().map(|path| self.text(path)).find(|text| !text.is_empty())
    }

    /// A whole number; 0 for anything else.
    fn number(&self, path: &str) -> u64 {
        self.text(path).trim().parse().unwrap_or(0)
    }

    /// Whether the value is `1`, or true in a spelling of YAML.
    fn flag(&self, path: &str) -> bool {
        let text = self.text(path);
        text == "1" || koios_config::yaml::boolean(&text) == Some(true)
    }

    /// A single value counts as a list of one, because XML does not tell them apart.
    fn items(&self, path: &str) -> &[Value] {
        match self.at(path) {
            Value::Null => &[],
            Value::Array(items) => items,
            single => std::slice::from_ref(single),
        }
    }

    /// One field of each item of a list.
    fn texts(&self, path: &str, field: &str) -> Vec<String> {
        self.items(path).iter().map(|item| item.text(field)).collect()
    }

    /// The first item of a list whose `field` is `value`, or null.
    fn item_with(&self, path: &str, field: &str, value: &str) -> &Value {
        self.items(path).iter().find(|item| item.text(field) == value).unwrap_or(&Value::Null)
    }

    /// The entries of an object, sorted by key.
    fn entries(&self, path: &str) -> Vec<(&String, &Value)> {
        let mut entries: Vec<_> = self.at(path).as_object().into_iter().flatten().collect();
        entries.sort_by_key(|(key, _)| *key);
        entries
    }
}

impl Document for Value {
    fn at(&self, path: &str) -> &Value {
        path.split_terminator('.')
            .fold(self, |value, key| key.parse().map_or(&value[key], |i: usize| &value[i]))
    }
}

/// The items of a list by one of their fields.
pub struct Index(HashMap<String, Value>);

impl Index {
    /// Indexes the items that have `field`.
    pub fn by(field: &str, items: Vec<Value>) -> Self {
        Self(items.into_iter().filter_map(|item| Some((item.first_text(&[field])?, item))).collect())
    }

    /// Null if there is no such item.
    pub fn get(&self, key: &str) -> &Value {
        self.0.get(key).unwrap_or(&Value::Null)
    }

    /// All items, in any order.
    pub fn values(&self) -> impl Iterator<Item = &Value> {
        self.0.values()
    }
}

/// An element with nothing but text becomes that text. Others become objects with their children, `@attribute` and
/// `#text`. Children of one name become a list.
pub fn parse_xml(bytes: &[u8]) -> Result<Value, Box<dyn Error>> {
    let mut reader = quick_xml::Reader::from_reader(bytes);
    reader.config_mut().expand_empty_elements = true;
    let (mut parents, mut fields, mut text) = (Vec::new(), Map::new(), String::new());
    loop {
        match reader.read_event()? {
            Event::Start(_) if parents.len() == DEPTH_MAX => return Err("nested too deeply".into()),
            Event::Start(start) => {
                parents.push(std::mem::replace(&mut fields, attributes(&start)?));
                text.clear();
            }
            Event::Text(part) => text.push_str(&part),
            Event::CData(part) => text.push_str(&part),
            Event::GeneralRef(name) => text.push_str(&unescape(&format!("&{};", &*name))?),
            Event::End(end) => {
                let mut own = std::mem::replace(&mut fields, parents.pop().ok_or("an end without a start")?);
                let mut value = Value::from(std::mem::take(&mut text));
                if !own.is_empty() {
                    own.insert("#text".into(), value);
                    value = own.into();
                }
                match fields.entry(end.local_name().as_ref()).or_insert(Value::Null) {
                    first @ Value::Null => *first = value,
                    Value::Array(list) => list.push(value),
                    second => *second = vec![second.take(), value].into(),
                }
            }
            Event::Eof if parents.is_empty() => return Ok(fields.into()),
            Event::Eof => return Err("the document is cut off".into()),
            _ => {}
        }
    }
}

fn attributes(start: &BytesStart<'_>) -> Result<Map<String, Value>, Box<dyn Error>> {
    let mut fields = Map::new();
    for attribute in start.attributes() {
        let attribute = attribute?;
        let name = format!("@{}", attribute.key.as_ref());
        fields.insert(name, unescape(&attribute.value)?.into());
    }
    Ok(fields)
}
