//! DigitalOcean: one target per droplet at its public IPv4 address, or per managed database.

use koios_config::StaticGroup;
use koios_http_client::api::Paging;
use koios_http_client::document::Document;
use serde_json::Value;

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Targets};

const PAGE_SIZE: usize = 200;

const DROPLET_LABELS: &Fields = &[
    ("droplet_id", "id"),
    ("droplet_name", "name"),
    ("image", "image.slug"),
    ("image_name", "image.name"),
    ("region", "region.slug"),
    ("size", "size_slug"),
    ("status", "status"),
    ("vpc", "vpc_uuid"),
    ("features", "features"),
    ("tags", "tags"),
];
const DATABASE_LABELS: &Fields = &[
    ("id", "id"),
    ("name", "name"),
    ("engine", "engine"),
    ("version", "version"),
    ("status", "status"),
    ("region", "region"),
    ("size", "size"),
    ("num_nodes", "num_nodes|0"),
    ("host", "connection.host"),
    ("private_host", "private_connection.host"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let (api, size) = (provider.api("https://api.digitalocean.com/v2"), PAGE_SIZE.to_string());
    let query = [("per_page", &*size)];
    if provider.config.text("role") == "databases" {
        let databases = api.pages("/databases", &query, "databases", Paging::FullPages(PAGE_SIZE)).await?;
        return Ok(databases.iter().filter_map(|d| database(d, provider.port())).collect());
    }
    let droplets = api.pages("/droplets", &query, "droplets", Paging::Link("links.pages.next")).await?;
    let with_address = droplets.iter().filter(|d| !d.items("networks.v4").is_empty());
    Ok(with_address.map(|d| droplet(d, provider.port())).collect())
}

fn droplet(droplet: &Value, port: u64) -> StaticGroup {
    let address = |family, kind| droplet["networks"].item_with(family, "type", kind).text("ip_address");
    MetaLabels::new("digitalocean")
        .fields(droplet, DROPLET_LABELS)
        .set("private_ipv4", address("v4", "private"))
        .set("public_ipv4", address("v4", "public"))
        .set("public_ipv6", address("v6", "public"))
        .target(&address("v4", "public"), port)
}

fn database(database: &Value, port: u64) -> Option<StaticGroup> {
    let labels = MetaLabels::new("digitalocean_db").fields(database, DATABASE_LABELS);
    let labels = database.texts("tags", "").iter().fold(labels, |labels, tag| {
        labels.plain(&format!("__meta_digitalocean_db_tag_{tag}"), "true".into())
    });
    Some(labels.target(&database.first_text(&["private_connection.host", "connection.host"])?, port))
}
