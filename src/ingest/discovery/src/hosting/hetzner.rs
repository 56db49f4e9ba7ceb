//! Hetzner: one target per cloud server (`hcloud`) or dedicated server (`robot`), at its public IPv4 address.

use koios_http_client::api::Paging;
use koios_http_client::document::{Document, Index};
use serde_json::Value;

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Targets};

/// Prometheus writes a missing address as `<nil>`, and relabel rules test for that.
const CLOUD_LABELS: &Fields = &[
    ("server_id", "id"),
    ("server_name", "name"),
    ("server_status", "status"),
    ("public_ipv4", "public_net.ipv4.ip|<nil>"),
    ("public_ipv6_network", "public_net.ipv6.ip|<nil>"),
    ("hcloud_image_name", "image.name"),
    ("hcloud_image_description", "image.description"),
    ("hcloud_image_os_flavor", "image.os_flavor"),
    ("hcloud_image_os_version", "image.os_version"),
    ("hcloud_server_type", "server_type.name"),
    ("hcloud_cpu_cores", "server_type.cores"),
    ("hcloud_cpu_type", "server_type.cpu_type"),
    ("hcloud_disk_size_gb", "server_type.disk"),
    ("hcloud_label_*", "labels"),
];
const LOCATION_LABELS: &Fields = &[
    ("hcloud_location", "name"),
    ("hcloud_location_network_zone", "network_zone"),
    ("hcloud_datacenter_location", "name"),
    ("hcloud_datacenter_location_network_zone", "network_zone"),
];
const ROBOT_LABELS: &Fields = &[
    ("server_id", "server_number"),
    ("server_name", "server_name"),
    ("server_status", "status"),
    ("public_ipv4", "server_ip"),
    ("robot_product", "product"),
    ("robot_cancelled", "cancelled|false"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    if provider.config.text("role") == "robot" { robot(provider).await } else { cloud(provider).await }
}

async fn cloud(provider: &Provider) -> Targets {
    let (api, paging) =
        (provider.api("https://api.hetzner.cloud/v1"), Paging::Token("meta.pagination.next_page", "page"));
    let query = [("per_page", "50"), ("label_selector", provider.config.text("label_selector"))];
    let servers = api.pages("/servers", &query, "servers", paging).await?;
    let networks = Index::by("id", api.pages("/networks", &query[..1], "networks", paging).await?);
    let target = |server: &Value| {
        let mut labels = MetaLabels::new("hetzner")
            .set("role", "hcloud")
            .fields(server, CLOUD_LABELS)
            .fields(server.get("location").unwrap_or(server.at("datacenter.location")), LOCATION_LABELS)
            .set("hcloud_memory_size_gb", server.at("server_type.memory").as_f64().unwrap_or(0.0) as u64)
            .present("hcloud_labelpresent_", &server["labels"]);
        for private in server.items("private_net") {
            if let Some(name) = networks.get(&private.text("network")).first_text(&["name"]) {
                labels = labels.set(&format!("hcloud_private_ipv4_{name}"), private.text("ip"));
            }
        }
        labels
            .target(server.first_text(&["public_net.ipv4.ip"]).as_deref().unwrap_or("<nil>"), provider.port())
    };
    Ok(servers.iter().map(target).collect())
}

async fn robot(provider: &Provider) -> Targets {
    let reply = provider.api("https://robot-ws.your-server.de").get("/server", &[]).await?;
    if reply.status() == 404 && reply.error_code().as_deref() == Some("SERVER_NOT_FOUND") {
        return Ok(Vec::new());
    }
    let target = |entry: &Value| {
        let server = &entry["server"];
        let ipv6 = server.items("subnet").iter().find(|subnet| subnet.text("ip").contains(':'));
        let ipv6 = ipv6.map(|s| format!("{}/{}", s.text("ip"), s.text("mask")));
        MetaLabels::new("hetzner")
            .set("role", "robot")
            .fields(server, ROBOT_LABELS)
            .set("datacenter", server.text("dc").to_lowercase())
            .set("robot_datacenter", server.text("dc").to_lowercase())
            .set("public_ipv6_network", ipv6.unwrap_or_default())
            .target(&server.text("server_ip"), provider.port())
    };
    Ok(reply.list_with("server.server_number")?.iter().map(target).collect())
}
