//! Logs in with version 3 of OpenStack's identity API, and finds services in its catalog.
//!
//! Without `identity_endpoint`, all credentials come from the `OS_` variables of the environment.

use koios_http_client::api::{Paging, Query};
use koios_http_client::credentials::{env, non_empty};
use koios_http_client::document::Document;
use serde_json::{Map, Value, json};

use crate::{Provider, Result};

pub(super) struct Session<'a> {
    provider: &'a Provider,
    token: String,
    answer: Value,
}

impl<'a> Session<'a> {
    pub(super) async fn open(provider: &'a Provider) -> Result<Self> {
        let endpoint = non_empty(provider.config.text("identity_endpoint")).or_else(|| env("OS_AUTH_URL"));
        let endpoint = endpoint.ok_or("neither `identity_endpoint` nor OS_AUTH_URL is set")?;
        let api = provider.api(without_version(&endpoint));
        let reply =
            api.send(api.post("/v3/auth/tokens").await?.json(&json!({ "auth": login(provider)? }))).await?;
        Ok(Self {
            provider,
            answer: reply.object_with("token")?,
            token: reply.header("x-subject-token").to_owned(),
        })
    }

    /// All pages of the collection `name` of a service.
    pub(super) async fn list(
        &self,
        service: &str,
        path: &str,
        query: &Query<'_>,
        name: &str,
    ) -> Result<Vec<Value>> {
        let url = self.endpoint(service)?;
        let base = if path.starts_with("/v2.0") { without_version(&url) } else { &url };
        let api = self.provider.api(base).header("x-auth-token", &self.token);
        api.pages(path, query, name, Paging::Link(&format!("{name}_links"))).await
    }

    fn endpoint(&self, service: &str) -> Result<String> {
        let (region, interface) =
            (self.provider.config.text("region"), self.provider.config.text("availability"));
        let services = self.answer.items("token.catalog").iter().filter(|entry| entry["type"] == service);
        let mut endpoints = services.flat_map(|entry| entry.items("endpoints"));
        let found = endpoints
            .find(|e| e["interface"] == interface && (e["region"] == region || e["region_id"] == region));
        found.map(|endpoint| endpoint.text("url")).ok_or_else(|| {
            format!("OpenStack lists no {interface} {service} endpoint in {region:?}; check `region`, `availability` and the project").into()
        })
    }
}

fn without_version(url: &str) -> &str {
    url.trim_end_matches('/').trim_end_matches("/v3").trim_end_matches("/v2.0")
}

fn option(provider: &Provider, key: &'static str) -> Option<String> {
    if !provider.config.text("identity_endpoint").is_empty() {
        return non_empty(provider.config.text(key)).or_else(|| non_empty(provider.secret(key).ok()?));
    }
    let name = format!("OS_{}", key.to_ascii_uppercase());
    env(&name).or_else(|| env(&name.replace("PROJECT", "TENANT").replace("DOMAIN", "USER_DOMAIN")))
}

fn login(provider: &Provider) -> Result<Value> {
    let get = |key| option(provider, key);
    // An object is given by its id, or by its name within its owner.
    let reference = |id, name, owner: Option<(&str, Value)>| {
        if let Some(id) = get(id) {
            return Some(json!({ "id": id }));
        }
        let fields = [("name", Value::from(get(name)?))].into_iter().chain(owner);
        Some(Value::Object(fields.map(|(key, value)| (key.to_owned(), value)).collect::<Map<_, _>>()))
    };
    let domain = reference("domain_id", "domain_name", None).map(|domain| ("domain", domain));
    let user = reference("userid", "username", domain.clone());
    if let Some(password) = get("password") {
        let mut user = user.ok_or("`password` needs `username` or `userid`")?;
        user["password"] = password.into();
        let mut auth = json!({ "identity": { "methods": ["password"], "password": { "user": user } } });
        if let Some(project) = reference("project_id", "project_name", domain) {
            auth["scope"] = json!({ "project": project });
        }
        return Ok(auth);
    }
    let owner = user.map(|user| ("user", user));
    let credential = reference("application_credential_id", "application_credential_name", owner);
    let mut credential =
        credential.ok_or("no OpenStack credentials: set `password` or an application credential")?;
    credential["secret"] =
        get("application_credential_secret").ok_or("`application_credential_secret` is missing")?.into();
    Ok(json!({ "identity": { "methods": ["application_credential"], "application_credential": credential } }))
}
