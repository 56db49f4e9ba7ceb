//! Finds AWS credentials, in this order: configuration, environment, web identity, profile, container, instance.
//!
//! A profile that the configuration names comes before the environment. No program is run, so profiles with
//! `credential_process` or single sign-on are refused.

use futures::future::BoxFuture;
use koios_model::timestamp::parse_rfc3339;
use reqwest::Method;
use serde_json::Value;

use super::signature::{Credentials, Signature};
use super::{Signer, endpoint_in, profiles};
use crate::Result;
use crate::api::{Api, Reply};
use crate::credentials::{env, metadata_client, non_empty, read_file};
use crate::document::Document;
use crate::http_client::read_secret;

/// Credentials without expiry are read again after half of this, because their files may change.
const STATIC_LIFETIME_S: u64 = 120;
/// As in the SDKs of AWS.
const TOKEN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);
/// Length of a chain of `source_profile`, which may be a cycle.
const PROFILES_MAX: usize = 8;

/// Credentials with their lifetime in seconds.
type Expiring = (Credentials, u64);

/// What entitles to a role.
enum Proof {
    /// With an external id.
    Credentials(Credentials, Option<String>),
    TokenFile(String),
}

fn option(value: &Option<String>) -> Option<String> {
    value.clone().and_then(non_empty)
}

/// Keys from the environment or a profile, which use the same names.
fn keys(get: impl Fn(&str) -> Option<String>) -> Option<Expiring> {
    let (key_id, secret) = (get("AWS_ACCESS_KEY_ID")?, get("AWS_SECRET_ACCESS_KEY")?);
    Some((Credentials { key_id, secret, session_token: get("AWS_SESSION_TOKEN") }, STATIC_LIFETIME_S))
}

impl Signer {
    fn profile_name(&self) -> String {
        option(&self.config.profile).or_else(|| env("AWS_PROFILE")).unwrap_or_else(|| "default".into())
    }

    pub(super) async fn find_region(&self) -> Result<String> {
        if let Some(region) =
            option(&self.config.region).or_else(|| env("AWS_REGION")).or_else(|| env("AWS_DEFAULT_REGION"))
        {
            return Ok(region);
        }
        if let Some(region) = profiles::read(&self.profile_name())?.remove("region") {
            return Ok(region);
        }
        let reply = self.instance_metadata("dynamic/instance-identity/document").await;
        let region =
            reply.and_then(|r| Ok(r.object()?.first_text(&["region"]).ok_or("the instance has none")?));
        region.map_err(|why| format!("no AWS region: set `region` ({why})").into())
    }

    /// New credentials from the first place of the AWS tools that has any, with their lifetime in seconds.
    pub fn find_credentials(&self) -> BoxFuture<'_, Result<Expiring>> {
        Box::pin(async move {
            let own = self.own_credentials().await?;
            let Some(role) = option(&self.config.role_arn) else { return Ok(own) };
            self.assume_role(&role, Proof::Credentials(own.0, self.config.external_id.clone())).await
        })
    }

    async fn own_credentials(&self) -> Result<Expiring> {
        if let (Some(key_id), Some(secret)) = (option(&self.config.access_key), &self.config.secret_key) {
            let secret = read_secret(secret, "secret key")?;
            return Ok((Credentials { key_id, secret, session_token: None }, STATIC_LIFETIME_S));
        }
        if option(&self.config.profile).is_none() {
            if let Some(keys) = keys(env) {
                return Ok(keys);
            }
            if let Some((role, file)) = self.web_identity() {
                return self.assume_role(&role, Proof::TokenFile(file)).await;
            }
        }
        self.of_profile(self.profile_name()).await
    }

    fn web_identity(&self) -> Option<(String, String)> {
        (self.environment)("AWS_ROLE_ARN").zip((self.environment)("AWS_WEB_IDENTITY_TOKEN_FILE"))
    }

    /// New credentials of the web identity, the container or the instance, with their lifetime in seconds.
    pub async fn role_credentials(&self) -> Result<Expiring> {
        let Some((role, file)) = self.web_identity() else { return self.of_host().await };
        self.assume_role(&role, Proof::TokenFile(file)).await
    }

    async fn of_profile(&self, mut name: String) -> Result<Expiring> {
        let mut roles = Vec::new();
        let mut current = loop {
            let profile = profiles::read(&name)?;
            let get = |key: &str| profile.get(&key.to_ascii_lowercase()).cloned();
            if let Some(keys) = keys(get).filter(|_| !roles.is_empty() || get("role_arn").is_none()) {
                break keys;
            }
            if let (Some(role), Some(file)) = (get("role_arn"), get("web_identity_token_file")) {
                break self.assume_role(&role, Proof::TokenFile(file)).await?;
            }
            let is_unsupported =
                profile.keys().any(|key| key == "credential_process" || key.starts_with("sso_"));
            if is_unsupported || roles.len() == PROFILES_MAX || (profile.is_empty() && name != "default") {
                let why = "does not exist, or leads neither to keys nor to a web identity";
                return Err(format!("the AWS profile {name:?} {why}").into());
            }
            roles.extend(get("role_arn").map(|role| (role, get("external_id"))));
            match get("role_arn").and(get("source_profile")) {
                Some(source) => name = source,
                None if get("credential_source").as_deref() == Some("Environment") => {
                    break keys(env).ok_or("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY are not set")?;
                }
                None => {
                    let fix =
                        "no AWS credentials: set `access_key` and `secret_key`, or give the host a role";
                    break self.of_host().await.map_err(|why| format!("{fix} ({why})"))?;
                }
            }
        };
        while let Some((role, external_id)) = roles.pop() {
            current = self.assume_role(&role, Proof::Credentials(current.0, external_id)).await?;
        }
        Ok(current)
    }

    /// The role of the ECS task or EKS pod, else that of the instance.
    async fn of_host(&self) -> Result<Expiring> {
        let env = &*self.environment;
        let relative =
            env("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").map(|path| format!("http://169.254.170.2{path}"));
        let reply = if let Some(url) = relative.or_else(|| env("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
            let token =
                env("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE").map(|file| read_file(&file)).transpose()?;
            let token = token.or_else(|| env("AWS_CONTAINER_AUTHORIZATION_TOKEN")).unwrap_or_default();
            // An agent with TLS may have a private CA.
            let client = if url.starts_with("https:") { &self.http } else { &metadata_client(&self.clock) };
            Api::new(client, url).header("authorization", token).get("", &[]).await?
        } else {
            let role = self.instance_metadata("meta-data/iam/security-credentials/").await?.text()?;
            self.instance_metadata(&format!("meta-data/iam/security-credentials/{role}")).await?
        };
        self.temporary(&reply.object()?)
    }

    async fn instance_metadata(&self, path: &str) -> Result<Reply> {
        let env = &*self.environment;
        let is_set = |name: &str| env(name).is_some_and(|value| value.eq_ignore_ascii_case("true"));
        if is_set("AWS_EC2_METADATA_DISABLED") {
            return Err("AWS_EC2_METADATA_DISABLED is set".into());
        }
        let client = metadata_client(&self.clock);
        let url = env("AWS_EC2_METADATA_SERVICE_ENDPOINT").unwrap_or_else(|| "http://169.254.169.254".into());
        let api = Api::new(&client, url).header("accept", "*/*");
        let request = api.request(Method::PUT, api.url("/latest/api/token", &[])?).await?;
        let request = request.header("x-aws-ec2-metadata-token-ttl-seconds", 60).header("content-length", 0);
        // In a container, a limit of one hop drops the answer.
        let needs_token = is_set("AWS_EC2_METADATA_V1_DISABLED");
        let request = if needs_token { request } else { request.timeout(TOKEN_TIMEOUT) };
        let token = api.send(request).await.and_then(|reply| reply.text());
        // Version 1 of the service needs no token.
        let token = if needs_token { token? } else { token.unwrap_or_default() };
        api.header("x-aws-ec2-metadata-token", token).get(&format!("/latest/{path}"), &[]).await
    }

    async fn assume_role(&self, role: &str, proof: Proof) -> Result<Expiring> {
        let env = &*self.environment;
        let region = self.region().await?;
        let host = if self.config.use_fips_sts_endpoint { "sts-fips" } else { "sts" };
        let api = Api::new(&self.http, endpoint_in(env, host, region)).header("accept", "*/*");
        let (action, field, value) = match &proof {
            Proof::Credentials(_, id) => ("AssumeRole", "ExternalId", id.clone().unwrap_or_default()),
            Proof::TokenFile(file) => ("AssumeRoleWithWebIdentity", "WebIdentityToken", read_file(file)?),
        };
        let session = env("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "koios".into());
        let fields = [
            ("Action", action),
            ("Version", "2011-06-15"),
            ("RoleArn", role),
            ("RoleSessionName", &session),
            (field, &value),
        ];
        let mut request = api.form("", &fields).await?;
        if let Proof::Credentials(credentials, _) = proof {
            request = Signature { credentials, region, service: "sts", now_ms: self.clock.now_ms() }
                .signed(request)?;
        }
        let answer = api.send(request).await?.xml(&format!("{action}Response"));
        let answer = answer.map_err(|why| why.context(&format!("cannot assume {role}")))?;
        self.temporary(answer.at(&format!("{action}Result.Credentials")))
    }

    fn temporary(&self, answer: &Value) -> Result<Expiring> {
        let credentials = Credentials {
            key_id: answer.first_text(&["AccessKeyId"]).ok_or("AWS answered without credentials")?,
            secret: answer.text("SecretAccessKey"),
            session_token: answer.first_text(&["SessionToken", "Token"]),
        };
        let left_ms = parse_rfc3339(&answer.text("Expiration")).map(|end| (end - self.clock.now_ms()).max(0));
        Ok((credentials, left_ms.map_or(STATIC_LIFETIME_S, |ms| ms.unsigned_abs() / 1000)))
    }
}
