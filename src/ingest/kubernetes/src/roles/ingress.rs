//! An ingress has a target for each path of each rule.

use serde_json::Value;

use crate::labels::{MetaLabels, items, text};
use crate::object::Object;

pub(super) fn reduce(mut labels: MetaLabels, ingress: &Value) -> Object {
    let spec = &ingress["spec"];
    let mut targets = Vec::new();
    for rule in items(&spec["rules"]) {
        let host = text(&rule["host"]);
        let has_tls =
            items(&spec["tls"]).flat_map(|tls| items(&tls["hosts"])).any(|h| covers(&text(h), &host));
        let no_path = rule["http"].is_null().then_some(&Value::Null);
        targets.extend(items(&rule["http"]["paths"]).chain(no_path).map(|path| {
            MetaLabels::of_address(&host, &Value::Null)
                .set("ingress_scheme", if has_tls { "https" } else { "http" })
                .set("ingress_host", &host)
                .set("ingress_path", path["path"].as_str().filter(|path| !path.is_empty()).unwrap_or("/"))
                .build()
        }));
    }
    Object::new(labels.set("ingress_class_name", &text(&spec["ingressClassName"])).build(), targets)
}

/// A wildcard stands for exactly one part of a name.
fn covers(pattern: &str, host: &str) -> bool {
    pattern == host
        || host.split_once('.').is_some_and(|(_, domain)| pattern.strip_prefix("*.") == Some(domain))
}
