//! Nomad: one target per registration of a service. The namespace `*` stands for all.

use koios_config::ProviderConfig;
use koios_http_client::api::{Api, concurrently, encode, with_scheme};
use koios_http_client::credentials::env;
use koios_http_client::document::Document;
use koios_model::Labels;
use serde_json::Value;

use crate::last_targets::LastTargets;
use crate::target::{Fields, MetaLabels};
use crate::{Provider, Result, Targets};

const SERVICES: &str = "/v1/services";

const LABELS: &Fields = &[
    ("address", "Address"),
    ("dc", "Datacenter"),
    ("namespace", "Namespace"),
    ("node_id", "NodeID"),
    ("service", "ServiceName"),
    ("service_address", "Address"),
    ("service_id", "ID"),
    ("service_port", "Port|0"),
];

async fn list(api: &Api<'_>, config: &ProviderConfig, path: String, namespace: String) -> Result<Vec<Value>> {
    let stale = if config.flag("allow_stale") { "true" } else { "" };
    let field = if path == SERVICES { "Namespace" } else { "ServiceName" };
    api.get(&path, &[("namespace", &namespace), ("region", config.text("region")), ("stale", stale)])
        .await?
        .list_with(field)
}

pub(crate) async fn targets(provider: &Provider, last: &LastTargets<'_>) -> Targets {
    let config = &provider.config;
    let token = env("NOMAD_TOKEN").filter(|_| config.http.authorization.is_none()).unwrap_or_default();
    let api = provider.api(with_scheme("http", config.text("server"))).header("x-nomad-token", token);
    let mut names = Vec::new();
    for namespace in list(&api, config, SERVICES.into(), config.text("namespace").into()).await? {
        let services = namespace.texts("Services", "ServiceName");
        names.extend(services.into_iter().map(|name| (namespace.text("Namespace"), name)));
    }
    let target = |service: &Value| {
        MetaLabels::new("nomad")
            .fields(service, LABELS)
            .list("tags", &service.texts("Tags", ""), config.text("tag_separator"))
            .target(&service.text("Address"), service.number("Port"))
    };
    let mut requests = Vec::new();
    for (namespace, name) in &names {
        let found = list(&api, config, format!("/v1/service/{}", encode(name)), namespace.clone());
        requests.push(async move {
            let found = found.await.map(|services| services.iter().map(target).collect());
            let is_in = |labels: &Labels| {
                labels.value("__meta_nomad_service") == name
                    && labels.value("__meta_nomad_namespace") == namespace
            };
            Ok(last.part_where(name, is_in, found))
        });
    }
    Ok(concurrently(requests.into_iter()).await?.concat())
}
