//! Objects of a small Kubernetes cluster, in the namespace `shop`.

use koios_cluster_tests::kubernetes::ApiServer;
use serde_json::{Value, json};

/// Adds metadata to the other fields of an object.
pub fn object(namespace: &str, name: &str, mut fields: Value) -> Value {
    fields["metadata"] = json!({ "name": name, "namespace": namespace, "uid": format!("uid-{name}"),
        "labels": { "app": name, "app.kubernetes.io/part-of": "store", "empty": "" },
        "annotations": { "example.com/note": "a \"ü\"" } });
    fields
}

pub fn owned_by(kind: &str, name: &str, mut object: Value) -> Value {
    object["metadata"]["ownerReferences"] =
        json!([{ "kind": "Other", "name": "x" }, { "kind": kind, "name": name, "controller": true }]);
    object
}

fn port(name: &str, number: u16) -> Value {
    json!({ "name": name, "port": number, "containerPort": number, "protocol": "TCP" })
}

/// A pod with one target.
pub fn small_pod(name: &str, ip: &str) -> Value {
    let fields = json!({
        "spec": { "nodeName": "worker", "containers": [{ "name": "app", "image": "app:1", "ports": [port("http", 80)] }] },
        "status": { "podIP": ip, "hostIP": "192.0.2.100", "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }],
            "containerStatuses": [{ "name": "app", "containerID": "containerd://1" }] },
    });
    owned_by("ReplicaSet", "web-5d", object("shop", name, fields))
}

/// A pod with three targets.
pub fn pod(name: &str, ip: &str) -> Value {
    let mut pod = small_pod(name, ip);
    pod["spec"]["containers"][0]["ports"] = json!([port("http", 80), port("admin", 81)]);
    pod["spec"]["initContainers"] = json!([{ "name": "setup", "image": "setup:1" }]);
    pod
}

pub fn service(name: &str, mut spec: Value) -> Value {
    spec["ports"] = json!([port("web", 8080)]);
    object("shop", name, json!({ "spec": spec }))
}

fn reference(pod: &str) -> Value {
    json!({ "kind": "Pod", "namespace": "shop", "name": pod })
}

pub fn slice(name: &str, family: &str, ip: &str) -> Value {
    let mut slice = object(
        "shop",
        name,
        json!({ "addressType": family,
        "ports": [{ "name": "web", "port": 80, "protocol": "TCP", "appProtocol": "http" }],
        "endpoints": [{ "addresses": [ip], "hostname": "h", "nodeName": "worker", "zone": "z1", "targetRef": reference("web-1"),
            "conditions": { "ready": true, "serving": true, "terminating": false } }] }),
    );
    slice["metadata"]["labels"]["kubernetes.io/service-name"] = "web".into();
    slice
}

pub fn fill(server: &ApiServer) {
    let addresses = [("Hostname", "worker"), ("InternalIP", "192.0.2.100"), ("InternalIP", "192.0.2.101")];
    let status = json!({ "addresses": addresses.map(|(kind, address)| json!({ "type": kind, "address": address })),
        "daemonEndpoints": { "kubeletEndpoint": { "Port": 10250 } }, "conditions": [{ "type": "DiskPressure", "status": "False" }] });
    server.put(
        "nodes",
        object("", "worker", json!({ "spec": { "providerID": "cloud://1" }, "status": status })),
    );
    server.put("nodes", object("", "without-address", json!({})));
    for (name, ip) in [("web-1", "192.0.2.1"), ("web-2", "192.0.2.2"), ("pending", "")] {
        server.put("pods", pod(name, ip));
    }
    let mut other = small_pod("other", "2001:db8::1");
    other["metadata"] = json!({ "name": "other", "namespace": "lab" });
    other["status"]["conditions"].take();
    server.put("pods", other);
    server.put("services", service("web", json!({ "type": "ClusterIP", "clusterIP": "192.0.2.50" })));
    server
        .put("services", service("outside", json!({ "type": "ExternalName", "externalName": "db.example" })));
    let subset = json!({ "ports": [port("web", 80)],
        "addresses": [{ "ip": "192.0.2.1", "hostname": "h", "nodeName": "worker", "targetRef": reference("web-1") },
            { "ip": "192.0.2.100", "targetRef": { "kind": "Node", "name": "worker" } }],
        "notReadyAddresses": [{ "ip": "192.0.2.2", "targetRef": reference("web-2") }] });
    server.put("endpoints", object("shop", "web", json!({ "subsets": [subset] })));
    server.put("endpointslices", slice("web", "IPv4", "192.0.2.1"));
    let rules = json!([{ "host": "a.shop.example", "http": { "paths": [{ "path": "/cart" }, {}] } }, { "host": "a.b.shop.example" }]);
    let spec =
        json!({ "ingressClassName": "edge", "tls": [{ "hosts": ["*.shop.example"] }], "rules": rules });
    server.put("ingresses", object("shop", "web", json!({ "spec": spec })));
}
