//! Consul: one target per instance of a service, healthy or not.
//!
//! One blocking query on the catalog notices new and removed instances. A change of health is seen at the next refresh.

use std::time::Duration;

use koios_config::{BasicAuth, HttpClientConfig, ProviderConfig, Secret, SecretSource, StaticGroup};
use koios_http_client::api::{Api, Query, Reply, concurrently, encode, with_scheme};
use koios_http_client::credentials::{env, non_empty, or_env, read_file};
use koios_http_client::document::Document;
use serde_json::Value;

use crate::last_targets::LastTargets;
use crate::target::{Fields, MetaLabels};
use crate::{Provider, Result, Targets, Watch};

const CATALOG: &str = "/v1/catalog/services";
const BLOCKING_TIME: &str = "120s";
const BLOCKING_TIMEOUT: Duration = Duration::from_secs(140);
/// A catalog that changes all the time causes at most about this many requests per second.
const REQUESTS_PER_SECOND: u64 = 10;

const LABELS: &Fields = &[
    ("address", "Node.Address"),
    ("node", "Node.Node"),
    ("namespace", "Service.Namespace"),
    ("partition", "Service.Partition"),
    ("service_address", "Service.Address"),
    ("service_id", "Service.ID"),
    ("metadata_*", "Node.Meta"),
    ("tagged_address_*", "Node.TaggedAddresses"),
    ("service_metadata_*", "Service.Meta"),
];

/// The state of the catalog at a refresh.
pub(crate) struct CatalogVersion {
    index: String,
    services: usize,
}

/// `username` and `password` are the older form of `basic_auth`.
pub(crate) fn client_config(config: &ProviderConfig) -> HttpClientConfig {
    let mut http = config.http.clone();
    let username = non_empty(config.text("username")).map(|name| SecretSource::Inline(Secret::new(name)));
    let password = config.secret("password").cloned();
    if username.is_some() || password.is_some() {
        http.basic_auth = Some(BasicAuth { username, password });
    }
    http
}

fn api(provider: &Provider) -> Result<Api<'_>> {
    let config = &provider.config;
    let token = match (provider.secret("token")?, env("CONSUL_HTTP_TOKEN_FILE")) {
        (token, Some(file)) if token.is_empty() => read_file(&file)?,
        (token, _) => or_env(token, "CONSUL_HTTP_TOKEN"),
    };
    let server = with_scheme(config.text("scheme"), config.text("server").trim_end_matches('/'));
    Ok(provider
        .api(format!("{server}/{}", config.text("path_prefix").trim_matches('/')))
        .header("x-consul-token", token))
}

async fn get(api: &Api<'_>, config: &ProviderConfig, path: &str, query: &Query<'_>) -> Result<Reply> {
    let node_meta: Vec<_> =
        config.filters("node_meta").iter().map(|(key, value)| format!("{key}:{}", value.concat())).collect();
    let mut all = vec![
        ("dc", config.text("datacenter")),
        ("ns", config.text("namespace")),
        ("partition", config.text("partition")),
        ("stale", if config.flag("allow_stale") { "true" } else { "" }),
    ];
    all.extend(node_meta.iter().map(|pair| ("node-meta", pair.as_str())));
    all.extend(query);
    api.get(path, &all).await
}

pub(crate) async fn targets(provider: &Provider, last: &LastTargets<'_>) -> Targets {
    let (config, api) = (&provider.config, api(provider)?);
    let (mut names, tags, filter) = (config.texts("services"), config.texts("tags"), config.text("filter"));
    let reply = get(&api, config, CATALOG, &[("filter", filter)]).await?;
    let catalog;
    if names.is_empty() || !filter.is_empty() {
        catalog = reply.object()?;
        if !catalog.entries("").iter().all(|(_, tags)| tags.is_array() || tags.is_null()) {
            return Err(reply.unexpected("a catalog of services"));
        }
        let selected = catalog.entries("").into_iter().filter(|(name, known_tags)| {
            (names.is_empty() || names.contains(&name.as_str()))
                && tags.iter().all(|tag| known_tags.items("").iter().any(|known| known == tag))
        });
        names = selected.map(|(name, _)| name.as_str()).collect();
        check_if_empty(&reply, names.is_empty())?;
    }
    let targets = concurrently(names.iter().map(|name| async {
        Ok(last.part("__meta_consul_service", name, instances(&api, config, name).await))
    }))
    .await?;
    let version = non_empty(reply.header("x-consul-index"))
        .map(|index| CatalogVersion { index, services: names.len() });
    *provider.watch.lock() = version.map(Watch::Consul);
    Ok(targets.concat())
}

/// Any server may answer with `{}` or `[]`, but only Consul adds the index.
fn check_if_empty(reply: &Reply, is_empty: bool) -> Result<()> {
    if is_empty && reply.header("x-consul-index").is_empty() {
        Err(reply.unexpected("from Consul"))
    } else {
        Ok(())
    }
}

async fn instances(api: &Api<'_>, config: &ProviderConfig, service: &str) -> Targets {
    let mut query = vec![("filter", config.text("health_filter"))];
    query.extend(config.texts("tags").into_iter().map(|tag| ("tag", tag)));
    let reply = get(api, config, &format!("/v1/health/service/{}", encode(service)), &query).await?;
    let instances = reply.list_with("Node.Node")?;
    check_if_empty(&reply, instances.is_empty())?;
    let named = non_empty(config.text("datacenter"))
        .or_else(|| instances.iter().find_map(|i| i.first_text(&["Node.Datacenter"])));
    // Asking the agent needs one more permission, so it comes last.
    let datacenter = match named {
        None if !instances.is_empty() => {
            api.get("/v1/agent/self", &[]).await?.object_with("Config.Datacenter")?.text("Config.Datacenter")
        }
        named => named.unwrap_or_default(),
    };
    let labels = MetaLabels::new("consul").set("service", service).set("dc", datacenter);
    Ok(instances
        .iter()
        .map(|instance| target(labels.clone(), instance, config.text("tag_separator")))
        .collect())
}

fn target(labels: MetaLabels, instance: &Value, separator: &str) -> StaticGroup {
    let port = instance.number("Service.Port");
    labels
        .fields(instance, LABELS)
        .set("service_port", port)
        .set("health", health(instance))
        .set("tags", format!("{separator}{}{separator}", instance.texts("Service.Tags", "").join(separator)))
        .target(&instance.first_text(&["Service.Address", "Node.Address"]).unwrap_or_default(), port)
}

/// The worst state of all checks.
fn health(instance: &Value) -> &'static str {
    let is_maintenance = |id: &String| id == "_node_maintenance" || id.starts_with("_service_maintenance:");
    if instance.texts("Checks", "CheckID").iter().any(is_maintenance) {
        return "maintenance";
    }
    ["critical", "warning"]
        .into_iter()
        .find(|state| !instance.item_with("Checks", "Status", state).is_null())
        .unwrap_or("passing")
}

pub(crate) async fn wait_for_change(provider: &Provider, version: CatalogVersion) -> Result<()> {
    let query =
        [("index", &*version.index), ("wait", BLOCKING_TIME), ("filter", provider.config.text("filter"))];
    loop {
        tokio::time::sleep(Duration::from_secs(1 + version.services as u64 / REQUESTS_PER_SECOND)).await;
        let reply = get(&api(provider)?.timeout(BLOCKING_TIMEOUT), &provider.config, CATALOG, &query).await?;
        reply.bytes()?;
        if reply.header("x-consul-index") != version.index {
            return Ok(());
        }
    }
}
