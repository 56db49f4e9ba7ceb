//! Google Compute Engine: one target per instance, at the address of its first interface.
//!
//! Logs in with the application default credentials: a JSON file, else the service account of the host.

use std::path::Path;

use koios_client::api::{Api, Paging};
use koios_client::credentials::{Token, env, in_home, metadata_client, parse_json, read_file};
use koios_client::document::Document;
use koios_client::google::{ExternalAccount, LIFETIME_S, PLATFORM_SCOPE, impersonate};
use koios_config::{JwtGrant, Secret, SecretSource};
use serde_json::{Value, json};

use crate::target::{Fields, MetaLabels};
use crate::{Provider, Result, Targets};

const SCOPE: &str = "https://www.googleapis.com/auth/compute.readonly";
/// Lifetime of a federated token for which the server states none.
const UNSTATED_LIFETIME_S: u64 = 60;

const LABELS: &Fields = &[
    ("instance_id", "id"),
    ("instance_name", "name"),
    ("instance_status", "status"),
    ("machine_type", "machineType"),
    ("zone", "zone"),
    ("label_*", "labels"),
    ("network", "networkInterfaces.0.network"),
    ("subnetwork", "networkInterfaces.0.subnetwork"),
    ("private_ip", "networkInterfaces.0.networkIP"),
];

pub(crate) async fn targets(provider: &Provider) -> Targets {
    let config = &provider.config;
    let token = provider.token.get_or(login(provider)).await?;
    let api = provider.api("https://compute.googleapis.com/compute/v1").header("authorization", token);
    let api = api.list_marks(&[("kind", "compute#instanceList")]);
    let path = format!("/projects/{}/zones/{}/instances", config.text("project"), config.text("zone"));
    let paging = Paging::Token("nextPageToken", "pageToken");
    let instances = api.pages(&path, &[("filter", config.text("filter"))], "items", paging).await?;
    let target = |instance: &Value| {
        let interfaces = instance.items("networkInterfaces");
        let access = Some(instance.at("networkInterfaces.0.accessConfigs.0"))
            .filter(|a| a["type"] == "ONE_TO_ONE_NAT");
        let labels = MetaLabels::new("gce")
            .set("public_ip", access.map(|access| access.text("natIP")).unwrap_or_default())
            .set("project", config.text("project"))
            .fields(instance, LABELS)
            .list("tags", &instance.texts("tags.items", ""), config.text("tag_separator"))
            .pairs("interface_ipv4_", interfaces, "name", "networkIP")
            .pairs("metadata_", instance.items("metadata.items"), "key", "value");
        Some(labels.target(&interfaces.first()?.text("networkIP"), provider.port()))
    };
    Ok(instances.iter().filter_map(target).collect())
}

async fn login(provider: &Provider) -> Result<Token> {
    let of_gcloud = Some(in_home(".config/gcloud/application_default_credentials.json"))
        .filter(|path| Path::new(path).exists());
    let Some(path) = env("GOOGLE_APPLICATION_CREDENTIALS").or(of_gcloud) else {
        let fix =
            "no Google credentials: set GOOGLE_APPLICATION_CREDENTIALS, or give the host a service account";
        return token_of_host(provider).await.map_err(|why| format!("{fix} ({why})").into());
    };
    let file = parse_json(&read_file(&path)?, &path)?;
    let Some(url) = file.first_text(&["service_account_impersonation_url"]) else {
        return token_of_file(provider, &file, SCOPE).await;
    };
    let source = file.get("source_credentials").unwrap_or(&file);
    let (authorization, _) = token_of_file(provider, source, PLATFORM_SCOPE).await?;
    let body = json!({ "scope": [SCOPE], "delegates": file.items("delegates") });
    let token = impersonate(provider, &url, &authorization, &body).await.map_err(|e| e.to_string())?;
    Ok((format!("Bearer {token}"), LIFETIME_S))
}

async fn token_of_host(provider: &Provider) -> Result<Token> {
    let client = metadata_client(&provider.clock);
    let host = env("GCE_METADATA_HOST").unwrap_or_else(|| "169.254.169.254".into());
    let api =
        Api::new(&client, format!("http://{host}/computeMetadata/v1")).header("metadata-flavor", "Google");
    api.get("/instance/service-accounts/default/token", &[("scopes", SCOPE)]).await?.token()
}

async fn token_of_file(provider: &Provider, file: &Value, scope: &str) -> Result<Token> {
    let url = &file
        .first_text(&["token_uri", "token_url"])
        .unwrap_or_else(|| "https://oauth2.googleapis.com/token".into());
    let field = |name: &'static str| (name, file[name].as_str().unwrap_or_default());
    match &*file.text("type") {
        "service_account" => {
            let jwt = JwtGrant {
                key: Some(SecretSource::Inline(Secret::new(file.text("private_key")))),
                key_id: file.first_text(&["private_key_id"]),
                algorithm: "RS256",
                issuer: None,
                audience: None,
                claims: [("scope".to_owned(), scope.into())].into_iter().collect(),
            };
            provider.token_by_jwt(url, file.text("client_email"), jwt).await
        }
        "authorized_user" => {
            let mut fields = vec![("grant_type", "refresh_token")];
            fields.extend(["refresh_token", "client_id", "client_secret"].map(field));
            provider.token_by_form(url, &fields).await
        }
        "external_account" => {
            // Unlike a bucket, discovery accepts a file without these fields.
            let mut complete = file.clone();
            complete["token_url"] = url.as_str().into();
            for name in ["audience", "subject_token_type"] {
                complete[name] = file.text(name).into();
            }
            let account = ExternalAccount::parse(complete).map_err(|e| format!("external_account: {e}"))?;
            let (token, lifetime) = account.exchange(provider, scope).await.map_err(|e| e.to_string())?;
            Ok((format!("Bearer {token}"), lifetime.unwrap_or(UNSTATED_LIFETIME_S)))
        }
        other => Err(format!(
            "Google credentials of type {other:?} cannot be used: use service_account, authorized_user, or \
             external_account with a token file"
        )
        .into()),
    }
}
