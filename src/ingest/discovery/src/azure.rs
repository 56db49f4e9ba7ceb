//! Azure: one target per virtual machine, also of scale sets, at the private address of its primary interface.

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

use koios_config::StaticGroup;
use koios_http_client::api::{Api, Paging, concurrently};
use koios_http_client::azure::{CHINA_AUTHORITY, GOVERNMENT_AUTHORITY, Login, PUBLIC_AUTHORITY, Proof};
use koios_http_client::credentials::{Token, env};
use koios_http_client::document::Document;
use parking_lot::Mutex;
use serde_json::Value;

use crate::last_targets::LastTargets;
use crate::target::{Fields, MetaLabels};
use crate::{Provider, Result, Targets};

const API_VERSION: &str = "2023-09-01";
/// Interfaces of scale sets have no later version.
const SCALE_SET_INTERFACE_VERSION: &str = "2018-10-01";

/// An interface is requested again after this many refresh intervals and up to three more, as in Prometheus. One
/// request for each machine and refresh would exceed the rate limit of a large subscription.
const INTERFACE_REFRESHES: u64 = 10;

/// By the ids of machine and interface, each with the end of its use in monotonic nanoseconds.
pub(crate) type InterfaceCache = Mutex<HashMap<(String, String), (Interface, u64)>>;

/// The addresses of a primary interface. They are empty for any other.
#[derive(Clone, Default)]
pub(crate) struct Interface {
    private_ip: String,
    public_ip: String,
}

const CLOUDS: &str = "AzurePublicCloud, AzureChinaCloud or AzureUSGovernment";

const LABELS: &Fields = &[
    ("machine_id", "id"),
    ("machine_name", "name"),
    ("machine_location", "location"),
    ("machine_computer_name", "properties.osProfile.computerName"),
    ("machine_os_type", "properties.storageProfile.osDisk.osType"),
    ("machine_size", "properties.hardwareProfile.vmSize"),
    ("machine_tag_*", "tags"),
];

/// URLs for the login and for the resource manager.
fn cloud(name: &str) -> Result<(&'static str, &'static str)> {
    match &*name.to_ascii_lowercase() {
        "azurepubliccloud" | "azurecloud" | "azuregermancloud" => {
            Ok((PUBLIC_AUTHORITY, "https://management.azure.com"))
        }
        "azurechinacloud" => Ok((CHINA_AUTHORITY, "https://management.chinacloudapi.cn")),
        "azureusgovernment" | "azureusgovernmentcloud" => {
            Ok((GOVERNMENT_AUTHORITY, "https://management.usgovcloudapi.net"))
        }
        _ => Err(format!("unknown `environment` {name:?}: use {CLOUDS}").into()),
    }
}

pub(crate) async fn targets(provider: &Provider, last: &LastTargets<'_>) -> Targets {
    let config = &provider.config;
    let (authority, manager) = cloud(config.text("environment"))?;
    let api = provider
        .api(manager)
        .header("authorization", provider.token.get_or(login(provider, authority, manager)).await?);
    let mut scope = format!("/subscriptions/{}", config.text("subscription_id"));
    if !config.text("resource_group").is_empty() {
        scope = format!("{scope}/resourceGroups/{}", config.text("resource_group"));
    }
    let mut groups = vec![(String::new(), format!("{scope}/providers/Microsoft.Compute"))];
    let scale_sets = list(&api, &format!("{}/virtualMachineScaleSets", groups[0].1)).await?;
    // The machines of flexible scale sets are ordinary ones.
    let uniform = scale_sets.iter().filter(|set| set.text("properties.orchestrationMode") != "Flexible");
    groups.extend(uniform.map(|set| (set.text("name"), set.text("id"))));
    let (mut targets, now_ns) = (Vec::new(), provider.clock.mono_ns());
    provider.azure_interfaces.lock().retain(|_, (_, until_ns)| now_ns < *until_ns);
    for (scale_set, path) in groups {
        let machines = match list(&api, &format!("{path}/virtualMachines")).await {
            Ok(machines) => machines,
            Err(error) => {
                targets.extend(last.part("__meta_azure_machine_scale_set", &scale_set, Err(error)));
                continue;
            }
        };
        let found = concurrently(machines.iter().map(|machine| async {
            let found = target(provider, &api, machine, &scale_set).await.map(Vec::from_iter);
            Ok(last.part("__meta_azure_machine_id", &machine.text("id"), found))
        }))
        .await?;
        targets.extend(found.into_iter().flatten());
    }
    Ok(targets)
}

async fn list(api: &Api<'_>, path: &str) -> Result<Vec<Value>> {
    api.pages(path, &[("api-version", API_VERSION)], "value", Paging::Link("nextLink")).await
}

/// `None` for a machine that is deallocated or was just deleted.
async fn target(
    provider: &Provider,
    api: &Api<'_>,
    machine: &Value,
    scale_set: &str,
) -> Result<Option<StaticGroup>> {
    let version = if scale_set.is_empty() { API_VERSION } else { SCALE_SET_INTERFACE_VERSION };
    for id in machine.texts("properties.networkProfile.networkInterfaces", "id") {
        let Interface { private_ip: host, public_ip } =
            interface(provider, api, machine, id, version).await?;
        if !host.is_empty() {
            let labels = MetaLabels::new("azure")
                .fields(machine, LABELS)
                .set("subscription_id", provider.config.text("subscription_id"))
                .set("tenant_id", provider.config.text("tenant_id"))
                .set("machine_resource_group", machine.text("id").split('/').nth(4).unwrap_or_default())
                .set("machine_scale_set", scale_set)
                .set("machine_private_ip", &host)
                .set("machine_public_ip", public_ip);
            return Ok(Some(labels.target(&host, provider.port())));
        }
    }
    Ok(None)
}

async fn interface(
    provider: &Provider,
    api: &Api<'_>,
    machine: &Value,
    id: String,
    version: &str,
) -> Result<Interface> {
    // A machine that is made again has the old path, but a new `vmId`.
    let key = (machine.text("properties.vmId"), id);
    if let Some((interface, _)) = provider.azure_interfaces.lock().get(&key) {
        return Ok(interface.clone());
    }
    let reply =
        api.get(&key.1, &[("api-version", version), ("$expand", "IPConfigurations/PublicIPAddress")]).await?;
    if reply.status() == 404 && reply.error_code().is_some_and(|code| code.ends_with("NotFound")) {
        return Ok(Interface::default());
    }
    let properties = reply.object_with("properties")?["properties"].take();
    let addresses = if properties.flag("primary") {
        properties.at("ipConfigurations.0.properties")
    } else {
        &Value::Null
    };
    let interface = Interface {
        private_ip: addresses.text("privateIPAddress"),
        public_ip: addresses.text("publicIPAddress.properties.ipAddress"),
    };
    // That of a deallocated machine lacks this field. It is not kept, so that the machine is found as soon as it starts.
    if properties["primary"].is_boolean() {
        let refreshes = INTERFACE_REFRESHES + RandomState::new().hash_one(&key) % 4;
        let lifetime_ns = provider.config.refresh_ms.unsigned_abs().saturating_mul(refreshes * 1_000_000);
        let until_ns = provider.clock.mono_ns().saturating_add(lifetime_ns);
        provider.azure_interfaces.lock().insert(key, (interface.clone(), until_ns));
    }
    Ok(interface)
}

/// The method `SDK` takes the first of these that the environment has: secret, workload identity, managed identity.
async fn login(provider: &Provider, authority: &'static str, resource: &str) -> Result<Token> {
    let (config, secret) = (&provider.config, provider.secret("client_secret")?);
    let method = config.text("authentication_method");
    let proof = match (method, Proof::of_environment(secret)) {
        ("SDK", proof) | ("OAuth", proof @ Proof::Secret(_)) => proof,
        ("WorkloadIdentity", _) => Proof::TokenFile(
            env("AZURE_FEDERATED_TOKEN_FILE")
                .ok_or("WorkloadIdentity needs the variable AZURE_FEDERATED_TOKEN_FILE")?,
        ),
        _ => Proof::ManagedIdentity,
    };
    let uses_environment = method == "SDK" || !matches!(proof, Proof::ManagedIdentity);
    let login = Login {
        authority,
        scope: format!("{resource}/.default"),
        resource: format!("{resource}/"),
        client_id: config.text("client_id").to_owned(),
        tenant_id: config.text("tenant_id").to_owned(),
        proof,
    };
    provider.tokens().azure(&if uses_environment { login.with_ids_of_environment() } else { login }).await
}
