//! Finds what a copy of a bucket or a snapshot has beside its blocks: WAL archives, downsampled blocks and stored rules.

use std::path::Path;

use koios_cluster::document::Document;
use koios_import_export::backup::Additions;
use koios_node_storage::bucket_mirror;
use koios_objstore::Bucket;
use koios_rules::stored_rules::StoredRules;

use crate::ToolResult;

/// The folder of a snapshot that Prometheus does not look into.
const DOWNSAMPLED: &str = "downsampled";

/// Blocks that have to be made are written below `scratch`.
pub(super) async fn additions(bucket: &Bucket, scratch: &Path) -> ToolResult<Additions> {
    let written = koios_wal_archive::copied_archive::write_blocks(bucket, scratch).await;
    let (blocks, missing) =
        written.unwrap_or_else(|why| (Vec::new(), vec![format!("its WAL archive cannot be read: {why}")]));
    let mut all = Additions { blocks, missing, ..Additions::default() };
    if let Some(dir) = bucket.local_root().map(|root| root.join(DOWNSAMPLED)).filter(|dir| dir.exists()) {
        all.blocks.extend(koios_block::list_blocks(&dir)?.into_iter().map(|block| block.path));
    }
    for path in [&bucket_mirror::key("rules.json"), StoredRules::FILE] {
        match bucket.find(path).await?.map(|json| serde_json::from_slice::<StoredRules>(&json)) {
            Some(Ok(rules)) => all.rules = serde_json::json!(rules.namespaces()),
            Some(Err(why)) => all.missing.push(format!("the rules in {path} cannot be read: {why}")),
            None => {}
        }
    }
    if bucket.has_further_installations().await? {
        let why = "the recent samples and the rules of the installations in _koios/installations are left out. \
                   Start their nodes on the bucket to get them";
        all.missing.push(why.to_owned());
    }
    Ok(all)
}
