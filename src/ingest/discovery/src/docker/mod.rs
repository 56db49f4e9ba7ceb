//! The Docker Engine API, as containers and swarms both use it. Paths have no version, so the daemon uses its own.

pub(crate) mod containers;
pub(crate) mod swarm;

use std::path::Path;

use koios_http_client::document::Document;
use serde_json::Value;

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Result};

const NETWORK_LABELS: &Fields = &[
    ("network_id", "Id"),
    ("network_name", "Name"),
    ("network_scope", "Scope"),
    ("network_label_*", "Labels"),
];

async fn list(provider: &Provider, path: &str, filters: &[(String, Vec<String>)]) -> Result<Vec<Value>> {
    let mut sets = Value::Null;
    for (name, values) in filters {
        values.iter().for_each(|value| sets[name][value] = true.into());
    }
    let filters = if sets.is_null() { String::new() } else { sets.to_string() };
    let query = [("filters", &*filters)];
    let id = if matches!(path, "/containers/json" | "/networks") { "Id" } else { "ID" };
    let host = provider.config.text("host");
    let Some(socket) = host.strip_prefix("unix://") else {
        return provider.api(host.replacen("tcp://", "http://", 1)).get(path, &query).await?.list_with(id);
    };
    let client = provider.http.through_socket(Path::new(socket));
    let mut api = provider.api("http://localhost");
    api.client = &client;
    api.get(path, &query).await.and_then(|reply| reply.list_with(id)).map_err(|why| why.context(host))
}

fn with_network(labels: MetaLabels, network: &Value) -> MetaLabels {
    if network.is_null() {
        return labels;
    }
    labels
        .fields(network, NETWORK_LABELS)
        .set("network_internal", network.flag("Internal"))
        .set("network_ingress", network.flag("Ingress"))
}

/// Containers name the protocol `Type`, swarms `Protocol`.
fn tcp_ports<'a>(object: &'a Value, path: &str) -> Vec<&'a Value> {
    object.items(path).iter().filter(|port| port["Type"] == "tcp" || port["Protocol"] == "tcp").collect()
}
