//! Docker Swarm: one target per node, or per address and published TCP port of a service or task.

use koios_config::StaticGroup;
use koios_http_client::document::{Document, Index};
use serde_json::Value;

use super::{list, tcp_ports, with_network};
use crate::target::{Fields, MetaLabels, without_prefix_length};
use crate::{Provider, Targets};

/// Also on the node's tasks.
const NODE_LABELS: &Fields = &[
    ("node_id", "ID"),
    ("node_role", "Spec.Role"),
    ("node_availability", "Spec.Availability"),
    ("node_label_*", "Spec.Labels"),
    ("node_hostname", "Description.Hostname"),
    ("node_platform_architecture", "Description.Platform.Architecture"),
    ("node_platform_os", "Description.Platform.OS"),
    ("node_status", "Status.State"),
    ("node_address", "Status.Addr"),
];
const NODE_DETAILS: &Fields = &[
    ("node_engine_version", "Description.Engine.EngineVersion"),
    ("node_manager_address", "ManagerStatus.Addr"),
    ("node_manager_reachability", "ManagerStatus.Reachability"),
];
/// Also on the service's tasks.
const SERVICE_LABELS: &Fields =
    &[("service_id", "ID"), ("service_name", "Spec.Name"), ("service_label_*", "Spec.Labels")];
const SERVICE_DETAILS: &Fields = &[
    ("service_task_container_hostname", "Spec.TaskTemplate.ContainerSpec.Hostname"),
    ("service_task_container_image", "Spec.TaskTemplate.ContainerSpec.Image"),
    ("service_updating_status", "UpdateStatus.State"),
];
const SERVICE_PORT_LABELS: &Fields =
    &[("service_endpoint_port_name", "Name"), ("service_endpoint_port_publish_mode", "PublishMode")];
const TASK_LABELS: &Fields = &[
    ("task_id", "ID"),
    ("task_desired_state", "DesiredState"),
    ("task_state", "Status.State"),
    ("task_container_id", "Status.ContainerStatus.ContainerID"),
    ("container_label_*", "Spec.ContainerSpec.Labels"),
];
const TASK_PORT_LABELS: &Fields = &[("task_port_publish_mode", "PublishMode")];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let (role, port) = (provider.config.text("role"), provider.port());
    let objects = list(provider, &format!("/{role}"), provider.config.filters("filters")).await?;
    if role == "nodes" {
        return Ok(objects.iter().map(|node| node_target(node, port)).collect());
    }
    let networks = Index::by("Id", list(provider, "/networks", &[]).await?);
    let mut targets = Vec::new();
    if role == "services" {
        for service in &objects {
            for ip in service.items("Endpoint.VirtualIPs") {
                let labels = service_labels(service).fields(service, SERVICE_DETAILS);
                let labels = with_network(labels, networks.get(&ip.text("NetworkID")));
                targets.extend(per_port(labels, &ip.text("Addr"), service, SERVICE_PORT_LABELS, port));
            }
        }
        return Ok(targets);
    }
    let services = Index::by("ID", list(provider, "/services", &[]).await?);
    let nodes = Index::by("ID", list(provider, "/nodes", &[]).await?);
    for task in &objects {
        let (service, node) = (services.get(&task.text("ServiceID")), nodes.get(&task.text("NodeID")));
        let labels = service_labels(service)
            .fields(node, NODE_LABELS)
            .fields(task, TASK_LABELS)
            .set("task_slot", task.number("Slot"));
        for on_host in tcp_ports(task, "Status.PortStatus.Ports") {
            let labels = labels.clone().fields(on_host, TASK_PORT_LABELS);
            targets.push(labels.target(&node.text("Status.Addr"), on_host.number("PublishedPort")));
        }
        for attachment in task.items("NetworksAttachments") {
            for address in attachment.texts("Addresses", "") {
                let labels = with_network(labels.clone(), networks.get(&attachment.text("Network.ID")));
                targets.extend(per_port(labels, &address, service, TASK_PORT_LABELS, port));
            }
        }
    }
    Ok(targets)
}

fn node_target(node: &Value, port: u64) -> StaticGroup {
    let mut labels = MetaLabels::new("dockerswarm").fields(node, NODE_LABELS).fields(node, NODE_DETAILS);
    if !node["ManagerStatus"].is_null() {
        labels = labels.set("node_manager_leader", node.flag("ManagerStatus.Leader"));
    }
    labels.target(&node.text("Status.Addr"), port)
}

fn service_labels(service: &Value) -> MetaLabels {
    let mode = ["Global", "Replicated"].into_iter().find(|mode| !service["Spec"]["Mode"][mode].is_null());
    MetaLabels::new("dockerswarm")
        .fields(service, SERVICE_LABELS)
        .set("service_mode", mode.unwrap_or_default().to_ascii_lowercase())
}

/// Targets at `address` for the published ports of a service, else for the default port.
fn per_port(
    labels: MetaLabels,
    address: &str,
    service: &Value,
    fields: &Fields,
    default: u64,
) -> Vec<StaticGroup> {
    match (without_prefix_length(address), &*tcp_ports(service, "Endpoint.Ports")) {
        ("", _) => Vec::new(),
        (ip, []) => vec![labels.target(ip, default)],
        (ip, ports) => ports
            .iter()
            .map(|port| labels.clone().fields(port, fields).target(ip, port.number("PublishedPort")))
            .collect(),
    }
}
