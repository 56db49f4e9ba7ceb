//! Old paths of moved code.
// MOVED

use std::path::Path;
use std::sync::Arc;

use koios_actors::store::{self, CatalogueHandle};
use tokio::runtime::Handle;

pub struct NodeBucket(Arc<store::NodeBucket>);

pub async fn open(
    settings: &crate::settings::Settings,
    clock: &dyn koios_model::Clock,
    net: &Handle,
) -> Result<NodeBucket, String> {
    Ok(NodeBucket(Arc::new(crate::components::open_bucket(settings, clock, net).await?)))
}

impl std::ops::Deref for NodeBucket {
    type Target = store::NodeBucket;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl NodeBucket {
    pub fn follow(
        &self,
        _: &Path,
        gossip: &Arc<koios_cluster::Gossip>,
        catalogue: &CatalogueHandle,
        net: &Handle,
    ) {
        self.0.follow(&koios_runtime::Tasks::new(net.clone()), gossip, catalogue);
    }
}
