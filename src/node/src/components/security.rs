//! Creates the protection of the node from its settings.

use std::sync::Arc;

use koios_model::Clock;
use koios_security::{NodeSecurity, SecurityError, SecuritySetup};
use koios_tls::NodeName;

use crate::settings::Settings;

/// Reads the certificates and logins of the node called `node`.
pub fn open(
    settings: &Settings,
    node: &str,
    clock: Arc<dyn Clock>,
) -> Result<Arc<NodeSecurity>, SecurityError> {
    let args = &settings.args;
    NodeSecurity::open(SecuritySetup {
        args: &settings.args.security,
        config: &settings.config,
        name: NodeName {
            cluster: settings.ring.cluster().to_owned(),
            zone: settings.zone.clone(),
            node: node.to_owned(),
        },
        storage: &settings.args.storage_path,
        static_peers: &settings.peers,
        ring: settings.ring.clone(),
        replaces_thanos: settings.args.replaces_thanos,
        tenancy: settings.tenancy.clone(),
        has_storage: args.router.is_none(),
        is_http_local: args
            .web_listen
            .iter()
            .chain(&args.receive.write_listen)
            .all(|at| at.ip().is_loopback()),
        clock,
    })
}
