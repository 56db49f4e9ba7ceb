//! `koios bucket`: manages a bucket without a running node.
//!
//! The commands work like those of the same name in `thanos tools bucket`. Marks are Thanos' files, so both
//! programs respect them. This module has the flags and reads metas and marks; `table` prints the rows and
//! `verify` finds problems, and `repair` mends some. The
//! limits are those of the block catalogue.

mod accept;
mod compact;
mod copy;
mod repair;
pub(crate) mod selector;
pub(crate) mod table;
mod verify;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufWriter, Write};
use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, Subcommand, ValueEnum};
use koios_block::BlockMeta;
use koios_model::{BlockId, Clock, Matcher, SystemClock};
use koios_objstore::config::flags::read_bucket;
use koios_objstore::{Bucket, Provider};
use koios_store::write_marks::{BlockMark, MarkDetails, put_mark};
use koios_store::{Catalogue, VisibilityDelays};

use self::accept::AcceptArgs;
use self::compact::CompactArgs;
use self::compact::maintenance::{
    self, CleanupArgs, MaintenanceArgs, ProtectArgs, RetentionRunArgs, RewriteArgs,
};
use self::copy::{ReplicateArgs, UploadArgs};
use self::selector::SelectorArgs;
use crate::ToolResult;
use crate::{output_error, write_line};

#[derive(Debug, Subcommand)]
pub enum BlocksCommand {
    /// List the blocks, one per line.
    Ls {
        /// Output format: a table, one meta.json per line, or one id per line.
        #[arg(short, long, value_enum, default_value = "wide")]
        output: OutputFormat,
        /// Leave out the blocks that are marked for deletion.
        #[arg(long)]
        exclude_delete: bool,
        #[command(flatten)]
        blocks: SelectorArgs,
        #[command(flatten)]
        bucket: BucketArgs,
    },
    /// Show a table of blocks, filtered by external labels.
    Inspect {
        /// Only blocks whose external labels match, e.g. 'cluster="eu"'; repeatable.
        #[arg(short = 'l', long, value_name = "MATCHER")]
        selector: Vec<String>,
        /// Columns to sort by, e.g. FROM; repeatable.
        #[arg(long, value_name = "COLUMN", default_value = "FROM")]
        sort_by: Vec<String>,
        /// Output format.
        #[arg(short, long, value_enum, default_value = "table")]
        output: OutputFormat,
        #[command(flatten)]
        bucket: BucketArgs,
    },
    /// Verify all blocks. The exit status is 1 if there are issues.
    Verify {
        /// Only these blocks; repeatable.
        #[arg(long, value_name = "ULID")]
        id: Vec<BlockId>,
        /// Replace blocks that have invalid labels, repeated chunks or samples outside of their times.
        #[arg(long)]
        repair: bool,
        #[command(flatten)]
        bucket: BucketArgs,
    },
    /// Add or remove a mark on a block.
    Mark {
        /// Type of the mark.
        #[arg(long, value_enum)]
        marker: MarkArg,
        /// The block; repeatable.
        #[arg(long, value_name = "ULID", required = true)]
        id: Vec<BlockId>,
        /// Reason. It is stored in the mark.
        #[arg(long, value_name = "TEXT", default_value = "")]
        details: String,
        /// Remove the mark.
        #[arg(long)]
        remove: bool,
        #[command(flatten)]
        bucket: BucketArgs,
    },
    /// Compact, deduplicate and downsample all blocks.
    ///
    /// It also applies the retention, and deletes marked blocks.
    Compact(Box<CompactArgs>),
    /// Downsample blocks. Dry run by default.
    Downsample(MaintenanceArgs),
    /// Delete replaced blocks, marked blocks and partial uploads.
    ///
    /// Dry run by default.
    Cleanup(CleanupArgs),
    /// Mark the blocks that are older than a retention for deletion.
    ///
    /// Dry run by default.
    Retention(RetentionRunArgs),
    /// Copy blocks to another bucket.
    Replicate(ReplicateArgs),
    /// Upload the blocks of a local directory, with external labels.
    UploadBlocks(UploadArgs),
    /// Protect a block from compaction and deletion by Koios.
    ///
    /// That holds even if it is already marked for deletion.
    Protect(ProtectArgs),
    /// Delete or relabel series by rewriting blocks. Dry run by default.
    Rewrite(RewriteArgs),
    /// Let a node use a bucket that is not the one it knows.
    Accept(AcceptArgs),
}

#[derive(Args, Debug)]
pub struct BucketArgs {
    /// Object storage configuration in Thanos' format. Default: the local directory <storage.path>/bucket.
    #[arg(long = "objstore.config-file", env = "KOIOS_OBJSTORE_CONFIG_FILE", value_name = "FILE")]
    objstore_config_file: Option<PathBuf>,
    /// The same as YAML text instead of a file.
    #[arg(long = "objstore.config", value_name = "YAML", conflicts_with = "objstore_config_file")]
    objstore_config: Option<String>,
    /// Data directory of the node.
    #[arg(long = "storage.path", default_value = "./data", value_name = "DIR")]
    storage_path: PathBuf,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OutputFormat {
    Wide,
    Json,
    Table,
    Csv,
    Tsv,
    Ids,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum MarkArg {
    #[value(name = "deletion-mark.json")]
    Deletion,
    #[value(name = "no-compact-mark.json")]
    NoCompact,
    #[value(name = "no-downsample-mark.json")]
    NoDownsample,
}

impl MarkArg {
    fn mark(self) -> BlockMark {
        match self {
            MarkArg::Deletion => BlockMark::Deletion,
            MarkArg::NoCompact => BlockMark::NoCompact,
            MarkArg::NoDownsample => BlockMark::NoDownsample,
        }
    }

    fn file(self) -> &'static str {
        self.mark().file_name()
    }
}

/// A block and its marks.
struct ListedBlock {
    meta: Arc<BlockMeta>,
    marks: BTreeSet<&'static str>,
}

impl ListedBlock {
    fn is_marked_for_deletion(&self) -> bool {
        self.marks.contains(MarkArg::Deletion.file())
    }

    /// Whether its external labels satisfy all matchers.
    fn has_labels(&self, matchers: &[Matcher]) -> bool {
        let labels = self.meta.external_labels();
        matchers.iter().all(|m| m.matches(labels.get(&m.name).map_or("", String::as_str)))
    }
}

/// Runs a command.
pub(crate) fn run(what: BlocksCommand) -> ToolResult {
    let mut out = BufWriter::new(crate::output::Printer);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    let result = runtime.block_on(work(what, &*SystemClock::shared(), &mut out));
    out.flush().map_err(output_error)?;
    result
}

async fn work(what: BlocksCommand, clock: &dyn Clock, out: &mut dyn Write) -> ToolResult {
    match what {
        BlocksCommand::Ls { output, exclude_delete, blocks, bucket } => {
            let selector = blocks.read()?;
            let (mut found, damaged) = read(&open(&bucket, clock).await?).await?;
            print_damaged(&damaged);
            found.retain(|f| {
                selector.matches(&f.meta, clock.now_ms()) && !(exclude_delete && f.is_marked_for_deletion())
            });
            table::write(&found, output, out)
        }
        BlocksCommand::Inspect { selector, sort_by, output, bucket } => {
            let sets = selector.iter().map(|s| matchers(s)).collect::<Result<Vec<_>, _>>()?;
            let (mut found, damaged) = read(&open(&bucket, clock).await?).await?;
            print_damaged(&damaged);
            found.retain(|f| sets.iter().all(|set| f.has_labels(set)));
            table::sort(&mut found, &sort_by)?;
            table::write(&found, output, out)
        }
        BlocksCommand::Verify { id, repair, bucket: args } => {
            let bucket = open(&args, clock).await?;
            let (mut found, mut damaged) = read(&bucket).await?;
            if !id.is_empty() {
                found.retain(|f| id.contains(&f.meta.ulid));
                damaged.retain(|d, _| id.contains(d));
            }
            verify::run(&bucket, &args.storage_path.join("verify"), &found, damaged, repair, out).await
        }
        BlocksCommand::Compact(args) => compact::run(*args, out).await,
        BlocksCommand::Downsample(args) => maintenance::downsample(args, out).await,
        BlocksCommand::Cleanup(args) => maintenance::cleanup(args, out).await,
        BlocksCommand::Retention(args) => maintenance::retention(args, out).await,
        BlocksCommand::Replicate(args) => copy::replicate(&args, clock, out).await,
        BlocksCommand::UploadBlocks(args) => copy::upload(&args, clock, out).await,
        BlocksCommand::Protect(args) => maintenance::protect(args, clock, out).await,
        BlocksCommand::Rewrite(args) => maintenance::rewrite(args, out).await,
        BlocksCommand::Accept(args) => accept::run(&args, out),
        BlocksCommand::Mark { marker, id, details, remove, bucket } => {
            let bucket = open(&bucket, clock).await?;
            for id in id {
                if remove {
                    bucket.delete(&format!("{id}/{}", marker.file())).await?;
                } else {
                    mark(&bucket, marker, id, &details, clock.now_ms() / 1000).await?;
                }
                let done = if remove { "removed from" } else { "written for" };
                write_line(out, &format!("{} {done} {id}", marker.file()))?;
            }
            Ok(())
        }
    }
}

/// Parses matchers, with or without braces.
pub(crate) fn matchers(text: &str) -> ToolResult<Vec<Matcher>> {
    let selector = if text.starts_with('{') { text.to_owned() } else { format!("{{{text}}}") };
    koios_promql::parse_selector(&selector).map_err(|e| format!("--selector {text}: {e}").into())
}

/// Opens the bucket that the flags select.
pub(crate) async fn open(args: &BucketArgs, clock: &dyn Clock) -> ToolResult<Bucket> {
    let (file, inline) = (args.objstore_config_file.as_deref(), args.objstore_config.as_deref());
    let config = read_bucket(file, inline, &args.storage_path)?;
    if file.is_none() && inline.is_none() {
        koios_migration::check_version(&args.storage_path)?;
    }
    // A node would create the directory. If it does not exist here, the path is probably wrong.
    if let Provider::Filesystem(dir) = &config.provider
        && !dir.is_dir()
    {
        let flag = match (file, inline) {
            (None, None) => "--storage.path",
            _ => "the directory in the object store's YAML",
        };
        return Err(format!("{}: no such bucket. Check {flag}", dir.display()).into());
    }
    let fresh = BlockId::from_parts(clock.now_ms().max(0) as u64, u128::from(std::process::id()));
    Bucket::open(&config, fresh).await.map_err(Into::into)
}

/// Blocks by id with their marks, and the corrupted blocks with the reason.
async fn read(bucket: &Bucket) -> ToolResult<(Vec<ListedBlock>, BTreeMap<BlockId, String>)> {
    // Marked blocks are shown too.
    let all = VisibilityDelays { ignore_deletion_marks_ms: i64::MAX, consistency_delay_ms: 0 };
    let mut catalogue = Catalogue::new(bucket.clone(), SystemClock::shared(), all);
    // The marks come first: a compactor uploads a block before it marks the sources, so the list has their replacement.
    let mut marks: BTreeMap<BlockId, BTreeSet<&'static str>> = BTreeMap::new();
    for (path, _) in bucket.list("").await? {
        let Some((id, file)) = path.split_once('/') else { continue };
        let marker = MarkArg::value_variants().iter().find(|m| m.file() == file);
        if let (Some(marker), Ok(id)) = (marker, id.parse()) {
            marks.entry(id).or_default().insert(marker.file());
        }
    }
    let view = catalogue.refresh().await?;
    let found = |(id, meta): (&BlockId, &Arc<BlockMeta>)| ListedBlock {
        meta: meta.clone(),
        marks: marks.remove(id).unwrap_or_default(),
    };
    Ok((view.blocks().iter().map(found).collect(), view.damaged_blocks().clone()))
}

pub(crate) fn print_damaged(damaged: &BTreeMap<BlockId, String>) {
    for (id, why) in damaged {
        eprintln!("koios: skipped block {id}: {why}");
    }
}

/// Writes a mark with its details and time in seconds. An existing mark is not overwritten, because its time counts.
async fn mark(bucket: &Bucket, marker: MarkArg, id: BlockId, details: &str, seconds: i64) -> ToolResult {
    let path = format!("{id}/{}", marker.file());
    bucket.get(&format!("{id}/meta.json")).await?;
    if bucket.find(&path).await?.is_some() {
        return Err(format!("{path} already exists. Remove it first with --remove").into());
    }
    let details = MarkDetails { details, reason: "manual", replaced_by: &[] };
    Ok(put_mark(bucket, marker.mark(), id, &details, seconds * 1000).await?)
}

#[cfg(test)]
mod tests;
