//! Which objects may use the files and the credentials of a node.
//!
//! An object chooses the server that gets them. So by default only those in the namespace of the nodes may: whoever can
//! write there has the credentials anyway. The files of a scrape class are the operator's choice, and are not checked.

use koios_config::yaml::flag;
use koios_config::{ProviderConfig, ScrapeConfig, SecretSource};
use koios_http_client::credentials::env;
use serde_json::Value;

use super::fields::{USERS_KEYS, snake_case};
use super::prometheus_spec::check_fields;
use crate::labels::{entries, items, text};

/// The field of the Prometheus object. `allowedNamespaces` in it is an addition of Koios.
pub(super) const FIELD: &str = "arbitraryFSAccessThroughSMs";

#[derive(Clone, Debug, Default)]
pub(super) struct NodeAccess {
    /// `false` allows all namespaces, and `true` does not even allow that of the nodes.
    deny: Option<bool>,
    allowed_namespaces: Vec<String>,
}

impl NodeAccess {
    pub fn read(field: &Value) -> Result<Self, String> {
        // kube-prometheus-stack writes `false` for a setting that is not given.
        if flag(field) != Some(false) {
            check_fields(field, &["deny", "allowedNamespaces"]).map_err(|why| format!("`{FIELD}`: {why}"))?;
        }
        let (deny, namespaces) = (&field["deny"], &field["allowedNamespaces"]);
        if !(deny.is_null() || flag(deny).is_some()) || !(namespaces.is_null() || namespaces.is_array()) {
            return Err(format!("`{FIELD}`: `deny` must be true or false, and `allowedNamespaces` a list"));
        }
        let allowed_namespaces = items(namespaces).map(|name| text(name).into_owned()).collect();
        Ok(Self { deny: flag(deny), allowed_namespaces })
    }

    /// Takes the namespace of the nodes or of the Prometheus object, which is empty if there is none.
    pub fn add_own_namespace(&mut self, namespace: &str) {
        if self.deny.is_none() && !namespace.is_empty() {
            self.allowed_namespaces.push(namespace.to_owned());
        }
    }

    /// Refuses the object `namespace/name` if it names a file and may not.
    pub fn check_files(&self, key: &str, spec: &Value) -> Result<(), String> {
        self.check(key, file_field(spec).map(|field| format!("`{field}` uses a file of the node")))
    }

    /// Refuses a job of the object `namespace/name` if its discovery would log in as the node and may not.
    pub fn check_discovery(&self, key: &str, job: &ScrapeConfig) -> Result<(), String> {
        let found = job.providers.iter().find(|provider| uses_login_of_node(provider));
        self.check(
            key,
            found.map(|sd| format!("discovery by {} uses the credentials of the node", sd.mechanism)),
        )
    }

    fn check(&self, key: &str, usage: Option<String>) -> Result<(), String> {
        let namespace = key.split('/').next().unwrap_or_default();
        let is_allowed =
            self.deny == Some(false) || self.allowed_namespaces.iter().any(|name| name == namespace);
        let Some(usage) = usage.filter(|_| !is_allowed) else { return Ok(()) };
        Err(format!(
            "{usage}, which objects in the namespace {namespace} may not. Refer to a Secret instead, or set \
             `{FIELD}: {{allowedNamespaces: [{namespace}]}}` in `prometheusSpec` of the chart or in the file of \
             --kubernetes.operator-objects.prometheus-spec"
        ))
    }
}

/// The first field below `value` that names a file. `http_headers`, which the operator lacks, can name some.
fn file_field(value: &Value) -> Option<&String> {
    let in_fields = entries(value).find_map(|(field, inner)| {
        let key = snake_case(field);
        let is_file = key.ends_with("_file") || (key.ends_with("_path") && key != "metrics_path");
        if USERS_KEYS.contains(&key.as_str()) || key == "selector" || inner.is_null() || inner == "" {
            None
        } else if is_file || key == "http_headers" || (key == "file_sd_configs" && !inner[0].is_null()) {
            Some(field)
        } else {
            file_field(inner)
        }
    });
    in_fields.or_else(|| items(value).find_map(file_field))
}

/// Whether a discovery takes credentials from the environment, the home directory, the cloud or a socket of the node. A
/// mechanism that is not listed counts as one that does.
fn uses_login_of_node(sd: &ProviderConfig) -> bool {
    let lacks_text = |key| sd.text(key).trim().is_empty();
    let lacks_secret =
        |key| !matches!(sd.secret(key), Some(SecretSource::Inline(own)) if !own.reveal().trim().is_empty());
    let has_variable = |names: &[&str]| names.iter().any(|name| env(name).is_some());
    match sd.mechanism {
        "aws" | "ec2" | "ecs" | "elasticache" | "lightsail" | "msk" | "rds" => {
            lacks_text("access_key") || lacks_secret("secret_key")
        }
        "azure" => sd.text("authentication_method") != "OAuth" || lacks_secret("client_secret"),
        "consul" => lacks_secret("token") && has_variable(&["CONSUL_HTTP_TOKEN", "CONSUL_HTTP_TOKEN_FILE"]),
        "docker" | "dockerswarm" => sd.text("host").starts_with("unix:"),
        "nomad" => sd.http.authorization.is_none() && has_variable(&["NOMAD_TOKEN"]),
        "openstack" => lacks_text("identity_endpoint"),
        "stackit" => {
            lacks_secret("private_key") && has_variable(&["STACKIT_PRIVATE_KEY", "STACKIT_PRIVATE_KEY_PATH"])
        }
        "digitalocean" | "dns" | "eureka" | "hetzner" | "ionos" | "kuma" | "linode" | "marathon"
        | "nerve" | "outscale" | "ovhcloud" | "puppetdb" | "scaleway" | "serverset" | "triton" | "uyuni"
        | "vultr" => false,
        _ => true,
    }
}
