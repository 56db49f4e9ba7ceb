//! Old paths of moved code.
// MOVED

pub async fn run(
    settings: &crate::settings::Settings,
    node: &crate::components::NodeComponents,
) -> Result<(), String> {
    Ok(node.blocks.import_prometheus(settings, &node.ingest).await?)
}
