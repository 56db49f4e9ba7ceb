//! Builds a target with its `__meta_` labels.

use std::fmt::Display;

use koios_config::StaticGroup;
use koios_model::Labels;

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

    pub(crate) fn target(self, host: &str, port: impl Display) -> StaticGroup {
        self.target_at(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
    }

    pub(crate) fn target_at(self, address: String) -> StaticGroup {
        StaticGroup { targets: vec![address], labels: Labels::from_pairs(self.labels) }
    }
}
