//! `koios tsdb ls|analyze|dump`: inspects blocks without a running node.
//!
//! Flags and output are those of `promtool tsdb list|analyze|dump`. Reads a data directory of Prometheus, one of Koios
//! (its `bucket`), or any directory of blocks. Samples in a head or a WAL are not shown. Damaged blocks are named and
//! skipped.

mod analyze;
mod dump;
mod ls;

use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use clap::Subcommand;
use koios_block::{Block, BlockMeta, list_blocks};
use koios_block_upload::ImportedBlocks;
use koios_model::Matcher;
use koios_model::duration::format_go_duration;

use self::dump::DumpArgs;
use crate::{ToolResult, output_error};

#[derive(Debug, Subcommand)]
pub enum TsdbCommand {
    /// List the blocks.
    #[command(alias = "list")]
    Ls {
        /// Readable times and sizes.
        #[arg(short = 'r', long = "human-readable")]
        human: bool,
        /// A data directory of Koios or Prometheus, or a directory of blocks.
        #[arg(default_value = "./data")]
        db: PathBuf,
    },
    /// Analyze churn, label cardinality and chunk utilization of a block.
    Analyze {
        /// Maximum number of items per list.
        #[arg(long, default_value_t = 20)]
        limit: usize,
        /// Read every chunk too.
        #[arg(long)]
        extended: bool,
        /// Only series that match this selector, e.g. '{job="api"}'.
        #[arg(long = "match", value_name = "SELECTOR")]
        selector: Option<String>,
        /// A data directory of Koios or Prometheus, or a directory of blocks.
        #[arg(default_value = "./data")]
        db: PathBuf,
        /// The block. Default: the newest one.
        block: Option<String>,
    },
    /// Print all samples, one per line.
    Dump(DumpArgs),
}

/// Runs a command.
pub(crate) fn run(what: TsdbCommand) -> ToolResult {
    let mut out = BufWriter::with_capacity(1 << 16, std::io::stdout().lock());
    show(what, &mut out)?;
    out.flush().map_err(output_error)
}

fn show(what: TsdbCommand, out: &mut dyn Write) -> ToolResult {
    match what {
        TsdbCommand::Ls { human, db } => ls::write(&open(&db)?, human, out).map_err(output_error),
        TsdbCommand::Analyze { limit, extended, selector, db, block } => {
            let blocks = open(&db)?;
            let matchers = selector.map_or(Ok(Vec::new()), |s| selected(&s))?;
            let is_wanted = |b: &&Block| block.as_ref().is_none_or(|id| b.meta().ulid.to_string() == *id);
            let found = blocks.iter().rfind(is_wanted).ok_or_else(|| {
                let (id, dir) = (block.as_deref().unwrap_or("(any)"), block_dir(&db));
                format!("block {id} is not in {}. `koios tsdb ls` names the blocks", dir.display())
            })?;
            analyze::analyze(found, &matchers, extended)?.write(found, limit, out).map_err(output_error)
        }
        TsdbCommand::Dump(args) => dump::run(&args, out),
    }
}

pub(crate) fn selected(selector: &str) -> ToolResult<Vec<Matcher>> {
    // PromQL refuses a selector that matches the empty set, such as `{job!="a"}`.
    let of_named_series = |error| {
        koios_promql::parse_selector(&selector.replacen('{', "{__name__!=\"\",", 1)).map_err(|_| error)
    };
    koios_promql::parse_selector(selector)
        .or_else(of_named_series)
        .map_err(|e| format!("--match {selector}: {e}").into())
}

/// The time range of a block as promtool prints it.
fn duration(meta: &BlockMeta) -> String {
    format_go_duration((i128::from(meta.max_time) - i128::from(meta.min_time)) * 1_000_000)
}

/// `path/bucket` if that exists, otherwise `path`.
fn block_dir(path: &Path) -> PathBuf {
    Some(path.join("bucket")).filter(|bucket| bucket.is_dir()).unwrap_or_else(|| path.to_path_buf())
}

/// Opens the blocks, sorted by time, and prints which data is not included.
fn open(path: &Path) -> ToolResult<Vec<Block>> {
    let dir = block_dir(path);
    let mut entries = list_blocks(&dir)?;
    if dir != path {
        // Backfilled blocks that the node has not taken into its bucket yet.
        entries.extend(ImportedBlocks::read(path)?.pending()?);
    }
    let mut blocks = Vec::new();
    for entry in entries {
        match Block::open(&entry.path) {
            Ok(block) => blocks.push(block),
            Err(why) => eprintln!("koios: skipped block {}: {why}", entry.id),
        }
    }
    blocks.sort_by_key(|b| (b.meta().min_time, b.meta().ulid));
    blocks.dedup_by_key(|b| b.meta().ulid);
    if ["wal", "head"].iter().any(|log| path.join(log).is_dir()) {
        eprintln!(
            "koios: {} also has a WAL. Its samples are not in a block yet and are not shown",
            path.display()
        );
    }
    Ok(blocks)
}

#[cfg(test)]
mod tests;
