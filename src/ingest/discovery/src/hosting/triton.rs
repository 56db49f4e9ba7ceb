//! Triton: one target per container or compute node, at its name in the Container Monitor.

use koios_http_client::document::Document;
use serde_json::Value;

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Targets};

const CONTAINER_LABELS: &Fields = &[
    ("machine_alias", "vm_alias"),
    ("machine_brand", "vm_brand"),
    ("machine_image", "vm_image_uuid"),
    ("server_id", "server_uuid"),
    ("groups", "groups"),
];
const NODE_LABELS: &Fields = &[("machine_alias", "server_hostname")];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let (config, port) = (&provider.config, provider.port());
    let (path, list, id, fields) = match config.text("role") {
        "cn" => ("/gz/discover", "cns", "server_uuid", NODE_LABELS),
        _ => ("/discover", "containers", "vm_uuid", CONTAINER_LABELS),
    };
    let api =
        provider.api(format!("https://{}:{port}/v{}", config.text("endpoint"), config.number("version")));
    let answer = api.get(path, &[("groups", &config.texts("groups").join(","))]).await?.page(list, &[])?;
    let target = |machine: &Value| {
        let host = format!("{}.{}", machine.text(id), config.text("dns_suffix"));
        MetaLabels::new("triton")
            .set("machine_id", machine.text(id))
            .fields(machine, fields)
            .target(&host, port)
    };
    Ok(answer.items(list).iter().map(target).collect())
}
