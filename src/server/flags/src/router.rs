//! The command line of a router: `koios receive` with a hash ring and without `--receive.local-endpoint`.

use koios_config::{SecretSource, TlsConfig};

use crate::hashring::RingSource;
use crate::{ArgumentReader, SEE_MANUAL, names};

/// Starts of the names of the flags that a router uses.
const USED: &str = "help version log. node.name web.listen-address web.config.file remote-write.address \
                    receive.replication-factor tenants.header tenants.default tracing.";
/// The same for flags that decide what is stored, or who may store it.
const OF_THE_RING: &str = "receive.relabel- receive.split- receive.otlp- tenants.limits-file config.file join \
                           cluster.static-peer cluster.tls-dir cluster.ca-dir cluster.join-token-file";
/// Start of the names of the flags for the connections of a router.
pub(super) const CLIENT: &str = "remote-write.client-";

/// What only a router has.
#[derive(Clone, Debug)]
pub struct RouterFlags {
    /// The nodes that get the requests.
    pub rings: RingSource,
    /// `None` for connections without TLS.
    pub tls: Option<TlsConfig>,
    /// The header in which senders name their tenant, if it is not the usual one.
    pub tenant_header: Option<String>,
    /// The tenant of senders that name none, if it is not left to the nodes.
    pub default_tenant: Option<String>,
}

impl ArgumentReader<'_> {
    pub(super) fn make_router(&mut self, rings: RingSource) -> Result<(), String> {
        for (name, value) in std::mem::take(&mut self.kept) {
            let is_in = |list: &str| {
                let mut all = self.own(&name).into_iter().flat_map(names).chain([&*name]);
                all.any(|name| list.split(' ').any(|start| name.starts_with(start)))
            };
            if is_in(OF_THE_RING) {
                return Err(format!(
                    "--{name} cannot be ignored: a hash ring without --receive.local-endpoint makes a router, which passes \
                     requests on unchanged. Give the flag to the nodes of the ring. {SEE_MANUAL}"
                ));
            } else if is_in(USED) {
                self.kept.push((name, value));
            } else {
                self.ignore(&name, "a router only passes on what it gets over HTTP");
            }
        }
        let value = |end: &str| self.translated(&format!("{CLIENT}{end}"));
        let is_set =
            |end: &str| self.translated.iter().any(|(name, _)| name.strip_prefix(CLIENT) == Some(end));
        let [ca, cert, key] = ["tls-ca", "tls-cert", "tls-key"]
            .map(|end| value(end).map(|file| SecretSource::File(file.into())));
        if cert.is_some() != key.is_some() {
            return Err(format!("give both --{CLIENT}tls-cert and --{CLIENT}tls-key, or neither"));
        }
        let is_secure = is_set("tls-secure") || ca.is_some() || cert.is_some();
        let (server_name, insecure_skip_verify) = (value("server-name"), is_set("tls-skip-verify"));
        self.router = Some(RouterFlags {
            rings,
            tls: is_secure.then(|| TlsConfig {
                ca,
                cert,
                key,
                server_name,
                insecure_skip_verify,
                ..TlsConfig::default()
            }),
            tenant_header: self.text("tenants.header"),
            default_tenant: self.text("tenants.default"),
        });
        Ok(())
    }

    /// Handles the flags of a router's connections on a node that is none.
    pub(super) fn check_router_flags(&mut self) -> Result<(), String> {
        for (name, _) in self.translated.clone() {
            match name.strip_prefix(CLIENT) {
                None => {}
                Some("server-name" | "tls-skip-verify") => {
                    self.ignore(&name, "requests between nodes have fixed settings")
                }
                Some(_) => {
                    let why = "nodes use TLS among themselves with --cluster.tls-dir. Give that flag instead";
                    return Err(format!("--{name} cannot be ignored: {why}. {SEE_MANUAL}"));
                }
            }
        }
        Ok(())
    }
}
