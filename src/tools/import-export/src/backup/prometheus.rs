//! `koios restore --output`: writes the raw samples of one tenant as blocks that do not overlap, for Prometheus.

use std::collections::BTreeSet;
use std::path::Path;

use koios_block::{Block, BlockEntry, BlockMeta, BlockMetaExtras, BlockWriter, link_block_as};
use koios_compact::{Extraction, MergeOptions, merge_blocks};
use koios_model::format::counted;
use koios_model::timestamp::rfc3339;
use koios_tenant::{DEFAULT_TENANT, STORED_LABEL};

use super::cluster::damaged;
use super::contents::{Contents, extraction_of, tenant_of};
use super::restore::RestoreSummary;
use crate::{Reporter, Result, TransferError};

/// Prometheus reads no larger index than 64 GiB.
const INDEX_BYTES_MAX: u64 = 60 << 30;

pub(super) async fn write(
    contents: &Contents,
    extraction: &Extraction,
    dir: &Path,
    summary: &mut RestoreSummary,
    reporter: &dyn Reporter,
) -> Result {
    let groups = overlapping(&readable_blocks(contents, summary)?);
    let scratch = dir.join("koios-restore.tmp");
    reporter.begin("writing", Some(groups.len() as u64), 0);
    for (done, group) in groups.iter().enumerate() {
        reporter.advance(done as u64, format!("at {}", rfc3339(group[0].min_time)));
        let merged = Extraction { origin: format!("merged {}", extraction.origin), ..extraction.clone() };
        let id = merged.output_id(group[0]);
        if dir.join(id.to_string()).exists() {
            summary.blocks += 1;
            continue;
        }
        let _ = std::fs::remove_dir_all(&scratch);
        std::fs::create_dir_all(&scratch).map_err(TransferError::io(scratch.display()))?;
        let failed = |why: &dyn std::fmt::Display| TransferError::input(dir.display(), why);
        let mut sources = Vec::new();
        for meta in group {
            let extracted = extract(contents, meta, extraction, &scratch).await;
            sources.extend(summary.unless_skipped(extracted)?);
        }
        let options = MergeOptions::new(&scratch, id, &|| false);
        let options = MergeOptions { labels: Some([].into()), index_bytes_max: INDEX_BYTES_MAX, ..options };
        let made = if sources.is_empty() {
            Vec::new()
        } else {
            merge_blocks(&sources, &options).map_err(|why| failed(&why))?
        };
        // The first one shows that the group is done.
        for meta in made.into_iter().rev() {
            let mut plain = BlockMeta { thanos: None, ..meta };
            // Prometheus deletes the blocks that another one names as its parents.
            plain.compaction.parents.clear();
            let block = BlockEntry { id: plain.ulid, path: scratch.join(plain.ulid.to_string()) };
            link_block_as(&block, dir, Some(&plain)).map_err(|why| failed(&why))?;
            summary.blocks += 1;
        }
    }
    let _ = std::fs::remove_dir_all(&scratch);
    Ok(())
}

/// Writes the selected samples of a block below `parent`, without the label of their tenant.
async fn extract(
    contents: &Contents,
    meta: &BlockMeta,
    all: &Extraction,
    parent: &Path,
) -> Result<Option<Block>> {
    let Some(extraction) = extraction_of(meta, all) else { return Ok(None) };
    let fetched = tempfile::tempdir_in(parent).map_err(TransferError::io(parent.display()))?;
    let (source, has_tenant) =
        (contents.open(meta, fetched.path()).await?, tenant_of(meta) != DEFAULT_TENANT);
    let dir = if has_tenant { fetched.path() } else { parent };
    let Some(made) = extraction.write(source, dir).map_err(damaged(meta.ulid))? else { return Ok(None) };
    let open = |parent: &Path| Block::open(&parent.join(made.ulid.to_string()));
    let without_tenant = || {
        let (block, mut writer) = (open(dir)?, BlockWriter::create(parent, made.ulid)?);
        // All series have that label and a name, which follows it, so their order stays.
        for number in block.index().all_series()? {
            let (labels, chunks) = block.series_chunks(number)?;
            writer.add_series(&labels.without(&[STORED_LABEL]), &chunks)?;
        }
        let extras = BlockMetaExtras { thanos: made.thanos.clone(), ..BlockMetaExtras::default() };
        writer.finish(made.min_time, made.max_time, extras).and_then(|_| open(parent))
    };
    let block = if has_tenant { without_tenant() } else { open(parent) };
    block.map(Some).map_err(|why| TransferError::input(parent.display(), why))
}

/// Prometheus knows no tenants, no external labels in blocks, and no downsampling.
fn readable_blocks<'a>(contents: &'a Contents, summary: &mut RestoreSummary) -> Result<Vec<&'a BlockMeta>> {
    let (foreign, own): (Vec<&BlockMeta>, Vec<_>) =
        contents.blocks.iter().map(|meta| &**meta).partition(|meta| meta.is_foreign());
    let tenants = BTreeSet::from_iter(own.iter().map(|meta| tenant_of(meta)));
    if tenants.len() > 1 {
        return Err(TransferError::input(
            "--tenant",
            format!("name one of these: {}", Vec::from_iter(tenants).join(", ")),
        ));
    }
    let (raw, downsampled): (Vec<&BlockMeta>, Vec<_>) =
        own.into_iter().partition(|meta| meta.resolution() == 0);
    for (blocks, what) in
        [(foreign, "of other producers"), (downsampled, "with samples that are left only downsampled")]
    {
        if let Some(last_ms) = blocks.iter().map(|meta| meta.max_time).max() {
            let count = counted(blocks.len(), "block");
            let last = rfc3339(last_ms);
            summary.missing.push(format!(
                "Prometheus cannot read {count} {what}, up to {last}. Restore them into Koios"
            ));
        }
    }
    Ok(raw)
}

/// Groups blocks that are sorted by their start, so that no two groups overlap.
fn overlapping<'a>(blocks: &[&'a BlockMeta]) -> Vec<Vec<&'a BlockMeta>> {
    let mut groups = Vec::<Vec<&BlockMeta>>::new();
    let mut end_ms = i64::MIN;
    for meta in blocks {
        match groups.last_mut() {
            Some(group) if meta.min_time < end_ms => group.push(meta),
            _ => groups.push(vec![meta]),
        }
        end_ms = end_ms.max(meta.max_time);
    }
    groups
}
