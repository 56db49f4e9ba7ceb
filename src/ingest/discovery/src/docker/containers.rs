//! Docker: one target per network and TCP port of a running container. Without such a port, `port` is used.

use koios_http_client::document::{Document, Index};
use serde_json::Value;

use super::{list, tcp_ports, with_network};
use crate::target::{Fields, MetaLabels};
use crate::{Provider, Targets};

/// Length of a chain of containers that use the network of the next one.
const LINKS_MAX: usize = 16;
const MODE: &str = "HostConfig.NetworkMode";

const LABELS: &Fields = &[
    ("container_id", "Id"),
    ("container_image", "Image"),
    ("container_image_id", "ImageID"),
    ("container_name", "Names.0"),
    ("container_network_mode", MODE),
    ("container_label_*", "Labels"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let config = &provider.config;
    let containers = Index::by("Id", list(provider, "/containers/json", config.filters("filters")).await?);
    let networks = Index::by("Id", list(provider, "/networks", &[]).await?);
    let networks_max = if config.flag("match_first_network") { 1 } else { usize::MAX };
    let mut targets = Vec::new();
    for container in containers.values().filter(|container| !container.items("Names").is_empty()) {
        for endpoint in endpoints(container, &containers).take(networks_max) {
            let ip = endpoint.first_text(&["IPAddress", "GlobalIPv6Address"]).unwrap_or_default();
            let labels = MetaLabels::new("docker").fields(container, LABELS).set("network_ip", &ip);
            let labels = with_network(labels, networks.get(&endpoint.text("NetworkID")));
            let ports = tcp_ports(container, "Ports");
            for port in &ports {
                let mut labels = labels.clone().set("port_private", port.number("PrivatePort"));
                if port.number("PublicPort") > 0 {
                    labels = labels.fields(port, &[("port_public", "PublicPort"), ("port_public_ip", "IP")]);
                }
                targets.push(labels.target(&ip, port.number("PrivatePort")));
            }
            if ports.is_empty() {
                targets.push(match &*container.text(MODE) {
                    "host" => labels.target_at(config.text("host_networking_host").to_owned()),
                    _ => labels.target(&ip, provider.port()),
                });
            }
        }
    }
    Ok(targets)
}

/// The container's places in networks, sorted by their names. It may share those of another container.
fn endpoints<'a>(container: &'a Value, all: &'a Index) -> impl Iterator<Item = &'a Value> {
    let linked = std::iter::successors(Some(container), |c| {
        c.text(MODE).strip_prefix("container:").map(|id| all.get(id))
    });
    let networks =
        linked.take(LINKS_MAX).map(|c| c.entries("NetworkSettings.Networks")).find(|n| !n.is_empty());
    networks.into_iter().flatten().map(|(_, endpoint)| endpoint).filter(|endpoint| !endpoint.is_null())
}
