//! The flags that select objects of the Prometheus operator.

use std::path::PathBuf;

use clap::Args;
use koios_config::KubernetesConnection;
use koios_kubernetes::operator::{OperatorOptions, PrometheusSpec};

/// Flags for objects of the Prometheus operator.
#[derive(Args, Clone, Debug, Default)]
pub struct OperatorArgs {
    /// Read PrometheusRule, ServiceMonitor, PodMonitor, Probe and ScrapeConfig objects from Kubernetes.
    #[arg(long = "kubernetes.operator-objects")]
    operator_objects: bool,
    /// Read them only from this namespace. Repeatable.
    #[arg(
        long = "kubernetes.operator-objects.namespace",
        value_name = "NAME",
        value_delimiter = ',',
        requires = "operator_objects"
    )]
    operator_namespaces: Vec<String>,
    /// Read only those with these labels, e.g. release=monitoring.
    #[arg(
        long = "kubernetes.operator-objects.selector",
        value_name = "SELECTOR",
        requires = "operator_objects"
    )]
    operator_selector: Option<String>,
    /// A file with a Prometheus object, or with those fields of its spec that select objects, set their defaults or enforce labels and limits.
    #[arg(
        long = "kubernetes.operator-objects.prometheus-spec",
        value_name = "FILE",
        value_parser = |path: &str| PrometheusSpec::read(path.as_ref()),
        requires = "operator_objects"
    )]
    operator_prometheus_spec: Option<PrometheusSpec>,
    /// The kubeconfig file for these objects and their targets. Default: the service account of the pod.
    #[arg(long = "kubernetes.kubeconfig", value_name = "FILE", requires = "operator_objects")]
    operator_kubeconfig: Option<PathBuf>,
}

impl OperatorArgs {
    pub fn options(&self) -> Option<OperatorOptions> {
        self.operator_objects.then(|| OperatorOptions {
            connection: KubernetesConnection::from_kubeconfig(self.operator_kubeconfig.clone()),
            namespaces: self.operator_namespaces.iter().cloned().collect(),
            selector: self.operator_selector.clone().unwrap_or_default(),
            prometheus: self.operator_prometheus_spec.clone().unwrap_or_default(),
        })
    }
}
