//! Kuma: one target per data plane proxy, from the monitoring assignments of the control plane (xDS over HTTP).

use std::time::Duration;

use koios_http_client::credentials::non_empty;
use koios_http_client::document::Document;
use serde_json::json;

use crate::target::MetaLabels;
use crate::{Provider, Targets};

const RESOURCE_TYPE: &str = "type.googleapis.com/kuma.observability.v1.MonitoringAssignment";

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let config = &provider.config;
    let api =
        provider.api(config.text("server")).timeout(Duration::from_millis(config.number("fetch_timeout")));
    // Prometheus prefers its host name. Here any node may ask, and all must get the same assignments.
    let id = non_empty(config.text("client_id")).unwrap_or_else(|| "prometheus".into());
    // A request without a version is answered at once, with all assignments.
    let request = api.post("/v3/discovery:monitoringassignments").await?;
    let body = json!({ "node": { "id": id }, "type_url": RESOURCE_TYPE });
    let answer = api
        .send(request.json(&body))
        .await?
        .page("resources", &[("typeUrl", RESOURCE_TYPE), ("type_url", RESOURCE_TYPE)])?;
    let mut targets = Vec::new();
    for assignment in answer.items("resources") {
        for proxy in assignment.items("targets") {
            let path = proxy.first_text(&["metricsPath", "metrics_path"]).unwrap_or_default();
            let labels = MetaLabels::new("kuma")
                .fields(proxy, &[("dataplane", "name"), ("label_*", "labels")])
                .fields(assignment, &[("mesh", "mesh"), ("service", "service"), ("label_*", "labels")])
                .plain("instance", proxy.text("name"))
                .plain("__scheme__", proxy.text("scheme"))
                .plain("__metrics_path__", path);
            targets.push(labels.target_at(proxy.text("address")));
        }
    }
    Ok(targets)
}
