//! The kinds of objects that are read, and the API path of a selection of them.

use koios_config::KubernetesRole;
use url::form_urlencoded::byte_serialize;

/// A kind of object, named as in Kubernetes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "the names are those of the kinds")]
pub enum Resource {
    Node,
    Namespace,
    Pod,
    Service,
    Endpoints,
    EndpointSlice,
    Ingress,
    ReplicaSet,
    Job,
    PrometheusRule,
    ServiceMonitor,
    PodMonitor,
    Probe,
    ScrapeConfig,
}

impl Resource {
    /// The custom resources of the Prometheus operator.
    pub const OF_OPERATOR: [Self; 5] =
        [Self::PrometheusRule, Self::ServiceMonitor, Self::PodMonitor, Self::Probe, Self::ScrapeConfig];

    /// The name in labels and jobs, the path of the API group, and the name in paths.
    fn names(self) -> (&'static str, &'static str, &'static str) {
        const CORE: &str = "api/v1";
        const MONITORING: &str = "apis/monitoring.coreos.com/v1";
        match self {
            Self::Node => ("node", CORE, "nodes"),
            Self::Namespace => ("namespace", CORE, "namespaces"),
            Self::Pod => ("pod", CORE, "pods"),
            Self::Service => ("service", CORE, "services"),
            Self::Endpoints => ("endpoints", CORE, "endpoints"),
            Self::EndpointSlice => ("endpointslice", "apis/discovery.k8s.io/v1", "endpointslices"),
            Self::Ingress => ("ingress", "apis/networking.k8s.io/v1", "ingresses"),
            Self::ReplicaSet => ("replicaset", "apis/apps/v1", "replicasets"),
            Self::Job => ("job", "apis/batch/v1", "jobs"),
            Self::PrometheusRule => ("prometheusRule", MONITORING, "prometheusrules"),
            Self::ServiceMonitor => ("serviceMonitor", MONITORING, "servicemonitors"),
            Self::PodMonitor => ("podMonitor", MONITORING, "podmonitors"),
            Self::Probe => ("probe", MONITORING, "probes"),
            Self::ScrapeConfig => ("scrapeConfig", "apis/monitoring.coreos.com/v1alpha1", "scrapeconfigs"),
        }
    }

    pub(crate) fn name(self) -> &'static str {
        self.names().0
    }

    pub(crate) fn plural(self) -> &'static str {
        self.names().2
    }

    pub(crate) fn has_namespace(self) -> bool {
        !matches!(self, Self::Node | Self::Namespace)
    }
}

impl From<KubernetesRole> for Resource {
    fn from(role: KubernetesRole) -> Self {
        match role {
            KubernetesRole::Node => Self::Node,
            KubernetesRole::Pod => Self::Pod,
            KubernetesRole::Service => Self::Service,
            KubernetesRole::Endpoints => Self::Endpoints,
            KubernetesRole::EndpointSlice => Self::EndpointSlice,
            KubernetesRole::Ingress => Self::Ingress,
        }
    }
}

/// The objects of one list and one watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope {
    pub(crate) resource: Resource,
    /// Path with selectors. It identifies the scope on every node.
    pub path: String,
}

impl Scope {
    /// An empty namespace or selector selects all.
    pub(crate) fn new(resource: Resource, namespace: &str, label: &str, field: &str) -> Self {
        let (_, group, plural) = resource.names();
        let path = if resource.has_namespace() && !namespace.is_empty() {
            format!("/{group}/namespaces/{}/{plural}", escape(namespace))
        } else {
            format!("/{group}/{plural}")
        };
        let path = Self { resource, path }.with(&[("fieldSelector", field), ("labelSelector", label)]);
        Self { resource, path }
    }

    /// The path with those of the parameters that are not empty.
    pub(crate) fn with(&self, parameters: &[(&str, &str)]) -> String {
        let mut path = self.path.clone();
        for (name, value) in parameters.iter().filter(|(_, value)| !value.is_empty()) {
            path += &format!("{}{name}={}", if path.contains('?') { '&' } else { '?' }, escape(value));
        }
        path
    }
}

pub(crate) fn escape(text: &str) -> String {
    byte_serialize(text.as_bytes()).collect()
}
