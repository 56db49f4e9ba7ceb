//! Finds the credentials for S3, in Thanos' order: the configuration, the environment, the shared credentials file, a
//! role (web identity, container, machine).
//!
//! Invariant: key, secret and session token come from one place, because a token is valid only with its own key.

use std::path::PathBuf;
use std::sync::Arc;

use async_trait::async_trait;
use koios_http_client::aws::profiles;
use object_store::aws::{AmazonS3Builder, AwsCredential, AwsCredentialProvider};
use object_store::{CredentialProvider, StaticCredentialProvider};
use parking_lot::Mutex;

use super::location::assumed_region;
use crate::config::S3Config;
use crate::config::environment::AWS_ROLE;
use crate::error::ObjstoreError;
use crate::open_store::{client, refused, retry};

/// The source of credentials. Sends no request.
///
/// # Errors
/// What is wrong with the settings of a role.
pub(super) fn provider(c: &S3Config) -> Result<AwsCredentialProvider, ObjstoreError> {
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
        return Ok(Arc::new(StaticCredentialProvider::new(keys)));
    }
    if let Some(file) = CredentialsFile::open(c) {
        return Ok(Arc::new(file));
    }
    // `object_store` gives out its providers for roles only as a part of a store.
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(&c.bucket)
        .with_region(assumed_region(c))
        .with_client_options(client(&c.http)?)
        .with_retry(retry(&c.http));
    let sts = Some(("aws_endpoint_url_sts".to_owned(), &*c.sts_endpoint)).filter(|(_, url)| !url.is_empty());
    for (key, value) in env.options(&AWS_ROLE).chain(sts) {
        builder = builder.with_config(key.parse().map_err(refused)?, value);
    }
    Ok(builder.build().map_err(refused)?.credentials().clone())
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
        let keys = read_profile(&std::fs::read_to_string(&path).ok()?, &profile)?;
        Some(Self { path, profile, last: Mutex::new(Arc::new(keys)) })
    }
}

#[async_trait]
impl CredentialProvider for CredentialsFile {
    type Credential = AwsCredential;

    async fn get_credential(&self) -> object_store::Result<Arc<AwsCredential>> {
        let text = tokio::fs::read_to_string(&self.path).await.unwrap_or_default();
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
