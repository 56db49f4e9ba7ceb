//! Linode: one target per instance, at its first public IPv4 address.

use koios_http_client::api::{Api, Paging};
use koios_http_client::credentials::non_empty;
use koios_http_client::document::{Document, Index};
use serde_json::{Value, json};

use crate::target::{Fields, MetaLabels, without_prefix_length};
use crate::{Provider, Result, Targets};

const LABELS: &Fields = &[
    ("instance_id", "id"),
    ("instance_label", "label"),
    ("image", "image"),
    ("region", "region"),
    ("type", "type"),
    ("status", "status"),
    ("group", "group"),
    ("hypervisor", "hypervisor"),
    ("gpus", "specs.gpus|0"),
    ("specs_vcpus", "specs.vcpus|0"),
];

async fn list(api: &Api<'_>, path: &str) -> Result<Vec<Value>> {
    api.pages(path, &[("page_size", "500")], "data", Paging::PageCount("pages")).await
}

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let separator = provider.config.text("tag_separator");
    let filter =
        non_empty(provider.config.text("region")).map(|region| json!({ "region": region }).to_string());
    let api = provider.api("https://api.linode.com/v4").header("x-filter", filter.unwrap_or_default());
    let instances = list(&api, "/linode/instances").await?;
    let addresses = Index::by("address", list(&api, "/networking/ips").await?);
    let ranges = list(&api, "/networking/ipv6/ranges").await?;
    let target = |instance: &Value| {
        let mut extra: Vec<_> = instance.texts("ipv4", "").iter().map(|ip| addresses.get(ip)).collect();
        let mut first = |is_public: bool| {
            extra.iter().position(|ip| ip["public"] == is_public).map_or(&Value::Null, |i| extra.remove(i))
        };
        let (public, private) = (first(true), first(false));
        let extra: Vec<_> = extra.iter().filter_map(|ip| ip.first_text(&["address"])).collect();
        let ipv6 = without_prefix_length(&instance.text("ipv6")).to_owned();
        let routed = ranges.iter().filter(|range| range["route_target"] == ipv6);
        let routed: Vec<_> =
            routed.map(|range| format!("{}/{}", range.text("range"), range.text("prefix"))).collect();
        let mut labels = MetaLabels::new("linode")
            .fields(instance, LABELS)
            .set("backups", if instance.flag("backups.enabled") { "enabled" } else { "disabled" })
            .list("tags", &instance.texts("tags", ""), separator)
            .list("extra_ips", &extra, separator)
            .list("ipv6_ranges", &routed, separator);
        for (name, ip) in
            [("public_ipv4", public), ("private_ipv4", private), ("public_ipv6", addresses.get(&ipv6))]
        {
            let rdns = ip.first_text(&["rdns"]).filter(|rdns| rdns != "null").unwrap_or_default();
            labels = labels.set(name, ip.text("address")).set(&format!("{name}_rdns"), rdns);
        }
        for size in ["disk", "memory", "transfer"] {
            labels = labels.set(&format!("specs_{size}_bytes"), instance["specs"].number(size) << 20);
        }
        labels.target(&public.text("address"), provider.port())
    };
    Ok(instances.iter().filter(|instance| !instance.items("ipv4").is_empty()).map(target).collect())
}
