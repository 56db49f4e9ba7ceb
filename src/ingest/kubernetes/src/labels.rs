//! Makes `__meta_kubernetes_*` labels from JSON. As in Go, a missing field is an empty value, and gives no label.

use std::borrow::Cow;

use koios_model::{Labels, LabelsBuilder};
use koios_scrape::target::ADDRESS;
use serde_json::Value;

pub(crate) const PREFIX: &str = "__meta_kubernetes_";

/// A string, number or boolean as text.
pub(crate) fn text(value: &Value) -> Cow<'_, str> {
    match value {
        Value::String(text) => text.into(),
        Value::Number(_) | Value::Bool(_) => value.to_string().into(),
        _ => "".into(),
    }
}

pub(crate) fn items(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map(|list| list.iter()).unwrap_or_default()
}

pub(crate) fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

/// A key of Kubernetes as part of a label name.
pub(crate) fn sanitize(key: &str) -> String {
    key.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' }).collect()
}

/// The value of the label `PREFIX` + `name`.
pub(crate) fn meta<'a>(labels: &'a Labels, name: &str) -> &'a str {
    labels.value(&[PREFIX, name].concat())
}

/// All labels of the sets. The first set with a name gives its value.
pub(crate) fn merge<'a>(sets: impl IntoIterator<Item = &'a Labels>) -> Labels {
    let sets: Vec<_> = sets.into_iter().filter(|set| !set.is_empty()).collect();
    if let [only] = sets[..] {
        return only.clone();
    }
    let mut pairs: Vec<_> = sets.into_iter().flatten().collect();
    pairs.sort_by_key(|(name, _)| *name);
    pairs.dedup_by_key(|(name, _)| *name);
    Labels::from_sorted(pairs)
}

/// Collects labels. Names are given without `PREFIX`.
#[derive(Default)]
pub(crate) struct MetaLabels(LabelsBuilder);

impl MetaLabels {
    /// Name, labels and annotations of an object.
    pub fn of_object(role: &str, object: &Value) -> Self {
        let (mut labels, metadata) = (Self::default(), &object["metadata"]);
        labels.set(&format!("{role}_name"), &text(&metadata["name"]));
        for (kind, field) in [("label", "labels"), ("annotation", "annotations")] {
            labels.map(&format!("{role}_{kind}"), &format!("{role}_{kind}present"), &metadata[field]);
        }
        labels
    }

    /// The address of a target. The port may be missing.
    pub fn of_address(host: &str, port: &Value) -> Self {
        let address = match (&*text(port), host.contains(':')) {
            ("", _) => host.to_owned(),
            (port, true) => format!("[{host}]:{port}"),
            (port, false) => format!("{host}:{port}"),
        };
        let mut labels = Self::default();
        labels.0.set(ADDRESS, &address);
        labels
    }

    pub fn set(&mut self, name: &str, value: &str) -> &mut Self {
        self.0.set(&[PREFIX, name].concat(), value);
        self
    }

    /// Sets the label `prefix` + name to a field of `from`, for each (name, field).
    pub fn fields(&mut self, prefix: &str, from: &Value, fields: &[(&str, &str)]) -> &mut Self {
        for (name, field) in fields {
            self.0.set(&[PREFIX, prefix, name].concat(), &text(&from[field]));
        }
        self
    }

    /// Sets two labels for each key: its value, and that it is present.
    pub fn map(&mut self, values: &str, present: &str, map: &Value) -> &mut Self {
        for (key, value) in entries(map) {
            let key = sanitize(key);
            self.set(&format!("{values}_{key}"), &text(value)).set(&format!("{present}_{key}"), "true");
        }
        self
    }

    pub fn build(&self) -> Labels {
        self.0.build()
    }
}
