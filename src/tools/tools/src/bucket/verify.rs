//! `koios bucket verify`: finds problems in blocks and between blocks.
//!
//! Reads every series, chunk and sample. A block that is not on this machine is downloaded and removed
//! afterwards. Blocks with the same labels and resolution must not overlap, unless one was compacted from the
//! other, and no two blocks may have the same source blocks. Blocks marked for deletion are read, but not
//! compared with others.

use std::collections::{BTreeMap, HashMap};
use std::io::Write;
use std::path::Path;

use koios_block::{Block, BlockMeta};
use koios_model::BlockId;
use koios_objstore::{Bucket, block_transfer};

use super::ListedBlock;
use crate::ToolResult;
use crate::progress::ProgressLine;
use crate::write_line;

/// Writes one line per problem.
///
/// # Errors
/// If there are any problems.
pub(super) async fn run(
    bucket: &Bucket,
    scratch: &Path,
    found: &[ListedBlock],
    damaged: BTreeMap<BlockId, String>,
    repairs: bool,
    out: &mut dyn Write,
) -> ToolResult {
    let mut issues: Vec<String> =
        damaged.into_iter().map(|(id, why)| format!("damaged {id}: {why}")).collect();
    let progress = ProgressLine::new("verifying", Some(found.len() as u64));
    for block in found {
        progress.begin_step(block.meta.ulid.to_string());
        let id = block.meta.ulid;
        let is_replaced =
            block.is_marked_for_deletion() || found.iter().any(|other| other.meta.supersedes(&block.meta));
        match verify_block(bucket, scratch, id, repairs && !is_replaced).await {
            Ok(made) => {
                made.iter().try_for_each(|new| write_line(out, &format!("repaired {id} as {new}")))?
            }
            Err(why) => issues.push(format!("damaged {id}: {why}")),
        }
    }
    drop(progress);
    let _ = std::fs::remove_dir(scratch);
    let kept = found.iter().filter(|block| !block.is_marked_for_deletion());
    issues.extend(overlaps(kept.map(|block| &*block.meta)));
    for issue in &issues {
        write_line(out, issue)?;
    }
    match issues.len() {
        0 => write_line(out, &format!("{} blocks verified, no issues", found.len())),
        n => Err(format!("{n} issues in {} blocks", found.len()).into()),
    }
}

/// Returns the blocks that a repair has made.
async fn verify_block(
    bucket: &Bucket,
    scratch: &Path,
    id: BlockId,
    repairs: bool,
) -> ToolResult<Vec<BlockId>> {
    let local = bucket.local_block_dir(id);
    let dir = match &local {
        Some(dir) => dir.clone(),
        None => {
            std::fs::create_dir_all(scratch).map_err(|e| format!("{}: {e}", scratch.display()))?;
            block_transfer::fetch_block(bucket, scratch, id).await?
        }
    };
    let read = dir.clone();
    let verified = tokio::task::spawn_blocking(move || Block::open(&read)?.verify().map(drop)).await;
    let result = match verified? {
        Ok(()) => Ok(Vec::new()),
        Err(why) if repairs => super::repair::repair(bucket, &dir, scratch)
            .await
            .map_err(|e| format!("{why}; not repaired: {e}").into()),
        Err(why) => Err(why.into()),
    };
    if local.is_none() {
        let _ = std::fs::remove_dir_all(&dir);
    }
    result
}

fn overlaps<'a>(metas: impl Iterator<Item = &'a BlockMeta>) -> Vec<String> {
    let mut groups: HashMap<(BTreeMap<String, String>, i64), Vec<&BlockMeta>> = HashMap::new();
    for m in metas {
        groups.entry((m.external_labels(), m.resolution())).or_default().push(m);
    }
    let mut issues = Vec::new();
    for group in groups.values_mut() {
        group.sort_by_key(|m| (m.min_time, m.ulid));
        let mut open: Vec<&BlockMeta> = Vec::new();
        for m in group.iter() {
            open.retain(|o| o.max_time > m.min_time);
            for o in &open {
                let (a, b) = (&o.compaction.sources, &m.compaction.sources);
                let has_same_sources = a.len() == b.len() && a.iter().all(|s| b.contains(s));
                // The parts of a split block share their sources and their time, but no series.
                if has_same_sources && o.part().zip(m.part()).is_some_and(|(x, y)| x.0 != y.0 && x.1 == y.1) {
                    continue;
                }
                if has_same_sources {
                    issues.push(format!(
                        "duplicated-compaction {} {}: compacted from the same source blocks",
                        o.ulid, m.ulid
                    ));
                } else if !o.supersedes(m) && !m.supersedes(o) {
                    issues.push(format!(
                        "overlapped-blocks {} {}: same labels and overlapping time ranges",
                        o.ulid, m.ulid
                    ));
                }
            }
            open.push(m);
        }
    }
    issues.sort();
    issues
}
