//! Oracle Cloud: one target per compute instance, at an address of its primary network interface.

mod signer;

use std::sync::Arc;

use koios_config::StaticGroup;
use koios_http_client::api::{Api, CONCURRENT_REQUESTS, Cursor, Query, Reply, encode};
use koios_http_client::document::Document;
use reqwest::Method;
use serde_json::Value;

use crate::last_targets::LastTargets;
use crate::target::{Fields, MetaLabels};
use crate::{Provider, Result, Targets};
pub(crate) use signer::Signer;

const INSTANCE_LABELS: &Fields = &[
    ("instance_id", "id"),
    ("instance_name", "displayName"),
    ("instance_state", "lifecycleState"),
    ("instance_shape", "shape"),
    ("availability_domain", "availabilityDomain"),
    ("fault_domain", "faultDomain"),
    ("region", "region"),
    ("compartment_id", "compartmentId"),
    ("image_id", "imageId"),
    ("tag_*", "freeformTags"),
];
const INTERFACE_LABELS: &Fields = &[
    ("vnic_id", "id"),
    ("private_ip", "privateIp"),
    ("public_ip", "publicIp"),
    ("hostname_label", "hostnameLabel"),
];

/// One service during one refresh.
struct Service<'a> {
    api: Api<'a>,
    signer: Arc<Signer>,
}

impl<'a> Service<'a> {
    async fn of(provider: &'a Provider, host: impl Fn(&str, &str) -> String) -> Result<Self> {
        let signer = provider.oci_signer.get_or(Signer::log_in(provider)).await?;
        let host = host(provider.config.text("region"), &signer.domain);
        Ok(Self { api: provider.api(format!("https://{host}/20160918")), signer })
    }

    async fn get(&self, path: &str, query: &Query<'_>) -> Result<Reply> {
        let request = self.api.request(Method::GET, self.api.url(path, query)?).await?;
        self.api.send(self.signer.signed(request)?).await
    }

    /// All pages of what a compartment holds.
    async fn list(&self, path: &str, compartment: &str, more: &Query<'_>) -> Result<Vec<Value>> {
        let mut items = Vec::new();
        let mut cursor = Cursor::default();
        loop {
            let query = [more, &[("compartmentId", compartment), ("page", cursor.token.as_str())]].concat();
            let reply = self.get(path, &query).await?;
            items.extend(reply.list_with("id")?);
            if !cursor.advance(reply.header("opc-next-page").to_owned())? {
                return Ok(items);
            }
        }
    }
}

pub(crate) async fn targets(provider: &Provider, last: &LastTargets<'_>) -> Targets {
    let compute = Service::of(provider, |region, domain| format!("iaas.{region}.{domain}")).await?;
    let mut targets = Vec::new();
    for compartment in compartments(provider).await? {
        let found = of_compartment(&compute, last, &compartment, provider.port()).await;
        targets.extend(last.part("__meta_oci_compartment_id", &compartment, found));
    }
    Ok(targets)
}

async fn of_compartment(compute: &Service<'_>, last: &LastTargets<'_>, id: &str, port: u64) -> Targets {
    let instances = compute.list("/instances", id, &[]).await?;
    let mut attachments = compute.list("/vnicAttachments", id, &[]).await?;
    attachments.retain(|attachment| attachment["lifecycleState"] == "ATTACHED");
    let mut calls = Vec::new();
    for instance in &instances {
        calls.push((instance.text("id"), target(compute, instance, &attachments, port)));
    }
    Ok(last.parts("__meta_oci_instance_id", CONCURRENT_REQUESTS, calls).await)
}

/// The configured ones, else the tenancy and all below it in which the account has a permission.
async fn compartments(provider: &Provider) -> Result<Vec<String>> {
    let configured = provider.config.texts("compartments");
    if !configured.is_empty() {
        return Ok(configured.into_iter().map(str::to_owned).collect());
    }
    let identity = Service::of(provider, |region, domain| format!("identity.{region}.oci.{domain}")).await?;
    let query = [("accessLevel", "ACCESSIBLE"), ("compartmentIdInSubtree", "true")];
    let below = identity.list("/compartments", &identity.signer.tenancy, &query).await?;
    let active = below.iter().filter(|compartment| compartment["lifecycleState"] == "ACTIVE");
    Ok(active.map(|compartment| compartment.text("id")).chain([identity.signer.tenancy.clone()]).collect())
}

async fn target(compute: &Service<'_>, instance: &Value, attachments: &[Value], port: u64) -> Targets {
    for attachment in attachments {
        if attachment["instanceId"] != instance["id"] {
            continue;
        }
        let path = format!("/vnics/{}", encode(&attachment.text("vnicId")));
        let interface = compute.get(&path, &[]).await?.object_with("id")?;
        if interface.flag("isPrimary") {
            let labels = MetaLabels::new("oci").set("tenancy_id", &compute.signer.tenancy);
            return Ok(Vec::from_iter(at_interface(labels, instance, &interface, port)));
        }
    }
    Ok(Vec::new())
}

fn at_interface(
    mut labels: MetaLabels,
    instance: &Value,
    interface: &Value,
    port: u64,
) -> Option<StaticGroup> {
    let mut ipv6 = interface.texts("ipv6Addresses", "");
    ipv6.sort();
    let host = interface.first_text(&["privateIp", "publicIp"]).or_else(|| ipv6.first().cloned())?;
    for (namespace, tags) in instance.entries("definedTags") {
        for (key, value) in tags.entries("") {
            labels = labels.set(&format!("defined_tag_{namespace}_{key}"), value.text(""));
        }
    }
    let labels = labels.fields(instance, INSTANCE_LABELS).fields(interface, INTERFACE_LABELS);
    Some(labels.list("ipv6_addresses", &ipv6, ",").target(&host, port))
}
