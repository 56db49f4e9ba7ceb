//! A pod has a target for each port of its containers and init containers, and one for each container without ports.

use serde_json::Value;

use crate::labels::{MetaLabels, items, text};
use crate::object::Object;

pub(super) fn reduce(mut labels: MetaLabels, pod: &Value) -> Object {
    let (spec, status) = (&pod["spec"], &pod["status"]);
    let ready = items(&status["conditions"]).find(|condition| condition["type"] == "Ready");
    labels
        .fields("pod_", status, &[("ip", "podIP"), ("host_ip", "hostIP"), ("phase", "phase")])
        .fields("pod_controller_", super::controller(pod), &[("kind", "kind"), ("name", "name")])
        .set("pod_node_name", &text(&spec["nodeName"]))
        .set("pod_uid", &text(&pod["metadata"]["uid"]))
        .set("pod_ready", &ready.map_or("unknown".into(), |c| text(&c["status"])).to_lowercase());
    let mut targets = Vec::new();
    for (containers, states, is_init) in
        [("containers", "containerStatuses", "false"), ("initContainers", "initContainerStatuses", "true")]
    {
        for container in items(&spec[containers]) {
            let state = items(&status[states]).find(|state| state["name"] == container["name"]);
            let no_port = (items(&container["ports"]).len() == 0).then_some(&Value::Null);
            targets.extend(items(&container["ports"]).chain(no_port).map(|port| {
                let of_port = [("name", "name"), ("number", "containerPort"), ("protocol", "protocol")];
                MetaLabels::of_address(&text(&status["podIP"]), &port["containerPort"])
                    .fields("pod_container_", container, &[("name", "name"), ("image", "image")])
                    .fields("pod_container_", state.unwrap_or(&Value::Null), &[("id", "containerID")])
                    .fields("pod_container_port_", port, &of_port)
                    .set("pod_container_init", is_init)
                    .build()
            }));
        }
    }
    Object::new(labels.build(), targets)
}
