//! Flags for TLS, logins and the certificates of nodes. Names are those of Prometheus and Thanos where they exist.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use crate::certificates::Source;
use koios_cluster::Protections;
use koios_config::{ClientAuth, MinTlsVersion, SecretSource, ServerTlsConfig};

/// The flags that protect a node.
#[derive(clap::Args, Clone, Debug)]
pub struct SecurityArgs {
    /// File with TLS settings and users of the HTTP server, in the format of Prometheus. Changes apply at once.
    #[arg(long = "web.config.file", value_name = "FILE")]
    web_config_file: Option<OsString>,
    /// PEM file with the TLS certificate chain of the gRPC server. Turns TLS on.
    #[arg(long = "grpc-server-tls-cert", value_name = "FILE", requires = "grpc_tls_key")]
    grpc_tls_cert: Option<PathBuf>,
    /// PEM file with the private key of the certificate.
    #[arg(long = "grpc-server-tls-key", value_name = "FILE", requires = "grpc_tls_cert")]
    grpc_tls_key: Option<PathBuf>,
    /// PEM file with the CA of client certificates. If set, every client needs a certificate.
    #[arg(long = "grpc-server-tls-client-ca", value_name = "FILE", requires = "grpc_tls_cert")]
    grpc_tls_client_ca: Option<PathBuf>,
    /// Lowest TLS version of the gRPC server. 1.0 and 1.1 are never offered.
    #[arg(long = "grpc-server-tls-min-version", default_value = "1.2", value_name = "VERSION", value_parser = ["1.0", "1.1", "1.2", "1.3"])]
    grpc_tls_min_version: String,
    /// Cipher suites of the gRPC server for TLS 1.2, by their names in Go. Repeatable.
    #[arg(long = "grpc-server-tls-ciphers", value_name = "NAME", value_delimiter = ',')]
    grpc_tls_ciphers: Vec<String>,
    /// Curves of the gRPC server: X25519, X25519MLKEM768, CurveP256, CurveP384, CurveP521. Repeatable.
    #[arg(long = "grpc-server-tls-curves", value_name = "NAME", value_delimiter = ',')]
    grpc_tls_curves: Vec<String>,
    /// Directory with this node's certificate for its peers, from `koios certs issue`, cert-manager or SPIFFE.
    #[arg(
        long = "cluster.tls-dir",
        env = "KOIOS_CLUSTER_TLS_DIR",
        value_name = "DIR",
        group = "node_certificate"
    )]
    pub cluster_tls_dir: Option<PathBuf>,
    /// Directory of `koios certs init`. The node issues certificates to itself and to nodes with the join token.
    #[arg(
        long = "cluster.ca-dir",
        env = "KOIOS_CLUSTER_CA_DIR",
        value_name = "DIR",
        group = "node_certificate"
    )]
    pub cluster_ca_dir: Option<PathBuf>,
    /// File with the join token. The node gets and renews its certificate from a node with --cluster.ca-dir.
    #[arg(
        long = "cluster.join-token-file",
        env = "KOIOS_CLUSTER_JOIN_TOKEN_FILE",
        value_name = "FILE",
        group = "node_certificate"
    )]
    pub cluster_join_token_file: Option<PathBuf>,
    /// Without a cluster secret, let nodes of other machines join. All who reach the node can then read and delete its data.
    #[arg(long = "cluster.insecure", env = "KOIOS_CLUSTER_INSECURE", value_parser = clap::builder::BoolishValueParser::new())]
    pub is_insecure: bool,
    /// Run without these protections, although the disk, cluster or bucket has had them: logins, client-certificates,
    /// grpc-logins, policy, tenants, node-certificates.
    #[arg(long = "cluster.end-protection", env = "KOIOS_CLUSTER_END_PROTECTION", value_name = "NAME,...")]
    pub(crate) ended: Vec<Protections>,
}

impl SecurityArgs {
    /// Empty if there is none.
    pub fn web_config_file(&self) -> &Path {
        Path::new(self.web_config_file.as_deref().unwrap_or_default())
    }

    /// `None` if the flags do not turn TLS on.
    pub(crate) fn grpc_tls(&self) -> Option<ServerTlsConfig> {
        let file = |path: &Option<PathBuf>| path.clone().map(SecretSource::File);
        Some(ServerTlsConfig {
            cert: Some(file(&self.grpc_tls_cert)?),
            key: file(&self.grpc_tls_key),
            client_ca: file(&self.grpc_tls_client_ca),
            client_auth: self
                .grpc_tls_client_ca
                .as_ref()
                .map(|_| ClientAuth { is_required: true, is_verified: true }),
            min_version: (self.grpc_tls_min_version == "1.3").then_some(MinTlsVersion::Tls13),
            cipher_suites: self.grpc_tls_ciphers.clone(),
            curves: self.grpc_tls_curves.clone(),
            ..ServerTlsConfig::default()
        })
    }

    /// The directory with the certificate of the node, and who fills it. `None` without any of the flags.
    pub(crate) fn certificate_directory(&self, storage: &Path) -> Option<(PathBuf, Source)> {
        let own = storage.join("cluster").join("tls");
        match (&self.cluster_tls_dir, &self.cluster_ca_dir, &self.cluster_join_token_file) {
            (Some(dir), ..) => Some((dir.clone(), Source::Users)),
            (_, Some(ca), _) => Some((own, Source::OwnAuthority(ca.clone()))),
            (.., Some(token)) => Some((own, Source::Peer(token.clone()))),
            _ => None,
        }
    }

    /// Whether TLS of the gRPC server is restricted, but not turned on.
    pub(crate) fn has_unused_grpc_options(&self) -> bool {
        let has_lists = !self.grpc_tls_ciphers.is_empty() || !self.grpc_tls_curves.is_empty();
        self.grpc_tls_cert.is_none() && (has_lists || self.grpc_tls_min_version != "1.2")
    }
}
