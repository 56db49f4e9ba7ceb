//! Old paths of moved code.
// MOVED

use std::sync::Arc;

pub use koios_actors::store::endpoints::wait_for_sidecars;

pub use crate::components::storage_flags::{endpoint_specs as specs, endpoint_tls as default_tls};

pub fn start(
    net: &tokio::runtime::Handle,
    endpoints: &Arc<koios_store::endpoints::EndpointSet>,
    gossip: &Arc<koios_cluster::Gossip>,
) {
    koios_actors::store::endpoints::start(&koios_runtime::Tasks::new(net.clone()), endpoints, gossip);
}
