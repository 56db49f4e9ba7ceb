//! An entry of `kubernetes_sd_configs` (Prometheus documentation, "kubernetes_sd_config").

use std::path::PathBuf;

use crate::http_client::{HttpClientConfig, TlsConfig};
use crate::reader::section_reader::Section;
use crate::secrets::secret::{MaskedUrl, mask_url};

/// The kind of object that targets are made from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KubernetesRole {
    /// The kubelet of each node.
    Node,
    /// Each port of each container.
    Pod,
    /// Each port of each service.
    Service,
    /// Each address and port behind a service, from Endpoints objects.
    Endpoints,
    /// The same from EndpointSlice objects.
    EndpointSlice,
    /// Each path of each ingress.
    Ingress,
}

const ROLES: &[(&str, KubernetesRole)] = &[
    ("node", KubernetesRole::Node),
    ("pod", KubernetesRole::Pod),
    ("service", KubernetesRole::Service),
    ("endpoints", KubernetesRole::Endpoints),
    ("endpointslice", KubernetesRole::EndpointSlice),
    ("ingress", KubernetesRole::Ingress),
];

/// How the API server is reached. The default is the service account of the pod.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct KubernetesConnection {
    /// Its URL.
    pub api_server: Option<MaskedUrl>,
    /// Client settings for that URL.
    pub http: HttpClientConfig,
    /// A file with address and credentials instead.
    pub kubeconfig: Option<PathBuf>,
    /// The URL without password, or the path of the file on the node that has the original.
    pub name: String,
}

impl KubernetesConnection {
    /// The connection of a kubeconfig file, or else of the service account.
    pub fn from_kubeconfig(kubeconfig: Option<PathBuf>) -> Self {
        let name = kubeconfig.as_ref().map(|path| path.display().to_string()).unwrap_or_default();
        Self { kubeconfig, name, ..Self::default() }
    }
}

/// Limits the objects of one kind that the API server sends.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KubernetesSelector {
    /// The kind.
    pub role: KubernetesRole,
    /// Label selector; may be empty.
    pub label: String,
    /// Field selector; may be empty.
    pub field: String,
}

/// Which related objects add labels to a target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AttachMetadata {
    /// Name, labels and annotations of its node.
    pub node: bool,
    /// Labels and annotations of its namespace.
    pub namespace: bool,
    /// Name of the deployment of its pod.
    pub deployment: bool,
    /// Name of the job of its pod.
    pub job: bool,
    /// Name of the cron job of its pod.
    pub cronjob: bool,
}

/// One entry of `kubernetes_sd_configs`.
#[derive(Clone, Debug, PartialEq)]
pub struct KubernetesSd {
    /// What becomes a target.
    pub role: KubernetesRole,
    /// The API server.
    pub connection: KubernetesConnection,
    /// `namespaces.names`. Without any, and without `own_namespace`, all are read.
    pub namespaces: Vec<String>,
    /// Read the namespace of this pod.
    pub own_namespace: bool,
    /// At most one for each kind.
    pub selectors: Vec<KubernetesSelector>,
    /// `attach_metadata`.
    pub attach: AttachMetadata,
}

pub(crate) fn read(s: &mut Section<'_>) -> Option<KubernetesSd> {
    let role = read_role(s, ROLES);
    let connection = connection(s);
    let read_namespaces = |n: &mut Section<'_>| {
        let (names, own) = (n.strings("names"), n.flag("own_namespace"));
        if own && !connection.name.is_empty() {
            let cause = "`own_namespace` cannot be used with `api_server` or `kubeconfig_file`";
            n.ctx.error(1303, n.key_span("own_namespace"), cause, "write the namespace in `names`");
        }
        (names, own)
    };
    let (namespaces, own_namespace) = s.nested("namespaces", read_namespaces).unwrap_or_default();
    let attach = s.nested("attach_metadata", |a| {
        let [node, namespace, deployment, job, cronjob] =
            ["node", "namespace", "deployment", "job", "cronjob"].map(|key| a.flag(key));
        AttachMetadata { node, namespace, deployment, job, cronjob }
    });
    let attach = attach.unwrap_or_default();
    let selectors = selectors(s, role);
    Some(KubernetesSd { role: role?, connection, namespaces, own_namespace, selectors, attach })
}

fn read_role(s: &mut Section<'_>, choices: &[(&'static str, KubernetesRole)]) -> Option<KubernetesRole> {
    if s.raw("role").is_none_or(|role| role.is_empty()) {
        let names: Vec<_> = choices.iter().map(|(name, _)| *name).collect();
        s.missing("role", format!("add `role:` with one of {}", names.join(", ")));
    }
    s.one_of("role", choices)
}

fn connection(s: &mut Section<'_>) -> KubernetesConnection {
    s.exclusive("api_server", "kubeconfig_file");
    let (http, kubeconfig) = (HttpClientConfig::read(s), s.path("kubeconfig_file"));
    let Some(server) = s.text("api_server").filter(|server| !server.text.is_empty()) else {
        if http != HttpClientConfig::default() {
            let fix = "add `api_server`, or move them to the job if they are meant for its targets";
            s.ctx.error(1310, s.span, "HTTP client settings have no effect without `api_server`", fix);
        }
        return KubernetesConnection::from_kubeconfig(kubeconfig);
    };
    if mask_url(&server.text).is_some() {
        s.ctx.mark_url_secret(server.span);
    }
    let scheme = match (server.text.contains("://"), http.tls == TlsConfig::default()) {
        (true, _) => "",
        (false, true) => "http://",
        (false, false) => "https://",
    };
    let url = MaskedUrl::new(format!("{scheme}{}", server.text.trim_end_matches('/')));
    if let Err((cause, fix)) = crate::http_client::check_url(url.reveal()) {
        s.ctx.error(1208, server.span, format!("`api_server`: {cause}"), fix);
    }
    KubernetesConnection { name: url.to_string(), api_server: Some(url), http, kubeconfig: None }
}

fn selectors(s: &mut Section<'_>, of: Option<KubernetesRole>) -> Vec<KubernetesSelector> {
    use KubernetesRole::{EndpointSlice, Endpoints, Node, Pod, Service};
    let applies = |role| {
        of.is_none_or(|of| {
            of == role || matches!((of, role), (Pod, Node) | (Endpoints | EndpointSlice, Pod | Service))
        })
    };
    let choices: Vec<_> = ROLES.iter().copied().filter(|(_, role)| applies(*role)).collect();
    let mut all: Vec<KubernetesSelector> = Vec::new();
    s.each("selectors", |entry| {
        let [label, field] = ["label", "field"].map(|key| entry.string(key).unwrap_or_default());
        if let Some(role) = read_role(entry, &choices) {
            if all.iter().any(|other| other.role == role) {
                let fix = "join the conditions of both with a comma";
                entry.invalid(1301, "role", "this role has two selectors", fix);
            }
            all.push(KubernetesSelector { role, label, field });
        }
    });
    all
}
