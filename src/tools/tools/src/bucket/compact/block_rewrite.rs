//! `koios bucket rewrite --id`: relabels and deletes series in chosen blocks, with the flags and files of Thanos.
//!
//! Unlike there, the new block names the sources of the old one, so queries never read both.

use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use koios_block::Interval;
use koios_bucket_compaction::index_sample::open_index;
use koios_bucket_compaction::shared_bucket::bucket_scanner::BucketScanner;
use koios_compact::coordination::cleanup::find_replacement;
use koios_compact::series_changes::{LaterChanges, SeriesRewrite};
use koios_model::{BlockId, Labels, MatchType, Matcher, SystemClock};
use koios_objstore::Bucket;
use koios_promql::parse_any_selector;
use koios_store::BlockPool;
use koios_store::write_marks::{BlockMark, MarkDetails, put_mark};

use super::{CompactRun, run_job};
use crate::{ToolResult, write_line};

const ALL_TIMES: Interval = Interval { mint: i64::MIN, maxt: i64::MAX };

#[derive(Args, Debug)]
pub struct BlockRewriteArgs {
    /// Instead of --match: a block to change by the following flags, as in Thanos. Repeatable.
    #[arg(long, value_name = "ULID")]
    id: Vec<BlockId>,
    /// File with a list of relabel rules. Series that become equal are merged.
    #[arg(long = "rewrite.to-relabel-config-file", value_name = "FILE")]
    relabel_file: Option<PathBuf>,
    /// The same as YAML text instead of a file.
    #[arg(long = "rewrite.to-relabel-config", value_name = "YAML", conflicts_with = "relabel_file")]
    relabel: Option<String>,
    /// File with a list of `matchers` and `intervals` to delete after that.
    #[arg(long = "rewrite.to-delete-config-file", value_name = "FILE")]
    delete_file: Option<PathBuf>,
    /// The same as YAML text instead of a file.
    #[arg(long = "rewrite.to-delete-config", value_name = "YAML", conflicts_with = "delete_file")]
    delete: Option<String>,
    /// Print each change.
    #[arg(long = "rewrite.add-change-log", value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_value = "true", default_missing_value = "true", action = clap::ArgAction::Set)]
    prints_changes: bool,
    /// Let the old blocks be deleted. Without this flag they are protected, but no longer read.
    #[arg(long)]
    delete_blocks: bool,
}

/// The YAML of a pair of flags, with `$(NAME)` replaced as in Thanos.
fn content(file: Option<&PathBuf>, inline: Option<&String>) -> ToolResult<String> {
    let text = file
        .map(|file| koios_model::read_text(file).map_err(|e| format!("{}: {e}", file.display())))
        .transpose()?;
    Ok(koios_objstore::config::expand(text.as_ref().or(inline).map_or("", String::as_str), &|name| {
        std::env::var(name).ok()
    })?)
}

impl BlockRewriteArgs {
    fn read(&self) -> ToolResult<SeriesRewrite> {
        let relabel = content(self.relabel_file.as_ref(), self.relabel.as_ref())?;
        let delete = content(self.delete_file.as_ref(), self.delete.as_ref())?;
        let rules = koios_config::parse_relabel_list(&relabel, "--rewrite.to-relabel-config")?;
        let mut deletions = Vec::new();
        for one in koios_config::parse_thanos_deletions(&delete, "--rewrite.to-delete-config")? {
            let mut set = parse_any_selector(&one.matchers)
                .map_err(|e| format!("--rewrite.to-delete-config: {}: {e}", one.matchers))?;
            // As in Thanos, no matcher matches a missing label.
            let present = set.iter().filter_map(|m| Matcher::new(MatchType::NotEqual, &*m.name, "").ok());
            set.extend(Vec::from_iter(present));
            let ranges = one.intervals.iter().map(|&(mint, maxt)| Interval { mint, maxt });
            deletions.extend(
                ranges.chain(one.intervals.is_empty().then_some(ALL_TIMES)).map(|range| (set.clone(), range)),
            );
        }
        if rules.is_empty() && deletions.is_empty() {
            return Err(
                "--id needs a change. Add --rewrite.to-relabel-config or --rewrite.to-delete-config".into()
            );
        }
        // With the time 0, nodes do not wait to hear of this rewrite.
        let id = BlockId::from_parts(0, SystemClock::shared().now_ms() as u128).to_string();
        Ok(SeriesRewrite {
            id,
            selectors: vec![Vec::new()],
            range: ALL_TIMES,
            rules,
            external_labels: Labels::empty(),
            later: LaterChanges { deletions, rewrite: None },
            blocks: Some(self.id.iter().copied().collect()),
        })
    }

    pub(super) async fn run(self, mut job: CompactRun, bucket: Bucket, out: &mut dyn Write) -> ToolResult {
        let (rewrite, clock) = (Arc::new(self.read()?), SystemClock::shared());
        let mut scanner = BucketScanner::new(bucket.clone(), clock.clone(), 0);
        let before = scanner.scan().await?.blocks;
        for id in &self.id {
            let state = before
                .get(id)
                .ok_or_else(|| format!("there is no block {id}. `koios bucket ls` lists the blocks"))?;
            if state.held
                || state.deletion_ms.is_some()
                || find_replacement(&state.meta, before.values().map(|s| &*s.meta)).is_some()
            {
                return Err(format!(
                    "block {id} is protected, replaced or marked for deletion. Nothing was changed"
                )
                .into());
            }
            if self.prints_changes {
                let cache = job.scratch.join(&rewrite.id);
                let printed = print_changes(
                    &BlockPool::new(bucket.clone(), cache.clone(), Labels::empty()),
                    *id,
                    &rewrite,
                    out,
                )
                .await;
                let _ = std::fs::remove_dir_all(cache);
                printed?;
            }
        }
        if job.dry_run {
            return Ok(());
        }
        job.policy.series.rewrites.set(vec![rewrite.clone()]);
        job.policy.delete_delay_ms = i64::MAX;
        run_job(job, bucket.clone(), clock.clone(), out).await?;
        let (after, mut failed) = (scanner.scan().await?.blocks, Vec::new());
        for (id, state) in after.iter().filter(|(id, _)| self.id.contains(id)) {
            if state.deletion_ms.is_none() {
                failed.extend(rewrite.is_pending(state).then(|| id.to_string()));
                continue;
            }
            if !self.delete_blocks {
                let details = MarkDetails {
                    details: "original of a rewritten block",
                    reason: "manual",
                    replaced_by: &[],
                };
                put_mark(&bucket, BlockMark::Hold, *id, &details, clock.now_ms()).await?;
            }
            let new = find_replacement(&state.meta, after.values().map(|s| &*s.meta));
            write_line(
                out,
                &new.map_or_else(
                    || format!("{id} has no series left"),
                    |new| format!("{} replaces {id}", new[0]),
                ),
            )?;
        }
        if failed.is_empty() {
            Ok(())
        } else {
            Err(format!("not rewritten: {}. Run `koios bucket verify`", failed.join(", ")).into())
        }
    }
}

async fn print_changes(
    pool: &BlockPool,
    id: BlockId,
    rewrite: &SeriesRewrite,
    out: &mut dyn Write,
) -> ToolResult {
    let numbers: Arc<[u32]> = open_index(pool, id, None).await?.block().index().all_series()?.collect();
    let (block, mut count) = (open_index(pool, id, Some(numbers.clone())).await?, 0);
    for number in numbers.iter() {
        let old = block.block().index().series(*number)?;
        let Some(change) = rewrite.change(&old.labels, &old.chunks, block.block().meta()) else { continue };
        count += 1;
        let Some(new) = change.labels.filter(|_| !change.deleted.contains(&ALL_TIMES)) else {
            write_line(out, &format!("Deleted {}", old.labels))?;
            continue;
        };
        if new != old.labels {
            write_line(out, &format!("Relabelled {} {new}", old.labels))?;
        }
        change
            .deleted
            .iter()
            .try_for_each(|i| write_line(out, &format!("Deleted {new} from {} to {}", i.mint, i.maxt)))?;
    }
    write_line(out, &format!("series that change in block {id}: {count}"))
}
