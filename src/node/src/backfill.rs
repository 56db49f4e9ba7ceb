//! Old paths of moved code.
// MOVED

use crate::components::NodeComponents;
use crate::settings::Settings;

pub async fn start(settings: &Settings, node: &NodeComponents, name: &str) {
    node.blocks.start_backfill(settings, name).await;
}
