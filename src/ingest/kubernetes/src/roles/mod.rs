//! Reduces the JSON of an object to the labels of Prometheus 3.14. All other fields are dropped at once, so a change
//! of them is no change here.

mod endpoints;
mod ingress;
mod node;
mod pod;
mod service;

use serde_json::Value;

use crate::labels::{MetaLabels, items, text};
use crate::object::{Object, object_key};
use crate::scope::Resource;

/// The key of an object and what is kept of it.
pub(crate) fn reduce(resource: Resource, json: &Value) -> (String, Object) {
    let mut labels = MetaLabels::of_object(resource.name(), json);
    labels.set("namespace", &text(&json["metadata"]["namespace"]));
    let object = match resource {
        Resource::Node => node::reduce(labels, json),
        Resource::Pod => pod::reduce(labels, json),
        Resource::Service => service::reduce(labels, json),
        Resource::Endpoints => endpoints::reduce(labels, json),
        Resource::EndpointSlice => endpoints::reduce_slice(labels, json),
        Resource::Ingress => ingress::reduce(labels, json),
        Resource::Namespace => Object::new(labels.set("namespace_name", "").build(), []),
        Resource::ReplicaSet => owner(json, "Deployment", "pod_deployment_name"),
        Resource::Job => owner(json, "CronJob", "pod_cronjob_name"),
        Resource::PrometheusRule
        | Resource::ServiceMonitor
        | Resource::PodMonitor
        | Resource::Probe
        | Resource::ScrapeConfig => Object { spec: json["spec"].to_string(), ..Object::default() },
    };
    (object_key(&json["metadata"]), object)
}

fn controller(json: &Value) -> &Value {
    items(&json["metadata"]["ownerReferences"])
        .find(|owner| owner["controller"] == true)
        .unwrap_or(&Value::Null)
}

/// Only the name of the controller, if that is a `kind`.
fn owner(json: &Value, kind: &str, label: &str) -> Object {
    let name = Some(controller(json)).filter(|owner| owner["kind"] == kind).map(|owner| text(&owner["name"]));
    Object::new(MetaLabels::default().set(label, &name.unwrap_or_default()).build(), [])
}
