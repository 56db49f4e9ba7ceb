//! Finds the credentials for S3, in Thanos' order: the configuration, the environment, the shared credentials file, a
//! role (web identity, container, machine), none.
//!
//! Invariant: key, secret and session token come from one place, because a token is valid only with its own key.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use koios_config::SigV4;
use koios_http_client::ApiError;
use koios_http_client::aws::{Credentials, Signer, profiles};
use koios_model::{SystemClock, decode_text, read_text};
use koios_runtime::disk::blocking;
use object_store::aws::{AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, StaticCredentialProvider};
use parking_lot::Mutex;

use super::location::{assumed_region, is_public};
use super::signature::RequestSigner;
use crate::config::S3Config;
use crate::error::ObjstoreError;
use crate::temporary_credentials::{Login, TemporaryCredentials, login_client};

/// How long to wait for the role of the machine if the store also answers without one.
const ROLE_TIMEOUT: Duration = Duration::from_secs(3);

/// The source of credentials; `None` if there is none and the store needs none.
///
/// # Errors
/// The CA file cannot be read.
pub(super) async fn provider(
    unsigned: &RequestSigner,
) -> Result<Option<AwsCredentialProvider>, ObjstoreError> {
    let c = &unsigned.config;
    let env = &c.environment;
    let keys = if c.access_key.is_empty() {
        credential(
            env.get("AWS_ACCESS_KEY_ID").or(env.get("AWS_ACCESS_KEY")),
            env.get("AWS_SECRET_ACCESS_KEY").or(env.get("AWS_SECRET_KEY")),
            env.get("AWS_SESSION_TOKEN").or(Some(&c.session_token)),
        )
    } else {
        credential(Some(&c.access_key), Some(&c.secret_key), Some(&c.session_token))
    };
    if let Some(keys) = keys {
        return Ok(Some(Arc::new(StaticCredentialProvider::new(keys))));
    }
    if let Some(file) = CredentialsFile::open(c) {
        return Ok(Some(Arc::new(file)));
    }
    let (config, bucket) =
        (SigV4 { region: Some(assumed_region(c).to_owned()), ..SigV4::default() }, c.clone());
    let signer = Signer::new(&config, SystemClock::shared())
        .with_client(login_client(&c.http, true)?)
        .with_environment(move |name| role_variable(&bucket, name).map(str::to_owned));
    let login = RoleLogin { signer, reads_profiles: c.sdk_auth };
    let roles =
        ["AWS_ROLE_ARN", "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];
    let names_role = c.sdk_auth || roles.iter().any(|name| env.get(name).is_some());
    if !names_role
        && is_public(unsigned).await
        && !matches!(tokio::time::timeout(ROLE_TIMEOUT, login.fetch()).await, Ok(Ok(_)))
    {
        tracing::info!("no credentials for the bucket were found, so requests are not signed");
        return Ok(None);
    }
    Ok(Some(Arc::new(TemporaryCredentials::<AwsCredential>::new(login, c.http.retries_max))))
}

/// A variable of the AWS tools. For a bucket, some have other names or defaults.
fn role_variable<'a>(c: &'a S3Config, name: &str) -> Option<&'a str> {
    let env = &c.environment;
    match name {
        "AWS_ENDPOINT_URL_STS" if !c.sts_endpoint.is_empty() => Some(&c.sts_endpoint),
        "AWS_ROLE_SESSION_NAME" => env.get(name).or(Some("WebIdentitySession")),
        "AWS_EC2_METADATA_SERVICE_ENDPOINT" => env.get("AWS_METADATA_ENDPOINT").or(env.get(name)),
        _ => env.get(name),
    }
}

struct RoleLogin {
    signer: Signer,
    reads_profiles: bool,
}

#[async_trait]
impl Login<AwsCredential> for RoleLogin {
    async fn fetch(&self) -> Result<(Arc<AwsCredential>, u64), ApiError> {
        let (Credentials { key_id, secret, session_token }, lifetime) = if self.reads_profiles {
            self.signer.find_credentials().await?
        } else {
            self.signer.role_credentials().await?
        };
        Ok((Arc::new(AwsCredential { key_id, secret_key: secret, token: session_token }), lifetime))
    }
}

fn credential(key: Option<&str>, secret: Option<&str>, token: Option<&str>) -> Option<AwsCredential> {
    // Values from mounted secrets often end with a line break, which no header may contain.
    let text = |value: &str| value.replace(char::is_control, "");
    let token = token.filter(|t| !t.is_empty()).map(text);
    Some(AwsCredential { key_id: text(key?), secret_key: text(secret?), token })
}

/// A profile in `~/.aws/credentials`. It is read for each request, because tools renew temporary keys in place.
#[derive(Debug)]
struct CredentialsFile {
    path: PathBuf,
    profile: String,
    /// Used while the file is being replaced.
    last: Mutex<Arc<AwsCredential>>,
}

impl CredentialsFile {
    /// `None` without the file, or if the profile has no keys.
    fn open(c: &S3Config) -> Option<Self> {
        let path = c.environment.file("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")?;
        let profile = c.environment.get("AWS_PROFILE").unwrap_or("default").to_owned();
        let keys = read_profile(&blocking(|| read_text(&path)).ok()?, &profile)?;
        Some(Self { path, profile, last: Mutex::new(Arc::new(keys)) })
    }
}

#[async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let text = decode_text(tokio::fs::read(&self.path).await.unwrap_or_default()).unwrap_or_default();
        let mut last = self.last.lock();
        if let Some(keys) = read_profile(&text, &self.profile) {
            *last = Arc::new(keys);
        }
        Ok(last.clone())
    }
}

fn read_profile(text: &str, profile: &str) -> Option<AwsCredential> {
    let pairs = Vec::from_iter(profiles::entries(text, |section| section == profile));
    let value = |name: &str| {
        let (_, value) = pairs.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?;
        value.split_whitespace().next()
    };
    credential(value("aws_access_key_id"), value("aws_secret_access_key"), value("aws_session_token"))
}
