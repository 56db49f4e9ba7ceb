//! What is kept of an object of Kubernetes. As JSON it goes to peers and to the disk.

use koios_model::Labels;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::labels::text;

/// The labels that an object gives by itself, and its references to other objects.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Object {
    /// For its own targets, and for those of objects that refer to it.
    #[serde(with = "as_map")]
    pub labels: Labels,
    pub targets: Vec<ObjectTarget>,
    /// The first IP family of a dual-stack service.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub primary_family: String,
    /// The JSON of `spec`, for an object of the operator.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub spec: String,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct ObjectTarget {
    #[serde(with = "as_map")]
    pub labels: Labels,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backend: Option<Box<EndpointBackend>>,
}

/// What is behind the address of an endpoint. Each field may be empty.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct EndpointBackend {
    /// Key of the pod.
    pub pod: String,
    pub node: String,
    pub port: String,
}

impl Object {
    pub fn new(labels: Labels, targets: impl IntoIterator<Item = Labels>) -> Self {
        let targets = targets.into_iter().map(|labels| ObjectTarget { labels, backend: None }).collect();
        Self { labels, targets, ..Self::default() }
    }

    /// Approximate size in memory and as JSON.
    pub fn bytes(&self) -> usize {
        const OVERHEAD: usize = 200;
        let targets: usize = self.targets.iter().map(|t| t.labels.heap_bytes() + OVERHEAD).sum();
        self.labels.heap_bytes() + self.spec.len() + targets + OVERHEAD
    }
}

/// `namespace/name` of the metadata of an object or of a reference; only the name if there is no namespace.
pub(crate) fn object_key(metadata: &Value) -> String {
    match &*text(&metadata["namespace"]) {
        "" => text(&metadata["name"]).into_owned(),
        namespace => format!("{namespace}/{}", text(&metadata["name"])),
    }
}

mod as_map {
    use std::collections::BTreeMap;

    use koios_model::Labels;
    use serde::{Deserialize, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(labels: &Labels, s: S) -> Result<S::Ok, S::Error> {
        s.collect_map(labels)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(d: D) -> Result<Labels, D::Error> {
        let map = BTreeMap::<String, String>::deserialize(d)?;
        Ok(Labels::from_sorted(map.iter().filter(|(_, v)| !v.is_empty()).map(|(n, v)| (&**n, &**v))))
    }
}
