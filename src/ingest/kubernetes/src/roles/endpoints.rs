//! Endpoints and endpoint slices have a target for each address and port. `target_view` adds services and pods.

use serde_json::Value;

use crate::labels::{MetaLabels, items, text};
use crate::object::{EndpointBackend, Object, ObjectTarget, object_key};

/// Maximum number of targets of one object. Kubernetes allows a slice 1,000 endpoints with 100 ports.
const TARGETS_MAX: usize = 100_000;
const REFERENCE: &[(&str, &str)] = &[("kind", "kind"), ("name", "name")];
const PLACE: &[(&str, &str)] = &[("hostname", "hostname"), ("node_name", "nodeName"), ("zone", "zone")];

pub(super) fn reduce(labels: MetaLabels, endpoints: &Value) -> Object {
    let mut targets = Vec::new();
    for subset in items(&endpoints["subsets"]) {
        for port in items(&subset["ports"]) {
            for (field, is_ready) in [("addresses", "true"), ("notReadyAddresses", "false")] {
                for address in items(&subset[field]).take(TARGETS_MAX - targets.len()) {
                    let labels = MetaLabels::of_address(&text(&address["ip"]), &port["port"])
                        .fields("endpoint_port_", port, &[("name", "name"), ("protocol", "protocol")])
                        .fields("endpoint_address_target_", &address["targetRef"], REFERENCE)
                        .fields("endpoint_", address, PLACE)
                        .set("endpoint_ready", is_ready)
                        .build();
                    // Unlike in a slice, `nodeName` comes before a reference to a node.
                    let mut backend = backend(address, port);
                    backend.node = address["nodeName"].as_str().map_or(backend.node, str::to_owned);
                    targets.push(ObjectTarget { labels, backend: Some(backend.into()) });
                }
            }
        }
    }
    Object { labels: labels.build(), targets, ..Object::default() }
}

pub(super) fn reduce_slice(mut labels: MetaLabels, slice: &Value) -> Object {
    let of_port =
        [("", "port"), ("_name", "name"), ("_protocol", "protocol"), ("_app_protocol", "appProtocol")];
    let conditions = ["ready", "serving", "terminating"].map(|name| (name, name));
    let mut targets = Vec::new();
    for endpoint in items(&slice["endpoints"]) {
        for port in items(&slice["ports"]) {
            for address in items(&endpoint["addresses"]).take(TARGETS_MAX - targets.len()) {
                let labels = MetaLabels::of_address(&text(address), &port["port"])
                    .fields("endpointslice_port", port, &of_port)
                    .fields("endpointslice_address_target_", &endpoint["targetRef"], REFERENCE)
                    .fields("endpointslice_endpoint_", endpoint, PLACE)
                    .fields("endpointslice_endpoint_conditions_", &endpoint["conditions"], &conditions)
                    .map(
                        "endpointslice_endpoint_topology",
                        "endpointslice_endpoint_topology_present",
                        &endpoint["deprecatedTopology"],
                    )
                    .build();
                targets.push(ObjectTarget { labels, backend: Some(backend(endpoint, port).into()) });
            }
        }
    }
    labels.set("endpointslice_address_type", &text(&slice["addressType"]));
    Object { labels: labels.build(), targets, ..Object::default() }
}

fn backend(endpoint: &Value, port: &Value) -> EndpointBackend {
    let reference = &endpoint["targetRef"];
    let node = if reference["kind"] == "Node" { &reference["name"] } else { &endpoint["nodeName"] };
    EndpointBackend {
        pod: if reference["kind"] == "Pod" { object_key(reference) } else { String::new() },
        node: text(node).into_owned(),
        port: text(&port["port"]).into_owned(),
    }
}
