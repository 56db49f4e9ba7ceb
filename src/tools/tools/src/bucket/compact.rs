//! `koios bucket compact --once`: compacts, downsamples and cleans up a bucket until nothing is left to do.
//!
//! Works like `thanos compact` without `--wait`, with the same flags. `koios_compact::bucket_plan` plans the
//! steps and `koios_bucket_compaction` executes them, as in a node. This module has the flags, the order of the
//! phases and the summary. A block that cannot be read is marked and skipped; the rest continues. The command
//! takes over the lease of each group, even if a node holds it, and nodes that compact the same bucket leave
//! the group to it. Limits: one step at a time, 100,000 steps per group.

mod block_rewrite;
pub(crate) mod maintenance;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use clap::Args;
use koios_bucket_compaction::group_worker::WorkStopped;
use koios_bucket_compaction::shared_bucket::bucket_scanner::{BucketScanner, BucketSnapshot};
use koios_bucket_compaction::shared_bucket::cleanup::{self, PARTIAL_UPLOAD_AGE_MS};
use koios_bucket_compaction::shared_bucket::leases::LeaseGuard;
use koios_bucket_compaction::{GroupWorker, LeaseManager, WorkReport, WorkerContext};
use koios_compact::DedupMode;
use koios_compact::bucket_plan::{BlockState, CompactionPolicy, CompactionStep};
use koios_compact::coordination::lease::TTL_MS;
use koios_compact::merge_budget::MergeBudget;
use koios_model::duration::parse_duration;
use koios_model::size::{format_size, parse_size};
use koios_model::{BlockId, Clock, RequestMemory, SystemClock};
use koios_objstore::Bucket;
use koios_scheduler::ComputePool;
use koios_store::BlockSelector;
use tokio::runtime::Handle;

use crate::ToolResult;
use crate::bucket::selector::SelectorArgs;
use crate::bucket::{self, BucketArgs};
use crate::progress::ProgressLine;
use crate::write_line;

/// Maximum number of steps in the output.
const STEPS_MAX: usize = 100_000;
/// Attempts to take a lease that other nodes also try to take.
const LEASE_ATTEMPTS: usize = 8;

/// Flags, with the names that Thanos uses.
#[derive(Args, Debug)]
pub struct CompactArgs {
    /// Run all pending work, then exit. Running nodes compact their bucket automatically.
    #[arg(long, required = true)]
    once: bool,
    /// Print the steps without doing them.
    #[arg(long)]
    dry_run: bool,
    /// Replica label: blocks that differ only in it are merged and deduplicated. Repeatable.
    #[arg(long = "deduplication.replica-label", value_name = "LABEL", value_delimiter = ',')]
    replica_label: Vec<String>,
    /// Deduplication algorithm. `penalty`: for replicas that were scraped at different times, e.g. Prometheus HA pairs.
    /// Default: keep every distinct sample.
    #[arg(long = "deduplication.func", value_name = "NAME", default_value = "", value_parser = ["", "penalty"])]
    func: String,
    /// Minimum age of Thanos blocks before they are compacted.
    #[arg(long, value_name = "DURATION", default_value = "30m")]
    consistency_delay: String,
    /// Time between marking a block for deletion and deleting it. 0s: delete immediately.
    #[arg(long, value_name = "DURATION", default_value = "48h")]
    delete_delay: String,
    #[command(flatten)]
    retention: RetentionArgs,
    /// Overlapping blocks are always merged. The flag is taken because Thanos needs it for that.
    #[arg(long = "compact.enable-vertical-compaction")]
    _vertical: bool,
    #[command(flatten)]
    blocks: SelectorArgs,
    /// Disable downsampling.
    #[arg(long = "downsampling.disable")]
    downsampling_disable: bool,
    /// Minimum duration of a raw block before it is downsampled to 5m resolution.
    #[arg(long = "downsampling.5m-min-block-duration", value_name = "DURATION", default_value = "40h")]
    downsampling_5m_min_block: String,
    /// Minimum duration of a 5m block before it is downsampled to 1h resolution.
    #[arg(long = "downsampling.1h-min-block-duration", value_name = "DURATION", default_value = "10d")]
    downsampling_1h_min_block: String,
    /// Maximum index size of a compacted block. A larger result is split into several blocks.
    #[arg(long = "compact.block-max-index-size", value_name = "SIZE", default_value = "64GB")]
    block_max_index_size: String,
    /// Directory for temporary files. Default: <storage.path>/compact. Needs about 1.5 GiB plus 4.4 times the largest index.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    bucket: BucketArgs,
}

/// The retention of each resolution.
#[derive(Args, Debug)]
struct RetentionArgs {
    /// Retention of raw samples. 0d: no limit.
    #[arg(long = "retention.resolution-raw", value_name = "DURATION", default_value = "0d")]
    retention_raw: String,
    /// Retention of samples with 5m resolution. 0d: no limit.
    #[arg(long = "retention.resolution-5m", value_name = "DURATION", default_value = "0d")]
    retention_5m: String,
    /// Retention of samples with 1h resolution. 0d: no limit.
    #[arg(long = "retention.resolution-1h", value_name = "DURATION", default_value = "0d")]
    retention_1h: String,
}

impl RetentionArgs {
    /// As `CompactionPolicy::retention_ms`.
    fn read(&self) -> ToolResult<[i64; 3]> {
        Ok([
            duration_ms("retention.resolution-raw", &self.retention_raw)?,
            duration_ms("retention.resolution-5m", &self.retention_5m)?,
            duration_ms("retention.resolution-1h", &self.retention_1h)?,
        ])
    }
}

impl CompactArgs {
    fn policy(&self) -> ToolResult<CompactionPolicy> {
        let size = &self.block_max_index_size;
        let size = parse_size(size).map_err(|e| format!("--compact.block-max-index-size={size}: {e}"))?;
        let policy = CompactionPolicy {
            replica_labels: self.replica_label.clone(),
            how: if self.func == "penalty" { DedupMode::Penalty } else { DedupMode::Exact },
            downsample: !self.downsampling_disable,
            spans_ms: [
                duration_ms("downsampling.5m-min-block-duration", &self.downsampling_5m_min_block)?,
                duration_ms("downsampling.1h-min-block-duration", &self.downsampling_1h_min_block)?,
            ],
            retention_ms: self.retention.read()?,
            delete_delay_ms: duration_ms("delete-delay", &self.delete_delay)?,
            index_bytes_max: size / 20 * 19,
            ..CompactionPolicy::default()
        };
        policy.validate()?;
        Ok(policy)
    }
}

/// Parses a duration flag. A bare 0 is valid.
fn duration_ms(flag: &str, text: &str) -> ToolResult<i64> {
    match text {
        "0" => Ok(0),
        text => parse_duration(text).map_err(|e| format!("--{flag}={text}: {e}").into()),
    }
}

/// Compaction job for one bucket.
struct CompactRun {
    policy: CompactionPolicy,
    /// Other blocks are left alone.
    selector: BlockSelector,
    consistency_ms: i64,
    dry_run: bool,
    /// Directory for temporary files.
    scratch: PathBuf,
    /// Whether partial uploads are removed too.
    removes_partial_uploads: bool,
}

/// Runs the command.
pub(crate) async fn run(args: CompactArgs, out: &mut dyn Write) -> ToolResult {
    debug_assert!(args.once, "BUG: the flag is required");
    let clock = SystemClock::shared();
    let job = CompactRun {
        policy: args.policy()?,
        selector: args.blocks.read()?,
        consistency_ms: duration_ms("consistency-delay", &args.consistency_delay)?,
        dry_run: args.dry_run,
        scratch: args.data_dir.clone().unwrap_or_else(|| args.bucket.storage_path.join("compact")),
        removes_partial_uploads: true,
    };
    let bucket = bucket::open(&args.bucket, &*clock).await?;
    run_job(job, bucket, clock, out).await
}

async fn run_job(job: CompactRun, bucket: Bucket, clock: Arc<dyn Clock>, out: &mut dyn Write) -> ToolResult {
    let policy = job.policy;
    let mut snapshot = BucketScanner::new(bucket.clone(), clock.clone(), job.consistency_ms).scan().await?;
    snapshot.blocks.retain(|_, block| job.selector.matches(&block.meta, clock.now_ms()));
    bucket::print_damaged(&snapshot.damaged);
    let steps = planned(&policy, &snapshot, &*clock);
    if job.dry_run {
        for step in &steps {
            write_line(out, &step.to_string())?;
        }
        return write_line(out, &format!("{} steps for {} blocks", steps.len(), snapshot.blocks.len()));
    }
    let start = clock.mono_ns();
    let stop = Arc::new(AtomicBool::new(false));
    let stop_on_signal = stop.clone();
    let signal = tokio::spawn(async move {
        if tokio::signal::ctrl_c().await.is_ok() {
            stop_on_signal.store(true, Ordering::Relaxed);
        }
    });
    let leases = lease_manager("compact", &bucket, &clock);
    let context = WorkerContext {
        removed: None,
        bucket,
        clock: clock.clone(),
        pool: ComputePool::new(1, 1),
        budget: MergeBudget::new(u64::MAX, 1),
        memory: RequestMemory::unlimited(),
        disk: MergeBudget::new(u64::MAX, 1),
        make_room: Arc::new(|_| Ok(())),
        scratch: job.scratch,
        segment_bytes: koios_config::Config::default().koios.compact.segment_bytes,
        by: leases.owner.clone(),
        stop,
    };
    let progress = ProgressLine::new("compacting", Some(steps.len() as u64));
    let before = snapshot.blocks.len();
    let done = run_groups(&policy, &context, &leases, snapshot, &progress).await;
    signal.abort();
    drop(progress);
    let cleaned = match (job.removes_partial_uploads, &done) {
        (true, Ok(_)) => {
            cleanup::remove_partial_uploads(&leases, &context.scratch, PARTIAL_UPLOAD_AGE_MS, None).await
        }
        _ => Ok(0),
    };
    let _ = std::fs::remove_dir(&context.scratch);
    let (report, left) = done?;
    let cleaned = cleaned?;
    let seconds = (clock.mono_ns() - start) as f64 / 1e9;
    write_summary(out, &report, cleaned)?;
    let (read, written) = (format_size(report.bytes_read), format_size(report.bytes_written));
    write_line(
        out,
        &format!("{before} blocks before, {left} after, in {seconds:.1}s; read {read}, wrote {written}"),
    )
}

/// The leases of this process, which runs `command`.
fn lease_manager(command: &str, bucket: &Bucket, clock: &Arc<dyn Clock>) -> Arc<LeaseManager> {
    Arc::new(LeaseManager {
        disk_hangs: Arc::default(),
        bucket: bucket.clone(),
        owner: format!("koios bucket {command}, process {}", std::process::id()),
        generation: 0,
        ttl_ms: TTL_MS,
        clock: clock.clone(),
        net: Handle::current(),
        taken: AtomicU64::default(),
    })
}

fn write_summary(out: &mut dyn Write, report: &WorkReport, cleaned: usize) -> ToolResult {
    write_line(
        out,
        &format!("{} compactions of {} blocks, {} samples", report.merges, report.merged, report.samples),
    )?;
    let [five, hour] = report.coarse;
    write_line(out, &format!("{} blocks downsampled: {five} to 5m, {hour} to 1h", five + hour))?;
    let WorkReport { marked, deleted, .. } = report;
    write_line(
        out,
        &format!("{marked} marked for deletion, {deleted} deleted, {cleaned} partial uploads removed"),
    )?;
    report.passed_over.iter().try_for_each(|(id, why)| write_line(out, &format!("skipped {id}: {why}")))
}

/// Executes all steps, one group after the other. Returns what was done, and the number of remaining blocks.
async fn run_groups(
    policy: &CompactionPolicy,
    context: &WorkerContext,
    leases: &Arc<LeaseManager>,
    snapshot: BucketSnapshot,
    progress: &ProgressLine,
) -> ToolResult<(WorkReport, usize)> {
    let (mut report, mut left, mut outcome) = (WorkReport::default(), 0, Ok(()));
    for (family, blocks) in policy.groups(snapshot.blocks.into_values()) {
        if policy.next_step(&blocks, &snapshot.short, context.clock.now_ms()).is_none() {
            left += alive(&blocks);
            continue;
        }
        let lease = take_lease(leases, &family.id(), &family.text()).await?;
        let failed = snapshot.short.clone();
        let mut work = GroupWorker::new(context.clone(), policy.clone(), lease, blocks, failed)?;
        let done = work.run(&|step| progress.begin_step(step.to_string())).await;
        left += alive(&work.blocks);
        report.add(work.finish().await);
        match done {
            Err(WorkStopped::Failed(why)) => outcome = outcome.and(Err(why)),
            done => done.map_err(|halt| halt.to_string())?,
        }
    }
    outcome?;
    Ok((report, left))
}

fn alive(blocks: &BTreeMap<BlockId, BlockState>) -> usize {
    blocks.values().filter(|s| s.deletion_ms.is_none()).count()
}

/// Takes the lease of a group, even if a node holds it, because the operator wants the work done now.
async fn take_lease(leases: &Arc<LeaseManager>, group: &str, about: &str) -> ToolResult<LeaseGuard> {
    for _ in 0..LEASE_ATTEMPTS {
        let terms = leases.list_terms().await?.remove(group).unwrap_or_default();
        let next = terms.iter().max().map_or(1, |t| t + 1);
        if let Some(lease) = leases.try_acquire(group, next, about).await? {
            return Ok(lease);
        }
    }
    Err(format!("could not get the lease of {about}: other nodes keep taking it. Run the command again")
        .into())
}

/// The steps that would be taken if none of them fails.
fn planned(policy: &CompactionPolicy, snapshot: &BucketSnapshot, clock: &dyn Clock) -> Vec<CompactionStep> {
    let (mut blocks, mut steps, short) = (snapshot.blocks.clone(), Vec::new(), &snapshot.short);
    let now_ms = clock.now_ms();
    while let Some(step) = policy.next_step(&blocks, short, now_ms).filter(|_| steps.len() < STEPS_MAX) {
        let id = BlockId::from_parts(now_ms.max(0) as u64, steps.len() as u128);
        step.simulate(&mut blocks, id, now_ms);
        steps.push(step);
    }
    steps
}
