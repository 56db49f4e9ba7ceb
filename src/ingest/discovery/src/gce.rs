//! Google Compute Engine: one target per instance, at the address of its first interface.
//!
//! Logs in with the application default credentials: a JSON file, else the service account of the host.

use koios_http_client::api::Paging;
use koios_http_client::document::Document;
use serde_json::Value;

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Targets};

const SCOPE: &str = "https://www.googleapis.com/auth/compute.readonly";

const LABELS: &Fields = &[
    ("instance_id", "id"),
    ("instance_name", "name"),
    ("instance_status", "status"),
    ("machine_type", "machineType"),
    ("zone", "zone"),
    ("label_*", "labels"),
    ("network", "networkInterfaces.0.network"),
    ("subnetwork", "networkInterfaces.0.subnetwork"),
    ("private_ip", "networkInterfaces.0.networkIP"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let config = &provider.config;
    let token = provider.token.get_or(provider.tokens().google(None, SCOPE)).await?;
    let api = provider.api("https://compute.googleapis.com/compute/v1").header("authorization", token);
    let api = api.list_marks(&[("kind", "compute#instanceList")]);
    let path = format!("/projects/{}/zones/{}/instances", config.text("project"), config.text("zone"));
    let paging = Paging::Token("nextPageToken", "pageToken");
    let instances = api.pages(&path, &[("filter", config.text("filter"))], "items", paging).await?;
    let target = |instance: &Value| {
        let interfaces = instance.items("networkInterfaces");
        let access = Some(instance.at("networkInterfaces.0.accessConfigs.0"))
            .filter(|a| a["type"] == "ONE_TO_ONE_NAT");
        let labels = MetaLabels::new("gce")
            .set("public_ip", access.map(|access| access.text("natIP")).unwrap_or_default())
            .set("project", config.text("project"))
            .fields(instance, LABELS)
            .list("tags", &instance.texts("tags.items", ""), config.text("tag_separator"))
            .pairs("interface_ipv4_", interfaces, "name", "networkIP")
            .pairs("metadata_", instance.items("metadata.items"), "key", "value");
        Some(labels.target(&interfaces.first()?.text("networkIP"), provider.port()))
    };
    Ok(instances.iter().filter_map(target).collect())
}
