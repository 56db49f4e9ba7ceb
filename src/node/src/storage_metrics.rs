//! Old paths of moved code.
// MOVED

pub fn export(
    e: &mut koios_telemetry::MetricWriter,
    node: &crate::components::NodeComponents,
    storage: &std::path::Path,
) {
    node.blocks.export(e, &node.ingest.heads, storage);
}
