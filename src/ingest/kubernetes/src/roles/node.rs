//! A node has one target, its kubelet.

use koios_model::Labels;
use serde_json::Value;

use crate::labels::{MetaLabels, items, merge, sanitize, text};
use crate::object::Object;

/// The first of these that a node has is its address.
const ADDRESS_TYPES: [&str; 6] =
    ["InternalIP", "InternalDNS", "ExternalIP", "ExternalDNS", "LegacyHostIP", "Hostname"];

/// Provider and conditions are labels of the target, because `attach_metadata` does not give them to pods.
pub(super) fn reduce(labels: MetaLabels, node: &Value) -> Object {
    let status = &node["status"];
    let preferred =
        ADDRESS_TYPES.iter().find_map(|kind| items(&status["addresses"]).find(|a| a["type"] == *kind));
    let target = preferred.map(|preferred| {
        let port = status["daemonEndpoints"]["kubeletEndpoint"]["Port"].as_u64().unwrap_or(0);
        let mut target = MetaLabels::of_address(&text(&preferred["address"]), &port.into());
        target.set("node_provider_id", &text(&node["spec"]["providerID"]));
        // Backwards, so that the first address of each type stays.
        for address in items(&status["addresses"]).rev() {
            let kind = sanitize(&text(&address["type"]));
            target.set(&format!("node_address_{kind}"), &text(&address["address"]));
        }
        for condition in items(&status["conditions"]) {
            let [kind, state] = ["type", "status"].map(|field| text(&condition[field]).to_lowercase());
            target.set(&format!("node_condition_{}", sanitize(&kind)), &state);
        }
        merge([&target.build(), &Labels::from_pairs([("instance", text(&node["metadata"]["name"]))])])
    });
    Object::new(labels.build(), target)
}
