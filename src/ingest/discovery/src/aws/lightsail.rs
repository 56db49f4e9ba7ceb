//! Lightsail: one target per instance, at its private address.

use koios_http_client::api::Cursor;
use koios_http_client::document::Document;
use serde_json::json;

use super::Service;
use crate::target::{Fields, MetaLabels};
use crate::{Provider, Targets};

const LABELS: &Fields = &[
    ("availability_zone", "location.availabilityZone"),
    ("blueprint_id", "blueprintId"),
    ("bundle_id", "bundleId"),
    ("instance_name", "name"),
    ("instance_state", "state.name"),
    ("instance_support_code", "supportCode"),
    ("ipv6_addresses", "ipv6Addresses"),
    ("private_ip", "privateIpAddress"),
    ("public_ip", "publicIpAddress"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let service = Service::of(provider, "lightsail").await?;
    let (mut targets, mut cursor, mut body) = (Vec::new(), Cursor::default(), json!({}));
    loop {
        let page =
            service.json_call("Lightsail_20161128.GetInstances", &body).await?.page("instances", &[])?;
        for instance in page.items("instances") {
            let labels = MetaLabels::new("lightsail")
                .set("region", service.region)
                .fields(instance, LABELS)
                .pairs("tag_", instance.items("tags"), "key", "value");
            let host = instance.first_text(&["privateIpAddress"]);
            targets.extend(host.map(|host| labels.target(&host, provider.port())));
        }
        if !cursor.advance(page.text("nextPageToken"))? {
            return Ok(targets);
        }
        body = json!({ "pageToken": cursor.token });
    }
}
