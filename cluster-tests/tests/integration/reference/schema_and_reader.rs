//! Compares the JSON Schema with the reader of the configuration: keys, types, choices and defaults.
//!
//! The reader has no list of its keys, but its error messages tell what it expects. So each section of the schema is
//! given to it with an unknown key, and each key with a wrong value.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::schema::{SCHEMA, Type, keys, original, required};
use crate::tidy::report;

/// Valid as a text, and as nothing else. It resembles no name, so the reader lists all that it knows.
const WRONG: &str = "-?-?-";

/// For each type of the schema, a part of the reader's message about `WRONG`. Other types take any text.
const COMPLAINTS: [(&str, &str); 8] = [
    ("boolean", "neither true nor false"),
    ("duration", "write numbers with units"),
    ("integer", "is not a whole number"),
    ("list", "a list"),
    ("mapping", "must be a mapping"),
    ("number", "is not a number"),
    ("size", "write a number and a unit"),
    ("url", "is not an http or https URL"),
];

/// A section of the schema, at one of the places where a file can have it.
struct Place {
    section: &'static Value,
    /// A file that is valid around the section.
    file: Value,
    /// JSON pointer of the section in that file.
    pointer: String,
}

/// Every section of the schema at every place.
fn places() -> Vec<Place> {
    fn add(schema: &'static Value, mut file: Value, pointer: String, all: &mut Vec<Place>) {
        *file.pointer_mut(&pointer).unwrap() = example(schema);
        let mut add_below = |key: &str, inner| {
            let mut file = file.clone();
            if let Some(Value::Object(mapping)) = file.pointer_mut(&pointer) {
                mapping.insert(key.to_owned(), Value::Null);
            }
            add(inner, file, format!("{pointer}/{key}"), all);
        };
        match Type::of(schema) {
            Type::List(entry) => add_below("0", entry),
            Type::Map(value) => add_below("name", value),
            Type::Section(section, _) => {
                keys(section).for_each(|(name, key)| add_below(name, key));
                all.push(Place { section, file, pointer });
            }
            Type::Value(_) | Type::Choice(_) => {}
        }
    }
    let mut all = Vec::new();
    add(&SCHEMA, Value::Null, String::new(), &mut all);
    all
}

/// Every section of the schema, at the place that is nearest to the top of the file.
fn distinct_places() -> Vec<Place> {
    let (mut all, mut seen) = (places(), BTreeSet::new());
    all.sort_by_key(|place| place.pointer.matches('/').count());
    all.retain(|place| seen.insert(std::ptr::from_ref(place.section)));
    all
}

/// A valid value: the example of the schema, or one with only the required keys.
fn example(schema: &'static Value) -> Value {
    match Type::of(schema) {
        Type::Value("url") => json!("http://host"),
        Type::Value(_) => json!("text"),
        Type::Choice(choices) => json!(choices[0]),
        Type::List(entry) => json!([example(entry)]),
        Type::Map(_) => json!({}),
        Type::Section(section, _) => section["examples"].get(0).cloned().unwrap_or_else(|| {
            let entries = required(section).map(|key| (key.to_owned(), example(&section["properties"][key])));
            Value::Object(entries.collect())
        }),
    }
}

impl Place {
    /// What the reader makes of a file with this content in the section, or else its messages.
    fn read(&self, content: Value) -> Result<String, String> {
        let mut file = self.file.clone();
        *file.pointer_mut(&self.pointer).unwrap() = content;
        let config = koios_config::parse(&file.to_string(), "").map_err(|errors| errors.to_string())?;
        let sets = config.alerting.alertmanagers.iter().map(|set| &set.targets);
        let jobs = config.scrape_configs.iter().chain(sets);
        let problems = Vec::from_iter(jobs.flat_map(|job| job.discovery_problems.clone()));
        if problems.is_empty() { Ok(settings(&format!("{config:#?}"))) } else { Err(problems.join("\n")) }
    }

    /// Reads the example of the section with this key added.
    fn read_with(&self, key: &str, value: &Value) -> Result<String, String> {
        let mut content = example(self.section);
        content[key] = value.clone();
        self.read(content)
    }

    fn name(&self, key: &str) -> String {
        format!("{}/{key}", self.pointer)
    }
}

/// The debug text of a configuration, without the fields that repeat the file as it was written.
fn settings(debug: &str) -> String {
    let lines = debug.lines().take_while(|line| !line.starts_with("    redacted: "));
    lines.filter(|line| !line.trim_start().starts_with("identity: ")).collect()
}

/// The names in backticks that follow `start` on a line of the messages.
fn listed_after<'a>(messages: &'a str, start: &str) -> BTreeSet<&'a str> {
    let rests = messages.lines().filter_map(|line| Some(line.split_once(start)?.1));
    rests.flat_map(|rest| rest.split('`').skip(1).step_by(2)).collect()
}

#[test]
fn each_section_has_the_keys_that_the_reader_knows() {
    let mut broken = Vec::new();
    for place in places() {
        let messages = place.read(json!({ WRONG: 1 })).err().unwrap_or_default();
        let known = listed_after(&messages, "known here: ");
        let described = BTreeSet::from_iter(keys(place.section).map(|(name, _)| name));
        let missing = known.difference(&described).map(|key| (key, "is missing in the schema"));
        let unknown = described.difference(&known).map(|key| (key, "is unknown to the reader"));
        broken.extend(missing.chain(unknown).map(|(key, what)| format!("{} {what}", place.name(key))));
        let optional =
            required(place.section).filter(|key| !messages.contains(&format!("`{key}` is missing")));
        broken.extend(optional.map(|key| format!("{} is not required", place.name(key))));
    }
    report(broken);
}

#[test]
fn each_key_has_the_type_that_the_reader_expects() {
    let mut broken = Vec::new();
    for place in distinct_places() {
        for (name, key) in keys(place.section) {
            let (mut kind, mut value) = (Type::of(key), json!(WRONG));
            loop {
                let messages = place.read_with(name, &value).err().unwrap_or_default();
                let (type_name, choices) = match &kind {
                    Type::Value(name) => (*name, Vec::new()),
                    // The reader has a message of its own for the only version.
                    Type::Choice(_) if name == "api_version" => ("choice", Vec::new()),
                    // The example has the role `pod`, for which only two kinds can be selected.
                    Type::Choice(_) if place.pointer.ends_with("/selectors/0") => {
                        ("choice", vec!["node", "pod"])
                    }
                    Type::Choice(choices) => ("choice", choices.clone()),
                    Type::List(_) => ("list", Vec::new()),
                    Type::Map(_) | Type::Section(..) => ("mapping", Vec::new()),
                };
                let fits = COMPLAINTS.iter().all(|(of, text)| messages.contains(text) == (*of == type_name));
                if !fits || listed_after(&messages, "use one of ") != BTreeSet::from_iter(choices) {
                    broken.push(format!("{} is not this {type_name}: {messages}", place.name(name)));
                }
                let Type::List(entry) = kind else { break };
                (kind, value) = (Type::of(entry), json!([value]));
            }
        }
    }
    report(broken);
}

#[test]
fn writing_a_default_changes_nothing() {
    let mut broken = Vec::new();
    for place in distinct_places() {
        let without = place.read(example(place.section));
        let defaults =
            keys(place.section).filter_map(|(name, key)| Some((name, original(key).get("default")?)));
        for (name, default) in defaults {
            assert!(without.is_ok(), "{} needs an example in the schema: {without:?}", place.pointer);
            if place.read_with(name, default) != without {
                broken.push(format!("the default of {} is not {default}", place.name(name)));
            }
        }
    }
    report(broken);
}
