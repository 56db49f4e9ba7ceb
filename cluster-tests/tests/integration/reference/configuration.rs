//! `configuration.md`: from the JSON Schema, and from the error codes in the sources of the reader.

use std::collections::BTreeSet;

use serde_json::Value;

use super::page::{Page, Row, code, code_list, table};
use super::schema::{SCHEMA, Type, is_section, keys, required, shared_from};
use crate::tidy_structure::product_sources;

fn link(text: &str, section: &str) -> String {
    format!("[{text}](#{})", section.replace('.', ""))
}

/// The type of the key that has this path.
fn type_name(key: &'static Value, path: &str) -> String {
    match Type::of(key) {
        Type::Value(name) => name.to_owned(),
        Type::Choice(choices) => code_list(choices),
        Type::List(entry) => format!("list of {}", type_name(entry, path)),
        Type::Map(value) => format!("map of {}", type_name(value, path)),
        Type::Section(_, Some(name)) => link(name, name),
        Type::Section(_, None) => link("section", path),
    }
}

fn description(schema: &Value) -> &str {
    schema["description"].as_str().unwrap_or_else(|| panic!("this needs a description: {schema}"))
}

/// A default that is no fixed value stands at the end of the description, where editors show it too.
fn default_and_meaning(key: &Value) -> (String, &str) {
    match (&key["default"], description(key).split_once(" Default: ")) {
        (Value::Null, Some((meaning, default))) => (default.trim_end_matches('.').to_owned(), meaning),
        (Value::Null, None) => (String::new(), description(key)),
        (Value::String(text), _) => (code(text), description(key)),
        (other, _) => (code(&other.to_string()), description(key)),
    }
}

/// The sentences that name the keys which a section shares with others.
fn shared_keys(section: &'static Value) -> String {
    let mut origins = Vec::from_iter(keys(section).filter_map(|(_, key)| shared_from(key)));
    origins.dedup();
    let sentence = |origin: &str| {
        let own = keys(section).filter(|(_, key)| shared_from(key) == Some(origin));
        let own = Vec::from_iter(own.map(|(name, _)| name));
        let all = keys(SCHEMA.pointer(origin).unwrap());
        let others = Vec::from_iter(all.map(|(name, _)| name).filter(|name| !own.contains(name)));
        let name = origin.rsplit('/').next().unwrap();
        let name = link(name, name);
        if others.is_empty() {
            format!("This section takes all keys of {name}.\n")
        } else if others.len() < own.len() {
            format!("This section takes the keys of {name} except {}.\n", code_list(others))
        } else {
            format!("This section takes these keys of {name}: {}.\n", code_list(own))
        }
    };
    origins.into_iter().map(sentence).collect()
}

/// The table of a section, and the sections that are written inside it. Their paths begin with `prefix`.
fn keys_and_subsections(section: &'static Value, prefix: &str) -> String {
    let (mut rows, mut below) = (Vec::<Row>::new(), String::new());
    for (name, key) in keys(section).filter(|(_, key)| shared_from(key).is_none()) {
        let path = format!("{prefix}{name}");
        let (mut default, mut meaning) = default_and_meaning(key);
        let inner = key.get("items").unwrap_or(key);
        if is_section(inner) {
            below += &section_text(&path, meaning, inner);
            meaning = meaning.split_inclusive(". ").next().unwrap().trim_end();
        }
        if required(section).any(|other| other == name) {
            default = "required".to_owned();
        }
        rows.push(vec![code(name), type_name(key, &path), default, meaning.to_owned()]);
    }
    let own = (!rows.is_empty()).then(|| table(&["key", "type", "default", "meaning"], &rows));
    let parts = [own.unwrap_or_default(), shared_keys(section)];
    parts.iter().filter(|part| !part.is_empty()).map(|part| format!("{part}\n")).collect::<String>() + &below
}

fn section_text(path: &str, about: &str, section: &'static Value) -> String {
    format!("### {path}\n\n{about}\n\n{}", keys_and_subsections(section, &format!("{path}.")))
}

/// The numbers from 1001 to 1399 in the code of the reader.
fn error_codes() -> Vec<Row> {
    let mut codes = BTreeSet::new();
    for (_, text) in product_sources().filter(|(path, _)| path.starts_with("src/common/config/src/")) {
        let lines = text.lines().filter(|line| !line.trim_start().starts_with("//"));
        let words = lines.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'));
        // 1024 is a size.
        codes.extend(
            words.filter_map(|w| w.parse::<u16>().ok()).filter(|n| (1001..1400).contains(n) && *n != 1024),
        );
    }
    codes.into_iter().map(|number| vec![format!("`E{number}`")]).collect()
}

#[test]
fn the_page_has_every_key_and_error_code() {
    let mut page = Page::open("configuration.md");
    let definitions = SCHEMA["definitions"].as_object().unwrap();
    let (sections, types): (Vec<_>, Vec<_>) = definitions.iter().partition(|(_, schema)| is_section(schema));
    let types = types.into_iter().map(|(name, schema)| vec![name.clone(), description(schema).to_owned()]);
    page.fill("types", &table(&["type", "values"], &Vec::from_iter(types)));
    page.fill("file", &keys_and_subsections(&SCHEMA, ""));
    let sections = sections.into_iter().map(|(name, schema)| section_text(name, description(schema), schema));
    page.fill("definitions", &String::from_iter(sections));
    page.fill_described("error codes", &["code", "meaning"], error_codes());
    page.finish();
}
