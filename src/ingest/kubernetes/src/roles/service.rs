//! A service has a target for each port, at its DNS name.

use serde_json::Value;

use crate::labels::{MetaLabels, items, text};
use crate::object::Object;

pub(super) fn reduce(labels: MetaLabels, service: &Value) -> Object {
    let (metadata, spec) = (&service["metadata"], &service["spec"]);
    let host = format!("{}.{}.svc", text(&metadata["name"]), text(&metadata["namespace"]));
    let addresses: &[_] = match spec["type"].as_str() {
        Some("ExternalName") => &[("external_name", "externalName")],
        _ => &[("cluster_ip", "clusterIP")],
    };
    let assigned = items(&service["status"]["loadBalancer"]["ingress"]).map(|ingress| text(&ingress["ip"]));
    let load_balancer = match Vec::from_iter(assigned.filter(|ip| !ip.is_empty())).join(",") {
        _ if spec["type"] != "LoadBalancer" => String::new(),
        ips if ips.is_empty() => text(&spec["loadBalancerIP"]).into_owned(),
        ips => ips,
    };
    let targets = items(&spec["ports"]).map(|port| {
        MetaLabels::of_address(&host, &port["port"])
            .fields("service_port_", port, &[("name", "name"), ("number", "port"), ("protocol", "protocol")])
            .fields("service_", spec, addresses)
            .set("service_loadbalancer_ip", &load_balancer)
            .set("service_type", &text(&spec["type"]))
            .build()
    });
    let mut object = Object::new(labels.build(), targets);
    if matches!(spec["ipFamilyPolicy"].as_str(), Some("PreferDualStack" | "RequireDualStack")) {
        object.primary_family = text(&spec["ipFamilies"][0]).into_owned();
    }
    object
}
