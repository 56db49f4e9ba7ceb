//! Builds a target with its `__meta_` labels.

use std::fmt::Display;

use koios_config::StaticGroup;
use koios_http_client::document::Document;
use koios_model::Labels;
use serde_json::Value;

/// A table of label names, each with the path of its value in an answer. A list becomes `,a,b,`. A name that ends in
/// `*` stands for one label per entry of an object. `|` after a path gives the value for a missing field, because
/// Prometheus shows a missing number as `0`.
pub(crate) type Fields = [(&'static str, &'static str)];

/// The address of `10.0.0.1/24`.
pub(crate) fn without_prefix_length(network: &str) -> &str {
    network.split_once('/').map_or(network, |(address, _)| address)
}

/// The labels of one target. A later value replaces an earlier one; empty values are left out in the end.
#[derive(Clone)]
pub(crate) struct MetaLabels {
    prefix: &'static str,
    labels: Vec<(String, String)>,
}

impl MetaLabels {
    /// All names will begin with `__meta_<prefix>_`.
    pub(crate) fn new(prefix: &'static str) -> Self {
        Self { prefix, labels: Vec::new() }
    }

    /// Characters of the name that are not letters or digits become underscores.
    pub(crate) fn set(mut self, name: &str, value: impl Display) -> Self {
        let name = name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        self.labels.push((format!("__meta_{}_{name}", self.prefix), value.to_string()));
        self
    }

    /// A label without the prefix, such as `instance`.
    pub(crate) fn plain(mut self, name: &str, value: String) -> Self {
        self.labels.push((name.to_owned(), value));
        self
    }

    /// The separator also stands at both ends, so that patterns need not mind the position of an item.
    pub(crate) fn list(self, name: &str, items: &[String], separator: &str) -> Self {
        if items.is_empty() {
            self
        } else {
            self.set(name, format!("{separator}{}{separator}", items.join(separator)))
        }
    }

    pub(crate) fn fields(self, object: &Value, table: &Fields) -> Self {
        table.iter().fold(self, |labels, (name, path)| match name.strip_suffix('*') {
            Some(prefix) => object
                .entries(path)
                .iter()
                .fold(labels, |labels, (key, value)| labels.set(&format!("{prefix}{key}"), value.text(""))),
            None if object.at(path).is_array() => labels.list(name, &object.texts(path, ""), ","),
            None => {
                let (path, default) = path.split_once('|').unwrap_or((path, ""));
                labels.set(name, object.first_text(&[path]).as_deref().unwrap_or(default))
            }
        })
    }

    /// One label per item, from its fields `key` and `value`.
    pub(crate) fn pairs(self, prefix: &str, items: &[Value], key: &str, value: &str) -> Self {
        items
            .iter()
            .fold(self, |labels, item| labels.set(&format!("{prefix}{}", item.text(key)), item.text(value)))
    }

    /// One label `true` per key of an object.
    pub(crate) fn present(self, prefix: &str, object: &Value) -> Self {
        object.entries("").iter().fold(self, |labels, (key, _)| labels.set(&format!("{prefix}{key}"), true))
    }

    pub(crate) fn target(self, host: &str, port: impl Display) -> StaticGroup {
        self.target_at(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
    }

    pub(crate) fn target_at(self, address: String) -> StaticGroup {
        StaticGroup { targets: vec![address], labels: Labels::from_pairs(self.labels) }
    }
}
