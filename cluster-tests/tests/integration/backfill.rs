//! Blocks that promtool writes into the storage directory of a node.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use koios_cluster_tests::api::now;
use koios_cluster_tests::{NodeSpec, scratch, until};

const TIMEOUT: Duration = Duration::from_secs(30);

fn create_block(storage: &Path, name: &str, at: f64) {
    let file = storage.with_extension("om");
    std::fs::write(&file, format!("{name} 12 {at}\n# EOF\n")).unwrap();
    let run = Command::new("promtool")
        .args(["tsdb", "create-blocks-from", "openmetrics"])
        .args([&file, storage])
        .output()
        .unwrap();
    assert!(run.status.success(), "{run:?}");
}

async fn blocks_are_imported_once(spec: NodeSpec) {
    let at = now().floor() - 36_000.0;
    let mut node = spec.start();
    node.ready().await;
    let api = node.api();
    std::fs::create_dir(spec.dir.join("01ARZ3NDEKTSV4RRFFQ69G5FAV")).unwrap();
    create_block(&spec.dir, "while_running", at);
    assert_eq!(until("the block", TIMEOUT, || api.number("while_running{replica=''}", at)).await, 12.0);
    assert!(node.log().contains("block cannot be read and is not imported"));
    node.kill();
    create_block(&spec.dir, "while_stopped", at);
    let node = spec.start();
    node.ready().await;
    assert_eq!(until("both blocks", TIMEOUT, || api.number("while_running + while_stopped", at)).await, 24.0);
    assert_eq!(node.log().matches("block imported").count(), 2, "{}", node.log());
}

#[tokio::test]
#[ignore = "needs promtool"]
async fn backfilled_blocks_reach_the_own_and_a_shared_bucket() {
    let dir = scratch();
    std::fs::create_dir(dir.path().join("store")).unwrap();
    let shared = format!(
        "--objstore.config={{type: FILESYSTEM, config: {{directory: {}/store}}}}",
        dir.path().display()
    );
    tokio::join!(
        blocks_are_imported_once(NodeSpec::new("own", dir.path())),
        blocks_are_imported_once(NodeSpec::new("shared", dir.path()).arg(shared))
    );
}
