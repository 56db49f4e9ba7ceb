//! Eureka: one target per instance of an application. `instance` is the id of the instance.

use koios_config::StaticGroup;
use koios_http_client::document::Document;
use serde_json::Value;

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Targets};

const LABELS: &Fields = &[
    ("instance_id", "instanceId"),
    ("instance_hostname", "hostName"),
    ("instance_homepage_url", "homePageUrl"),
    ("instance_statuspage_url", "statusPageUrl"),
    ("instance_healthcheck_url", "healthCheckUrl"),
    ("instance_ip_addr", "ipAddr"),
    ("instance_vip_address", "vipAddress"),
    ("instance_secure_vip_address", "secureVipAddress"),
    ("instance_status", "status"),
    ("instance_port", "port"),
    ("instance_secure_port", "securePort"),
    ("instance_datacenterinfo_name", "dataCenterInfo.name"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let api = provider.api(provider.config.text("server")).header("accept", "application/xml");
    let answer = api.get("/apps", &[]).await?.xml("applications")?;
    let applications = answer.items("application").iter();
    Ok(applications
        .flat_map(|app| app.items("instance").iter().map(|instance| target(app, instance)))
        .collect())
}

fn target(application: &Value, instance: &Value) -> StaticGroup {
    let mut labels = MetaLabels::new("eureka_app")
        .set("name", application.text("name"))
        .fields(instance, LABELS)
        .set("instance_country_id", instance.number("countryId"))
        .plain("instance", instance.text("instanceId"));
    for (prefix, path) in [("metadata", "metadata"), ("datacenterinfo_metadata", "dataCenterInfo.metadata")] {
        for (name, value) in
            instance.entries(path).into_iter().filter(|(name, _)| !name.starts_with(['@', '#']))
        {
            labels = labels.set(&format!("instance_{prefix}_{name}"), value.text(""));
        }
    }
    for (name, port) in [("port", &instance["port"]), ("secure_port", &instance["securePort"])] {
        if !port.is_null() {
            labels = labels.set(&format!("instance_{name}_enabled"), port.flag("@enabled"));
        }
    }
    let port = if instance["port"].is_null() { 80 } else { instance.number("port") };
    labels.target(&instance.text("hostName"), port)
}
