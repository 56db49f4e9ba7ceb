//! The settings of the operator's Prometheus object that decide which objects are read and what jobs they become.
//!
//! They come from a file with the whole object or with those fields of its `spec`, because the object itself goes away with the Prometheus.

use std::collections::BTreeMap;
use std::path::Path;

use koios_config::{GlobalConfig, ScrapeConfig};
use serde_json::{Value, json};

use super::enforcement::{self, Enforcement};
use super::jobs;
use super::node_access::{self, NodeAccess};
use super::relabel_rules::Requirement;
use crate::labels::{entries, items, text};
use crate::scope::Resource;

/// The fields that select each kind by its labels, and by those of its namespace.
const SELECTORS: [([&str; 2], Resource); 5] = [
    (["ruleSelector", "ruleNamespaceSelector"], Resource::PrometheusRule),
    (["serviceMonitorSelector", "serviceMonitorNamespaceSelector"], Resource::ServiceMonitor),
    (["podMonitorSelector", "podMonitorNamespaceSelector"], Resource::PodMonitor),
    (["probeSelector", "probeNamespaceSelector"], Resource::Probe),
    (["scrapeConfigSelector", "scrapeConfigNamespaceSelector"], Resource::ScrapeConfig),
];
const CLASS_FIELDS: [&str; 8] = [
    "name",
    "default",
    "attachMetadata",
    "authorization",
    "fallbackScrapeProtocol",
    "metricRelabelings",
    "relabelings",
    "tlsConfig",
];

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct PrometheusSpecError(String);

/// What applies to all objects. The default is that of the operator, except for `node_access`.
#[derive(Clone, Debug, Default)]
pub struct PrometheusSpec {
    /// `serviceDiscoveryRole` is `EndpointSlice`.
    pub(super) uses_slices: bool,
    pub(super) pod_target_labels: Value,
    /// In the syntax of the API server.
    pub(super) selectors: BTreeMap<Resource, String>,
    /// The same for the namespaces of a kind. None of them is empty.
    pub(super) namespace_selectors: BTreeMap<Resource, String>,
    pub(super) unread: Vec<Resource>,
    pub(super) enforcement: Enforcement,
    pub(super) node_access: NodeAccess,
    classes: Vec<Value>,
}

impl PrometheusSpec {
    /// Reads a file in YAML or JSON.
    ///
    /// # Errors
    /// It cannot be read, or has an unknown field or a wrong value.
    pub fn read(path: &Path) -> Result<Self, PrometheusSpecError> {
        let text = koios_model::read_text(path).map_err(String::from);
        text.and_then(|text| Self::parse(&text)).map_err(PrometheusSpecError)
    }

    pub(super) fn parse(yaml: &str) -> Result<Self, String> {
        let file: Value = koios_config::yaml::read(yaml).map_err(|e| e.to_string())?;
        let known = ["serviceDiscoveryRole", "scrapeClasses", "podTargetLabels", node_access::FIELD];
        let is_whole_object = !file["kind"].is_null();
        if !is_whole_object {
            let selectors = SELECTORS.map(|(fields, _)| fields).concat();
            check_fields(&file, &[&known[..], &selectors[..], &enforcement::FIELDS[..]].concat())?;
        } else if file["kind"] != "Prometheus" && file["kind"] != "PrometheusAgent" {
            return Err(
                "expected one Prometheus object. Write it with `kubectl get prometheus NAME -o yaml`"
                    .to_owned(),
            );
        }
        let fields = if is_whole_object { &file["spec"] } else { &file };
        let mut lists = [known[1], known[2], "excludedFromEnforcement"].into_iter();
        if let Some(field) = lists.find(|field| !fields[*field].is_array() && !fields[*field].is_null()) {
            return Err(format!("`{field}` must be a list"));
        }
        let mut spec = Self {
            uses_slices: uses_slices(fields)?.unwrap_or(false),
            pod_target_labels: fields["podTargetLabels"].clone(),
            enforcement: Enforcement::read(fields)?,
            node_access: NodeAccess::read(&fields[node_access::FIELD])?,
            classes: items(&fields["scrapeClasses"]).cloned().collect(),
            ..Self::default()
        };
        spec.node_access.add_own_namespace(&text(&file["metadata"]["namespace"]));
        // In the object, a missing selector means no objects, and one for namespaces means its own namespace.
        let own_namespace = format!("kubernetes.io/metadata.name={}", text(&file["metadata"]["namespace"]));
        for ([of_objects, of_namespaces], resource) in SELECTORS {
            match selector(fields, of_objects)? {
                Some(labels) => drop(spec.selectors.insert(resource, labels)),
                None if is_whole_object => spec.unread.push(resource),
                None => {}
            }
            let labels =
                selector(fields, of_namespaces)?.or_else(|| is_whole_object.then(|| own_namespace.clone()));
            if let Some(labels) =
                labels.filter(|labels| !labels.is_empty() && !spec.unread.contains(&resource))
            {
                spec.namespace_selectors.insert(resource, labels);
            }
        }
        for class in &spec.classes {
            spec.check_class(class)
                .map_err(|why| format!("scrape class {:?}: {why}", text(&class["name"])))?;
        }
        Ok(spec)
    }

    /// A mistake would otherwise show only in each object that uses the class.
    fn check_class(&self, class: &Value) -> Result<(), String> {
        check_fields(class, &CLASS_FIELDS)?;
        let count = |field: &str| self.classes.iter().filter(|other| other[field] == class[field]).count();
        if text(&class["name"]).is_empty() || count("name") > 1 {
            return Err("each class needs a `name` of its own".to_owned());
        }
        if koios_config::yaml::flag(&class["default"]) == Some(true) && count("default") > 1 {
            return Err("only one class can be the default".to_owned());
        }
        let object = json!({ "scrapeClass": class["name"] });
        let jobs =
            jobs::generate(Resource::ScrapeConfig, "a/b", &object, self, &mut |_| Ok("secret".to_owned()))?;
        ScrapeConfig::parse(&jobs[0].to_string(), &GlobalConfig::default())
            .map(drop)
            .map_err(|e| e.to_string())
    }

    /// The scrape class that an object names, else the default one, else null.
    pub(super) fn class_of(&self, object: &Value) -> Result<&Value, String> {
        let name = text(&object["scrapeClass"]);
        if name.is_empty() {
            return Ok(self
                .classes
                .iter()
                .find(|class| koios_config::yaml::flag(&class["default"]) == Some(true))
                .unwrap_or(&Value::Null));
        }
        self.classes.iter().find(|class| text(&class["name"]) == name).ok_or_else(|| {
            format!(
                "the scrape class {name:?} does not exist. Add it to `scrapeClasses` in the file of \
                 --kubernetes.operator-objects.prometheus-spec"
            )
        })
    }
}

/// A label selector in the syntax of the API server, if the field is set.
fn selector(spec: &Value, field: &str) -> Result<Option<String>, String> {
    let requirements = check_fields(&spec[field], &["matchLabels", "matchExpressions"])
        .and_then(|()| Requirement::all_of(&spec[field]))
        .map_err(|why| format!("`{field}`: {why}"))?;
    Ok((!spec[field].is_null()).then(|| Requirement::to_selector(&requirements)))
}

/// What `serviceDiscoveryRole` says, if it is set.
pub(super) fn uses_slices(spec: &Value) -> Result<Option<bool>, String> {
    match &*text(&spec["serviceDiscoveryRole"]).to_ascii_lowercase() {
        "" => Ok(None),
        "endpoints" => Ok(Some(false)),
        "endpointslice" => Ok(Some(true)),
        _ => Err("`serviceDiscoveryRole` must be Endpoints or EndpointSlice".to_owned()),
    }
}

pub(super) fn check_fields(mapping: &Value, known: &[&str]) -> Result<(), String> {
    let fix = format!("The fields are {}", known.join(", "));
    match entries(mapping).find(|(field, _)| !known.contains(&field.as_str())) {
        Some((field, _)) => Err(format!("unknown field {field:?}. {fix}")),
        None if mapping.is_object() || mapping.is_null() => Ok(()),
        None => Err(format!("expected a mapping. {fix}")),
    }
}
