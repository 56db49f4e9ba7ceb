//! IONOS Cloud: one target per server of a data center that has an address.

use std::collections::BTreeMap;

use koios_http_client::api::Paging;
use koios_http_client::document::Document;
use serde_json::Value;

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Targets};

const LABELS: &Fields = &[
    ("id", "id"),
    ("lifecycle", "metadata.state"),
    ("availability_zone", "properties.availabilityZone"),
    ("boot_cdrom_id", "properties.bootCdrom.id"),
    ("boot_volume_id", "properties.bootVolume.id"),
    ("boot_image_id", "entities.volumes.items.0.properties.image"),
    ("cpu_family", "properties.cpuFamily"),
    ("name", "properties.name"),
    ("state", "properties.vmState"),
    ("type", "properties.type"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let collection = format!("{}/servers", provider.config.text("datacenter_id"));
    let api =
        provider.api("https://api.ionos.com/cloudapi/v6/datacenters").list_marks(&[("type", "collection")]);
    let servers =
        api.pages(&format!("/{collection}"), &[("depth", "3")], "items", Paging::Link("_links.next")).await?;
    let target = |server: &Value| {
        let (mut all, mut by_interface) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        // Prometheus lists the addresses of the last interface first.
        for interface in server.items("entities.nics.items").iter().rev() {
            let name = interface.first_text(&["properties.name"]).unwrap_or_else(|| "unnamed".into());
            by_interface.entry(name).or_default().extend(interface.texts("properties.ips", ""));
            all.extend(interface.texts("properties.ips", ""));
        }
        let labels = MetaLabels::new("ionos_server")
            .fields(server, LABELS)
            .set("servers_id", &collection)
            .list("ip", &all, ",");
        let labels = by_interface
            .iter()
            .fold(labels, |labels, (name, ips)| labels.list(&format!("nic_ip_{name}"), ips, ","));
        Some(labels.target(all.first()?, provider.port()))
    };
    Ok(servers.iter().filter_map(target).collect())
}
