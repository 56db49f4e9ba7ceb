//! `config/koios.schema.json`: the types and sections that it describes, and a validator for the keywords that it uses.

use std::fs;
use std::sync::LazyLock;

use koios_model::Regexp;
use serde_json::Value;

use super::in_repository;

pub static SCHEMA: LazyLock<Value> = LazyLock::new(|| {
    serde_json::from_str(&fs::read_to_string(in_repository("config/koios.schema.json")).unwrap()).unwrap()
});

/// The type of a key.
pub enum Type {
    /// A single value, by the name of its definition, such as `duration`.
    Value(&'static str),
    Choice(Vec<&'static str>),
    /// The type of the entries.
    List(&'static Value),
    /// A mapping with any keys, and the type of its values.
    Map(&'static Value),
    /// A mapping with known keys, and the name of its definition if it has one.
    Section(&'static Value, Option<&'static str>),
}

impl Type {
    pub fn of(schema: &'static Value) -> Self {
        let schema = original(schema);
        if let Some(name) = schema["$ref"].as_str().and_then(|to| to.strip_prefix("#/definitions/")) {
            let defined = &SCHEMA["definitions"][name];
            return if is_section(defined) { Self::Section(defined, Some(name)) } else { Self::Value(name) };
        }
        if let Some(choices) = schema["enum"].as_array().or(schema["anyOf"][0]["enum"].as_array()) {
            Self::Choice(choices.iter().filter_map(Value::as_str).collect())
        } else if let Some(entry) = schema.get("items") {
            Self::List(entry)
        } else if is_section(schema) {
            Self::Section(schema, None)
        } else {
            Self::Map(&schema["additionalProperties"])
        }
    }
}

pub fn is_section(schema: &Value) -> bool {
    schema.get("properties").is_some()
}

/// The keys of a section, each with its schema.
pub fn keys(section: &'static Value) -> impl Iterator<Item = (&'static str, &'static Value)> {
    section["properties"].as_object().unwrap().iter().map(|(name, key)| (name.as_str(), key))
}

pub fn required(section: &Value) -> impl Iterator<Item = &str> {
    section["required"].as_array().into_iter().flatten().filter_map(Value::as_str)
}

/// For a key that several sections share: the JSON pointer of the section that describes it.
pub fn shared_from(key: &Value) -> Option<&str> {
    Some(key["$ref"].as_str()?.strip_prefix('#')?.rsplit_once("/properties/")?.0)
}

/// The schema of a key where it is described.
pub fn original(key: &'static Value) -> &'static Value {
    if shared_from(key).is_some() { target(&key["$ref"]) } else { key }
}

fn target(reference: &Value) -> &'static Value {
    let found = reference.as_str().and_then(|to| SCHEMA.pointer(to.strip_prefix('#')?));
    found.unwrap_or_else(|| panic!("{reference} leads nowhere"))
}

/// Checks a value as JSON Schema, draft 7, defines it. The error has the path of the first wrong value.
fn validate(schema: &Value, value: &Value) -> Result<(), String> {
    for (keyword, argument) in schema.as_object().unwrap() {
        let mut listed = argument.as_array().map_or(std::slice::from_ref(argument), Vec::as_slice).iter();
        let is_valid = match keyword.as_str() {
            "$ref" => return validate(target(argument), value),
            "type" => listed.any(|name| has_type(value, name.as_str().unwrap())),
            "enum" => listed.any(|choice| choice == value),
            "anyOf" => listed.any(|other| validate(other, value).is_ok()),
            "pattern" => value
                .as_str()
                .is_none_or(|text| Regexp::new(argument.as_str().unwrap()).unwrap().is_match(text)),
            "required" => !value.is_object() || required(schema).all(|key| value.get(key).is_some()),
            "items" => {
                value.as_array().into_iter().flatten().try_for_each(|entry| validate(argument, entry))?;
                true
            }
            "additionalProperties" => {
                for (key, inner) in value.as_object().into_iter().flatten() {
                    match schema["properties"].get(key).unwrap_or(argument) {
                        Value::Bool(false) => return Err(format!("{key}: unknown key")),
                        of_key => validate(of_key, inner).map_err(|why| format!("{key}: {why}"))?,
                    }
                }
                true
            }
            // The keys are checked together with the additional ones.
            "properties" => schema.get("additionalProperties").is_some(),
            "$schema" | "default" | "definitions" | "description" | "examples" | "title" => true,
            _ => panic!("this validator does not know the keyword {keyword}"),
        };
        if !is_valid {
            return Err(format!("{value} does not meet {keyword} {argument}"));
        }
    }
    Ok(())
}

fn has_type(value: &Value, name: &str) -> bool {
    match value {
        Value::Null => name == "null",
        Value::Bool(_) => name == "boolean",
        Value::Number(n) => name == "number" || (name == "integer" && n.as_f64().unwrap().fract() == 0.0),
        Value::String(_) => name == "string",
        Value::Array(_) => name == "array",
        Value::Object(_) => name == "object",
    }
}

/// The result for each file of a directory whose name begins with one of these texts.
fn validate_files(directory: &str, starts: &[&str]) -> Vec<(String, Result<(), String>)> {
    let entries = fs::read_dir(in_repository(directory)).unwrap().map(Result::unwrap);
    let named = entries.map(|entry| (entry.file_name().into_string().unwrap(), entry.path()));
    let files =
        named.filter(|(name, _)| name.ends_with(".yml") && starts.iter().any(|s| name.starts_with(s)));
    let results = Vec::from_iter(files.map(|(name, path)| {
        let value: Value = serde_saphyr::from_str(&fs::read_to_string(path).unwrap()).expect(&name);
        (name, validate(&SCHEMA, &value))
    }));
    assert!(results.len() >= 3, "{directory} has only {results:?}");
    results
}

#[test]
fn the_shipped_and_the_good_files_are_valid() {
    for (name, result) in ["config", "config/good"].iter().flat_map(|dir| validate_files(dir, &[""])) {
        assert_eq!(result, Ok(()), "{name}");
    }
}

#[test]
fn files_with_wrong_keys_or_types_are_not_valid() {
    let starts = [
        "unknown_",
        "misplaced_",
        "bool_",
        "size_",
        "scheme_",
        "duration_order",
        "job_without_name",
        "shape_label",
        "shape_static",
    ];
    for (name, result) in validate_files("config/bad", &starts) {
        assert!(result.is_err(), "{name}");
    }
}
