//! Vultr: one target per instance, at its main address.

use koios_http_client::api::Paging;
use koios_http_client::document::Document;
use serde_json::Value;

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Targets};

const LABELS: &Fields = &[
    ("id", "id"),
    ("label", "label"),
    ("os", "os"),
    ("os_id", "os_id|0"),
    ("region", "region"),
    ("plan", "plan"),
    ("main_ip", "main_ip"),
    ("internal_ip", "internal_ip"),
    ("main_ipv6", "v6_main_ip"),
    ("features", "features"),
    ("tags", "tags"),
    ("hostname", "hostname"),
    ("server_status", "server_status"),
    ("vcpu_count", "vcpu_count|0"),
    ("ram_mb", "ram|0"),
    ("disk_gb", "disk|0"),
    ("allowed_bandwidth_gb", "allowed_bandwidth|0"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let (api, paging) =
        (provider.api("https://api.vultr.com/v2"), Paging::Token("meta.links.next", "cursor"));
    let instances = api.pages("/instances", &[("per_page", "100")], "instances", paging).await?;
    let target = |instance: &Value| {
        MetaLabels::new("vultr_instance")
            .fields(instance, LABELS)
            .target(&instance.text("main_ip"), provider.port())
    };
    Ok(instances.iter().map(target).collect())
}
