//! OpenStack: one target per fixed address of an instance, per hypervisor, or per load balancer with a listener for
//! Prometheus.

mod keystone;

use std::collections::{HashMap, HashSet};

use koios_http_client::document::{Document, Index};
use serde_json::Value;

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Targets};
use keystone::Session;

const INSTANCE_LABELS: &Fields = &[
    ("instance_id", "id"),
    ("instance_name", "name"),
    ("instance_status", "status"),
    ("instance_image", "image.id"),
    ("project_id", "tenant_id"),
    ("user_id", "user_id"),
    ("tag_*", "metadata"),
];
const HYPERVISOR_LABELS: &Fields = &[
    ("id", "id"),
    ("host_ip", "host_ip"),
    ("hostname", "hypervisor_hostname"),
    ("state", "state"),
    ("status", "status"),
    ("type", "hypervisor_type"),
];
const LOAD_BALANCER_LABELS: &Fields = &[
    ("loadbalancer_id", "id"),
    ("loadbalancer_name", "name"),
    ("loadbalancer_operating_status", "operating_status"),
    ("loadbalancer_provisioning_status", "provisioning_status"),
    ("loadbalancer_availability_zone", "availability_zone"),
    ("loadbalancer_vip", "vip_address"),
    ("loadbalancer_provider", "provider"),
    ("project_id", "project_id"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let session = Session::open(provider).await?;
    match provider.config.text("role") {
        "instance" => instances(provider, &session).await,
        "loadbalancer" => load_balancers(&session).await,
        _ => {
            let hypervisors = session.list("compute", "/os-hypervisors/detail", &[], "hypervisors").await?;
            let target = |h: &Value| {
                MetaLabels::new("openstack_hypervisor")
                    .fields(h, HYPERVISOR_LABELS)
                    .target(&h.text("host_ip"), provider.port())
            };
            Ok(hypervisors.iter().map(target).collect())
        }
    }
}

async fn instances(provider: &Provider, session: &Session<'_>) -> Targets {
    let fields = [("fields", "id"), ("fields", "device_id")];
    let ports = Index::by("id", session.list("network", "/v2.0/ports", &fields, "ports").await?);
    let mut public_by_fixed = HashMap::new();
    for ip in session.list("network", "/v2.0/floatingips", &[], "floatingips").await? {
        if let Some(instance) = ports.get(&ip.text("port_id")).first_text(&["device_id"]) {
            public_by_fixed.insert((instance, ip.text("fixed_ip_address")), ip.text("floating_ip_address"));
        }
    }
    let floating: HashSet<&String> = public_by_fixed.values().collect();
    let query = [("all_tenants", if provider.config.flag("all_tenants") { "true" } else { "" })];
    let mut targets = Vec::new();
    for server in session.list("compute", "/servers/detail", &query, "servers").await? {
        let Some(flavor) = server.first_text(&["flavor.original_name", "flavor.id"]) else { continue };
        let labels =
            MetaLabels::new("openstack").fields(&server, INSTANCE_LABELS).set("instance_flavor", flavor);
        for (pool, addresses) in server.entries("addresses") {
            for ip in
                addresses.texts("", "addr").into_iter().filter(|ip| !ip.is_empty() && !floating.contains(ip))
            {
                let public = public_by_fixed.get(&(server.text("id"), ip.clone())).map_or("", String::as_str);
                let labels =
                    labels.clone().set("address_pool", pool).set("private_ip", &ip).set("public_ip", public);
                targets.push(labels.target(&ip, provider.port()));
            }
        }
    }
    Ok(targets)
}

async fn load_balancers(session: &Session<'_>) -> Targets {
    let balancers = session.list("load-balancer", "/v2.0/lbaas/loadbalancers", &[], "loadbalancers").await?;
    let listeners = session.list("load-balancer", "/v2.0/lbaas/listeners", &[], "listeners").await?;
    let floating =
        Index::by("port_id", session.list("network", "/v2.0/floatingips", &[], "floatingips").await?);
    // In reverse, so that the first listener of a load balancer stays.
    let listeners = listeners.into_iter().rev().filter(|l| l["protocol"] == "PROMETHEUS");
    let listeners = Index::by("loadbalancers.0.id", listeners.collect());
    let target = |balancer: &Value| {
        let port = listeners.get(&balancer.text("id")).first_text(&["protocol_port"])?;
        let public = floating.get(&balancer.text("vip_port_id"));
        let labels = MetaLabels::new("openstack")
            .fields(balancer, LOAD_BALANCER_LABELS)
            .set("loadbalancer_tags", balancer.texts("tags", "").join(","))
            .set("loadbalancer_floating_ip", public.text("floating_ip_address"));
        Some(labels.target(&balancer.text("vip_address"), port))
    };
    Ok(balancers.iter().filter_map(target).collect())
}
