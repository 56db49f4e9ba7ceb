//! Scaleway: one target per instance or bare metal server. Private IPv4 comes before public IPv4, and that before IPv6.

use koios_config::StaticGroup;
use koios_http_client::api::{Api, Paging, Query, concurrently};
use koios_http_client::credentials::non_empty;
use koios_http_client::document::{Document, Index};
use serde_json::Value;

use crate::last_targets::LastTargets;
use crate::target::{Fields, MetaLabels, without_prefix_length};
use crate::{Provider, Result, Targets};

const PAGE_SIZE: usize = 100;

const INSTANCE_LABELS: &Fields = &[
    ("boot_type", "boot_type"),
    ("hostname", "hostname"),
    ("id", "id"),
    ("image_arch", "image.arch"),
    ("image_id", "image.id"),
    ("image_name", "image.name"),
    ("location_cluster_id", "location.cluster_id"),
    ("location_hypervisor_id", "location.hypervisor_id"),
    ("location_node_id", "location.node_id"),
    ("name", "name"),
    ("organization_id", "organization"),
    ("project_id", "project"),
    ("public_ipv6", "ipv6.address"),
    ("security_group_id", "security_group.id"),
    ("security_group_name", "security_group.name"),
    ("status", "state"),
    ("tags", "tags"),
    ("type", "commercial_type"),
    ("zone", "zone"),
];
const BARE_METAL_LABELS: &Fields = &[
    ("id", "id"),
    ("name", "name"),
    ("project_id", "project_id"),
    ("status", "status"),
    ("tags", "tags"),
    ("zone", "zone"),
];

async fn list(api: &Api<'_>, base: &str, name: &str, query: &Query<'_>) -> Result<Vec<Value>> {
    let size =
        (if base.starts_with("/instance") { "per_page" } else { "page_size" }, &*PAGE_SIZE.to_string());
    api.pages(&format!("{base}/{name}"), &[query, &[size]].concat(), name, Paging::FullPages(PAGE_SIZE)).await
}

pub(crate) async fn targets(provider: &Provider, last: &LastTargets<'_>) -> Targets {
    let config = &provider.config;
    let api = provider.api(config.text("api_url")).header("x-auth-token", provider.secret("secret_key")?);
    let base = format!("/{}/v1/zones/{}", config.text("role"), config.text("zone"));
    let (name, tags) = (("name", config.text("name_filter")), config.texts("tags_filter"));
    if config.text("role") == "instance" {
        let servers = list(&api, &base, "servers", &[name, ("tags", &tags.join(","))]).await?;
        let targets = concurrently(servers.iter().map(|server| async {
            let found = instance(&api, server, provider.port()).await.map(Vec::from_iter);
            Ok(last.part("__meta_scaleway_instance_id", &server.text("id"), found))
        }))
        .await?;
        return Ok(targets.into_iter().flatten().collect());
    }
    let query: Vec<_> = tags.into_iter().map(|tag| ("tags", tag)).chain([name]).collect();
    let servers = list(&api, &base, "servers", &query).await?;
    let offers = Index::by("id", list(&api, &base, "offers", &[]).await?);
    let systems = Index::by("id", list(&api, &base, "os", &[]).await?);
    let target = |server: &Value| {
        let [ipv4, ipv6] =
            ["IPv4", "IPv6"].map(|version| server.item_with("ips", "version", version).text("address"));
        let system = systems.get(&server.text("install.os_id"));
        let labels = MetaLabels::new("scaleway_baremetal")
            .fields(server, BARE_METAL_LABELS)
            .fields(system, &[("os_name", "name"), ("os_version", "version")])
            .set("type", offers.get(&server.text("offer_id")).text("name"))
            .set("public_ipv4", &ipv4)
            .set("public_ipv6", &ipv6);
        Some(labels.target(&non_empty(ipv4).or(non_empty(ipv6))?, provider.port()))
    };
    Ok(servers.iter().filter_map(target).collect())
}

async fn instance(api: &Api<'_>, server: &Value, port: u64) -> Result<Option<StaticGroup>> {
    let zone = server.text("zone");
    let region = zone.rsplit_once('-').map_or("", |(region, _)| region);
    let (mut private, public) =
        (server.first_text(&["private_ip"]), server.first_text(&["public_ip.address", "ipv6.address"]));
    // Addresses in private networks are known only to the address management.
    for interface in server.texts("private_nics", "id") {
        if private.is_some() || public.is_some() {
            break;
        }
        let query =
            [("resource_id", &*interface), ("resource_type", "instance_private_nic"), ("is_ipv6", "false")];
        let reply = api.get(&format!("/ipam/v1/regions/{region}/ips"), &query).await?;
        private = non_empty(without_prefix_length(&reply.page("ips", &[])?.text("ips.0.address")));
    }
    let (ipv6, ipv4): (Vec<_>, Vec<_>) =
        server.texts("public_ips", "address").into_iter().partition(|ip| ip.contains(':'));
    let labels = MetaLabels::new("scaleway_instance")
        .fields(server, INSTANCE_LABELS)
        .set("region", region)
        .set("private_ipv4", private.as_deref().unwrap_or_default())
        .set("public_ipv4", public.as_deref().filter(|ip| !ip.contains(':')).unwrap_or_default())
        .list("public_ipv4_addresses", &ipv4, ",")
        .list("public_ipv6_addresses", &ipv6, ",");
    Ok(private.or(public).map(|host| labels.target(&host, port)))
}
