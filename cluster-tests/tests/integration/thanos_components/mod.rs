//! Nodes that are started with the command lines of Thanos Receive, Ruler, Compactor and Sidecar.

mod receive;
mod router;
mod rule_and_compact;
mod sidecar;

use std::path::Path;

use koios_cluster_tests::{Node, NodeSpec};

async fn started(spec: NodeSpec) -> Node {
    let node = spec.start();
    node.ready().await;
    node
}

pub fn bucket_flag(dir: &Path) -> String {
    format!("--objstore.config={{type: FILESYSTEM, config: {{directory: {}}}}}", dir.display())
}
