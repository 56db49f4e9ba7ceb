//! `azuread` and `google_iam` of an entry of `remote_write:`.

use std::path::PathBuf;

use crate::http_client::SecretSource;
use crate::reader::section_reader::Section;

/// Where Azure's webhook puts the token of a pod.
const WORKLOAD_TOKEN_FILE: &str = "/var/run/secrets/azure/tokens/azure-identity-token";
const AZURE_METHODS: [&str; 4] = ["managed_identity", "workload_identity", "oauth", "sdk"];

/// One of the clouds of Azure.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AzureCloud {
    /// `AzurePublic`
    #[default]
    Public,
    /// `AzureChina`
    China,
    /// `AzureGovernment`
    Government,
}

/// How a node logs in to Azure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AzureMethod {
    /// As the host.
    ManagedIdentity,
    /// With the token in this file.
    WorkloadIdentity(PathBuf),
    /// With this client secret.
    OAuth(Option<SecretSource>),
    /// With what the environment has.
    Sdk,
}

/// `azuread`. What is missing in it is reported at the login, because a node starts with such a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AzureAd {
    /// Decides the login server and the scope.
    pub cloud: AzureCloud,
    /// Replaces the scope of the cloud.
    pub scope: Option<String>,
    /// The section that is set.
    pub method: Option<AzureMethod>,
    /// The application; may be empty.
    pub client_id: String,
    /// Its directory; may be empty.
    pub tenant_id: String,
}

/// `google_iam`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GoogleIam {
    /// Replaces the application default credentials.
    pub credentials_file: Option<PathBuf>,
}

pub(crate) fn azure_ad(s: &mut Section<'_>) -> AzureAd {
    const CLOUDS: &[(&str, AzureCloud)] = &[
        ("AzurePublic", AzureCloud::Public),
        ("AzureChina", AzureCloud::China),
        ("AzureGovernment", AzureCloud::Government),
    ];
    let mut out = AzureAd {
        cloud: s.one_of("cloud", CLOUDS).unwrap_or_default(),
        scope: s.non_empty("scope"),
        ..AzureAd::default()
    };
    for (at, name) in AZURE_METHODS.into_iter().enumerate() {
        AZURE_METHODS[..at].iter().for_each(|earlier| s.exclusive(earlier, name));
        s.nested(name, |s| {
            if name != "sdk" {
                out.client_id = s.string("client_id").unwrap_or_default();
            }
            if name != "managed_identity" {
                out.tenant_id = s.string("tenant_id").unwrap_or_default();
            }
            out.method = Some(match name {
                "managed_identity" => AzureMethod::ManagedIdentity,
                "workload_identity" => AzureMethod::WorkloadIdentity(
                    s.path("token_file_path").unwrap_or(WORKLOAD_TOKEN_FILE.into()),
                ),
                "oauth" => AzureMethod::OAuth(s.secret("client_secret").map(SecretSource::Inline)),
                _ => AzureMethod::Sdk,
            });
        });
    }
    out
}

pub(crate) fn google_iam(s: &mut Section<'_>) -> GoogleIam {
    GoogleIam { credentials_file: s.path("credentials_file") }
}
