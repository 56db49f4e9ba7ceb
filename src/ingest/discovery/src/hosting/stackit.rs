//! STACKIT: one target per server, at its first public address, else at its first private one.

use koios_config::{JwtGrant, Secret, SecretSource};
use koios_http_client::credentials::{Token, env, non_empty, parse_json, read_file};
use koios_http_client::document::Document;
use serde_json::{Map, Value};

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Result, Targets};

const LABELS: &Fields = &[
    ("id", "id"),
    ("name", "name"),
    ("availability_zone", "availabilityZone"),
    ("status", "status"),
    ("power_status", "powerStatus"),
    ("type", "machineType"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let config = &provider.config;
    let url = non_empty(config.text("endpoint"))
        .unwrap_or_else(|| format!("https://iaas.api.{}.stackit.cloud", config.text("region")));
    let mut api = provider.api(url);
    if config.secret("service_account_key").is_some() {
        api = api.header("authorization", provider.token.get_or(login(provider)).await?);
    }
    let path = format!("/v1/projects/{}/servers", config.text("project"));
    let answer = api.get(&path, &[("details", "true")]).await?.page("items", &[])?;
    let target = |server: &Value| {
        let first = |field| server.texts("nics", field).into_iter().find_map(non_empty);
        let texts = server.entries("labels").into_iter().filter(|(_, value)| value.is_string());
        let texts = Value::from_iter(texts.map(|(name, value)| (name.clone(), value.clone())));
        let with_ipv4 =
            Vec::from_iter(server.items("nics").iter().filter(|nic| !nic.text("ipv4").is_empty()).cloned());
        let labels = MetaLabels::new("stackit")
            .set("project", config.text("project"))
            .fields(server, LABELS)
            .fields(&texts, &[("label_*", "")])
            .present("labelpresent_", &texts)
            .pairs("private_ipv4_", &with_ipv4, "networkName", "ipv4")
            .set("public_ipv4", first("publicIp").unwrap_or_default());
        Some(labels.target(&first("publicIp").or(first("ipv4"))?, provider.port()))
    };
    Ok(answer.items("items").iter().filter_map(target).collect())
}

async fn login(provider: &Provider) -> Result<Token> {
    let account = parse_json(&provider.secret("service_account_key")?, "the service account key")?;
    let account = &account["credentials"];
    let key = private_key(provider)?.or_else(|| account.first_text(&["privateKey"]));
    let key = key.ok_or("the service account has no private key: set `private_key_path`")?;
    let jwt = JwtGrant {
        key: Some(SecretSource::Inline(Secret::new(key))),
        key_id: account.first_text(&["kid"]),
        algorithm: "RS512",
        issuer: account.first_text(&["iss"]),
        audience: account.first_text(&["aud"]),
        claims: Map::new(),
    };
    let url = env("STACKIT_TOKEN_BASEURL")
        .unwrap_or_else(|| "https://service-account.api.stackit.cloud/token".into());
    provider.tokens().by_jwt(&url, account.text("sub"), jwt).await
}

/// From the configuration, the environment or the credentials file.
fn private_key(provider: &Provider) -> Result<Option<String>> {
    let file = non_empty(provider.secret("credentials_file_path")?)
        .map(|text| parse_json(&text, "the credentials file"));
    let file = file.transpose()?.unwrap_or_default();
    let get = |name| env(name).or_else(|| file.first_text(&[name]));
    match non_empty(provider.secret("private_key")?).or_else(|| get("STACKIT_PRIVATE_KEY")) {
        None => get("STACKIT_PRIVATE_KEY_PATH").map(|path| read_file(&path)).transpose(),
        key => Ok(key),
    }
}
