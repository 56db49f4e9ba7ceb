//! The environment variables that a store may use, as they were when its configuration was read.
//!
//! They are listed by name, so that a variable meant for another program cannot redirect or change a configured bucket.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// How to get the credentials of a role.
const AWS_ROLE: [&str; 12] = [
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_ROLE_ARN",
    "AWS_ROLE_SESSION_NAME",
    "AWS_ENDPOINT_URL_STS",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE",
    "AWS_CONTAINER_AUTHORIZATION_TOKEN",
    "AWS_METADATA_ENDPOINT",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT",
    "AWS_EC2_METADATA_DISABLED",
    "AWS_EC2_METADATA_V1_DISABLED",
];
/// A service account of Google. Later ones come first.
pub(crate) const GOOGLE_ACCOUNT: [&str; 4] = [
    "SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT",
    "GOOGLE_SERVICE_ACCOUNT_PATH",
    "GOOGLE_SERVICE_ACCOUNT_KEY",
];
const OTHERS: [&str; 12] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_ACCESS_KEY",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SECRET_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_PROFILE",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "GOOGLE_APPLICATION_CREDENTIALS",
    "GOOGLE_BASE_URL",
    "HOME",
];

/// The listed variables that are set and not empty. It has no `Debug`, because it contains secrets.
#[derive(Clone, PartialEq)]
pub(crate) struct StoreEnvironment(BTreeMap<&'static str, String>);

impl StoreEnvironment {
    pub fn read(env: &dyn Fn(&str) -> Option<String>) -> Self {
        let names = AWS_ROLE.into_iter().chain(GOOGLE_ACCOUNT).chain(OTHERS);
        Self(names.filter_map(|name| Some((name, env(name).filter(|v| !v.is_empty())?))).collect())
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The file that a variable names, or else the one below the home directory, if that exists.
    pub fn file(&self, name: &str, in_home: &str) -> Option<PathBuf> {
        let default = || Some(Path::new(self.get("HOME")?).join(in_home)).filter(|file| file.exists());
        self.get(name).map(PathBuf::from).or_else(default)
    }
}
