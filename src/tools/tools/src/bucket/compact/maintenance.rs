//! `koios bucket downsample|cleanup|retention|protect|rewrite`: parts of the compactor's work as separate commands.
//!
//! Each command prints its steps and executes them only with `--no-dry-run`. The exception is `protect`,
//! which deletes nothing. The steps come from the same plan as for `compact --once`, without the other kinds
//! of steps, and are executed in the same way. So nodes and other tools may work on the bucket at the same
//! time.

use std::io::Write;
use std::path::PathBuf;

use clap::Args;
use koios_bucket_compaction::SeriesDeletion;
use koios_bucket_compaction::series_deletion::count_matching_series;
use koios_bucket_compaction::shared_bucket::delete_series;
use koios_compact::bucket_plan::CompactionPolicy;
use koios_model::timestamp::parse_time;
use koios_model::{BlockId, Clock, Labels, SystemClock};
use koios_store::write_marks::{BlockMark, MarkDetails, put_mark};
use koios_store::{BlockPool, OwnBlocks};

use super::{CompactRun, RetentionArgs, duration_ms, lease_manager, run_job};
use crate::ToolResult;
use crate::bucket::selector::SelectorArgs;
use crate::bucket::{self, BucketArgs};
use crate::write_line;

#[derive(Args, Debug)]
pub struct MaintenanceArgs {
    /// Do it. Without this flag the command only prints the steps.
    #[arg(long)]
    no_dry_run: bool,
    /// Time between marking a block for deletion and deleting it. 0s: delete immediately.
    #[arg(long, value_name = "DURATION", default_value = "48h")]
    delete_delay: String,
    /// Directory for temporary files. Default: <storage.path>/compact.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    bucket: BucketArgs,
}

#[derive(Args, Debug)]
pub struct CleanupArgs {
    /// Minimum age of Thanos blocks before they count.
    #[arg(long, value_name = "DURATION", default_value = "0s")]
    consistency_delay: String,
    #[command(flatten)]
    blocks: SelectorArgs,
    #[command(flatten)]
    maintenance: MaintenanceArgs,
}

#[derive(Args, Debug)]
pub struct RetentionRunArgs {
    #[command(flatten)]
    retention: RetentionArgs,
    #[command(flatten)]
    cleanup: CleanupArgs,
}

#[derive(Args, Debug)]
pub struct ProtectArgs {
    /// The block; repeatable.
    #[arg(long, value_name = "ULID", required = true)]
    id: Vec<BlockId>,
    /// Reason. It is stored in the mark.
    #[arg(long, value_name = "TEXT", default_value = "")]
    details: String,
    /// Remove the protection.
    #[arg(long)]
    remove: bool,
    #[command(flatten)]
    bucket: BucketArgs,
}

#[derive(Args, Debug)]
pub struct RewriteArgs {
    /// Series to delete, e.g. '{job="x"}'. External labels of the block can be used too. Repeatable.
    #[arg(
        long = "match",
        value_name = "SELECTOR",
        required_unless_present = "id",
        conflicts_with = "BlockRewriteArgs"
    )]
    selector: Vec<String>,
    /// Start of the time range to delete, RFC 3339 or seconds. Default: no limit.
    #[arg(long, value_name = "TIME", conflicts_with = "id")]
    min_time: Option<String>,
    /// End of the time range to delete. Default: no limit.
    #[arg(long, value_name = "TIME", conflicts_with = "id")]
    max_time: Option<String>,
    #[command(flatten)]
    blocks: super::block_rewrite::BlockRewriteArgs,
    #[command(flatten)]
    maintenance: MaintenanceArgs,
}

impl MaintenanceArgs {
    fn job(&self, policy: CompactionPolicy, removes_partial_uploads: bool) -> ToolResult<CompactRun> {
        let delete_delay_ms = duration_ms("delete-delay", &self.delete_delay)?;
        Ok(CompactRun {
            policy: CompactionPolicy { delete_delay_ms, ..policy },
            selector: SelectorArgs::default().read()?,
            consistency_ms: 0,
            dry_run: !self.no_dry_run,
            scratch: self.data_dir.clone().unwrap_or_else(|| self.bucket.storage_path.join("compact")),
            removes_partial_uploads,
        })
    }

    async fn run(&self, job: CompactRun, out: &mut dyn Write) -> ToolResult {
        let clock = SystemClock::shared();
        let bucket = bucket::open(&self.bucket, &*clock).await?;
        run_job(job, bucket, clock, out).await?;
        hint(self.no_dry_run, out)
    }
}

impl CleanupArgs {
    async fn run(
        &self,
        policy: CompactionPolicy,
        removes_partial_uploads: bool,
        out: &mut dyn Write,
    ) -> ToolResult {
        let job = CompactRun {
            selector: self.blocks.read()?,
            consistency_ms: duration_ms("consistency-delay", &self.consistency_delay)?,
            ..self.maintenance.job(policy, removes_partial_uploads)?
        };
        self.maintenance.run(job, out).await
    }
}

fn hint(done: bool, out: &mut dyn Write) -> ToolResult {
    if done { Ok(()) } else { write_line(out, "dry run: nothing was changed. Add --no-dry-run to do it") }
}

/// A policy that neither merges nor downsamples.
fn idle() -> CompactionPolicy {
    CompactionPolicy { merge: false, downsample: false, ..CompactionPolicy::default() }
}

/// Downsamples blocks.
pub(crate) async fn downsample(args: MaintenanceArgs, out: &mut dyn Write) -> ToolResult {
    args.run(args.job(CompactionPolicy { downsample: true, ..idle() }, false)?, out).await
}

/// Deletes replaced blocks, marked blocks and partial uploads.
pub(crate) async fn cleanup(args: CleanupArgs, out: &mut dyn Write) -> ToolResult {
    args.run(idle(), true, out).await
}

/// Marks the blocks that have outlived their retention.
pub(crate) async fn retention(args: RetentionRunArgs, out: &mut dyn Write) -> ToolResult {
    args.cleanup.run(CompactionPolicy { retention_ms: args.retention.read()?, ..idle() }, false, out).await
}

/// Protects blocks, or removes the protection.
pub(crate) async fn protect(args: ProtectArgs, clock: &dyn Clock, out: &mut dyn Write) -> ToolResult {
    let bucket = bucket::open(&args.bucket, clock).await?;
    for id in args.id {
        if args.remove {
            bucket.delete(&BlockMark::Hold.path(id)).await?;
            write_line(out, &format!("{id} is no longer protected"))?;
            continue;
        }
        bucket.find(&format!("{id}/meta.json")).await?.ok_or_else(|| format!("there is no block {id}"))?;
        let details = MarkDetails { details: &args.details, reason: "manual", replaced_by: &[] };
        put_mark(&bucket, BlockMark::Hold, id, &details, clock.now_ms()).await?;
        write_line(out, &format!("{id} is protected"))?;
    }
    Ok(())
}

/// Deletes series by rewriting their blocks.
pub(crate) async fn rewrite(args: RewriteArgs, out: &mut dyn Write) -> ToolResult {
    let clock = SystemClock::shared();
    if args.selector.is_empty() {
        let bucket = bucket::open(&args.maintenance.bucket, &*clock).await?;
        args.blocks.run(args.maintenance.job(idle(), false)?, bucket, out).await?;
        return hint(args.maintenance.no_dry_run, out);
    }
    let time = |flag: &str, text: &Option<String>, open: i64| match text {
        None => Ok(open),
        Some(text) => parse_time(text)
            .ok_or_else(|| format!("--{flag}={text} is not a time. Write e.g. 2026-01-31T00:00:00Z")),
    };
    let range = (time("min-time", &args.min_time, i64::MIN)?, time("max-time", &args.max_time, i64::MAX)?);
    let sets = args.selector.iter().map(|text| crate::tsdb::selected(text)).collect::<Result<Vec<_>, _>>()?;
    let bucket = bucket::open(&args.maintenance.bucket, &*clock).await?;
    let deletion = SeriesDeletion::new(&sets, range, &OwnBlocks::none(Labels::empty()));
    let cache = args.maintenance.bucket.storage_path.join("rewrite");
    let block_pool = BlockPool::new(bucket.clone(), cache.clone(), Labels::empty());
    let done = if args.maintenance.no_dry_run {
        let leases = lease_manager("rewrite", &bucket, &clock);
        delete_series::delete_series(&leases, &block_pool, &cache.join("deleting"), &deletion).await
    } else {
        count_matching_series(&bucket, &block_pool, &deletion).await
    };
    let _ = std::fs::remove_dir_all(&cache);
    let done = done?;
    write_line(out, &format!("series with samples to delete: {done}"))?;
    if !args.maintenance.no_dry_run {
        return hint(false, out);
    }
    run_job(args.maintenance.job(CompactionPolicy { clean: true, ..idle() }, false)?, bucket, clock, out)
        .await
}
