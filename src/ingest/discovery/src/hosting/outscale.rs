//! Outscale: one target per virtual machine, at its private address, else at its public one.

use koios_http_client::api::Cursor;
use koios_http_client::aws::{Credentials, Signature};
use koios_http_client::credentials::non_empty;
use koios_http_client::document::Document;
use serde_json::json;

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Targets};

const LABELS: &Fields = &[
    ("instance_id", "VmId"),
    ("state", "State"),
    ("subregion", "Placement.SubregionName"),
    ("private_ip", "PrivateIp"),
    ("public_ip", "PublicIp"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let config = &provider.config;
    let region = config.text("region");
    let default = || format!("https://api.{region}.outscale.com/api/v1");
    let api = provider.api(non_empty(config.text("endpoint")).unwrap_or_else(default));
    let credentials = Credentials {
        key_id: config.text("access_key").into(),
        secret: provider.secret("secret_key")?,
        session_token: None,
    };
    let signature = Signature { credentials, region, service: "oapi", now_ms: provider.clock.now_ms() };
    let (mut targets, mut cursor, mut body) = (Vec::new(), Cursor::default(), json!({}));
    loop {
        let page =
            api.send(signature.signed(api.post("/ReadVms").await?.json(&body))?).await?.page("Vms", &[])?;
        for vm in page.items("Vms") {
            let Some(host) = vm.first_text(&["PrivateIp", "PublicIp"]) else { continue };
            let labels = MetaLabels::new("outscale_vm").set("region", region).fields(vm, LABELS);
            let labels = labels.pairs("tag_", vm.items("Tags"), "Key", "Value");
            targets.push(labels.target(&host, provider.port()));
        }
        if !cursor.advance(page.text("NextPageToken"))? {
            return Ok(targets);
        }
        body = json!({ "NextPageToken": cursor.token });
    }
}
