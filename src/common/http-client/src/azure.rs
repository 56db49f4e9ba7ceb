//! Tokens of Microsoft Entra ID: for a client secret, a workload identity or a managed identity.

use crate::Result;
use crate::api::Api;
use crate::credentials::{Token, env, metadata_client, or_env, read_file};
use crate::tokens::TokenClient;

/// The login server of the public cloud.
pub const PUBLIC_AUTHORITY: &str = "https://login.microsoftonline.com";
/// The login server of the Chinese cloud.
pub const CHINA_AUTHORITY: &str = "https://login.chinacloudapi.cn";
/// The login server of the cloud of the US government.
pub const GOVERNMENT_AUTHORITY: &str = "https://login.microsoftonline.us";

/// How an application proves its identity.
pub enum Proof {
    /// By its client secret.
    Secret(String),
    /// By the token of another provider in this file.
    TokenFile(String),
    /// The host vouches for it. Without a client id, the identity is the one that the system has assigned.
    ManagedIdentity,
}

impl Proof {
    /// As Azure's SDK: the first of a secret, a workload identity and a managed identity that the environment has. `secret`
    /// comes before all, unless it is empty.
    pub fn of_environment(secret: String) -> Self {
        match (or_env(secret, "AZURE_CLIENT_SECRET"), env("AZURE_FEDERATED_TOKEN_FILE")) {
            (secret, _) if !secret.is_empty() => Self::Secret(secret),
            (_, file) => file.map_or(Self::ManagedIdentity, Self::TokenFile),
        }
    }
}

/// Who wants a token for what.
pub struct Login {
    /// URL of the login server, unless `AZURE_AUTHORITY_HOST` names another one.
    pub authority: &'static str,
    /// What the token is for.
    pub scope: String,
    /// The same, as a managed identity names it.
    pub resource: String,
    /// The application.
    pub client_id: String,
    /// Its directory.
    pub tenant_id: String,
    /// How it proves its identity.
    pub proof: Proof,
}

impl Login {
    /// Takes the ids that are empty from the environment.
    #[must_use]
    pub fn with_ids_of_environment(self) -> Self {
        let (client_id, tenant_id) =
            (or_env(self.client_id, "AZURE_CLIENT_ID"), or_env(self.tenant_id, "AZURE_TENANT_ID"));
        Self { client_id, tenant_id, ..self }
    }
}

impl TokenClient<'_> {
    /// A token of Azure.
    pub async fn azure(&self, login: &Login) -> Result<Token> {
        let assertion;
        let mut fields = match &login.proof {
            Proof::Secret(secret) => vec![("client_secret", secret.as_str())],
            Proof::TokenFile(file) => {
                assertion = read_file(file)?;
                vec![
                    ("client_assertion_type", "urn:ietf:params:oauth:client-assertion-type:jwt-bearer"),
                    ("client_assertion", &*assertion),
                ]
            }
            Proof::ManagedIdentity => return self.managed_identity(login).await,
        };
        fields.extend([
            ("grant_type", "client_credentials"),
            ("client_id", &login.client_id),
            ("scope", &login.scope),
        ]);
        let authority = env("AZURE_AUTHORITY_HOST").unwrap_or_else(|| login.authority.into());
        let url = format!("{}/{}/oauth2/v2.0/token", authority.trim_end_matches('/'), login.tenant_id);
        self.by_form(&url, &fields).await
    }

    async fn managed_identity(&self, login: &Login) -> Result<Token> {
        let client = metadata_client(self.clock);
        let (api, version) = if let Some((url, secret)) = env("IDENTITY_ENDPOINT").zip(env("IDENTITY_HEADER"))
        {
            (Api::new(&client, url).header("x-identity-header", secret), "2019-08-01")
        } else {
            let host =
                env("AZURE_POD_IDENTITY_AUTHORITY_HOST").unwrap_or_else(|| "http://169.254.169.254".into());
            let url = format!("{host}/metadata/identity/oauth2/token");
            (Api::new(&client, url).header("metadata", "true"), "2018-02-01")
        };
        let query =
            [("api-version", version), ("resource", &login.resource), ("client_id", &login.client_id)];
        api.get("", &query).await?.token()
    }
}
