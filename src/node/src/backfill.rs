//! Old paths of moved code.
// MOVED

use crate::components::NodeComponents;
use crate::settings::Settings;

pub mod imported_blocks {
    pub use koios_actors::upload::ImportedBlocks;
}

pub struct BlockImporter(koios_actors::upload::BlockImporter);

impl BlockImporter {
    pub fn new(settings: &Settings, node: &NodeComponents, name: &str, staging: &str) -> Self {
        Self(node.blocks.importer(settings, name, staging))
    }
}

impl std::ops::Deref for BlockImporter {
    type Target = koios_actors::upload::BlockImporter;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

pub async fn start(settings: &Settings, node: &NodeComponents, name: &str) {
    node.blocks.start_backfill(settings, name).await;
}
