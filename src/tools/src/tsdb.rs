//! `koios tsdb ls|analyze|dump`: inspects blocks without a running node.
//!
//! Flags and output are those of promtool. The implementation is in `koios_compact::inspect`.

use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use koios_compact::inspect::{self, DumpFormat, DumpOptions, InspectError, InspectedBlocks};
use koios_model::Matcher;

use crate::ToolResult;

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

#[derive(Args, Debug)]
pub struct DumpArgs {
    /// First time, milliseconds.
    #[arg(long, default_value_t = i64::MIN, allow_hyphen_values = true)]
    min_time: i64,
    /// Last time, milliseconds.
    #[arg(long, default_value_t = i64::MAX, allow_hyphen_values = true)]
    max_time: i64,
    /// Only series that match this selector. Repeatable.
    #[arg(long = "match", value_name = "SELECTOR")]
    selectors: Vec<String>,
    /// Output format.
    #[arg(long, value_enum, default_value = "prom")]
    format: Format,
    /// A data directory of Koios or Prometheus, or a directory of blocks.
    #[arg(default_value = "./data")]
    db: PathBuf,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Format {
    Prom,
    Openmetrics,
}

/// Runs a command.
pub(crate) fn run(what: TsdbCommand) -> ToolResult {
    let mut out = BufWriter::with_capacity(1 << 16, std::io::stdout().lock());
    show(what, &mut out)?;
    out.flush().map_err(crate::output_error)
}

fn show(what: TsdbCommand, out: &mut dyn Write) -> ToolResult {
    match what {
        TsdbCommand::Ls { human, db } => inspect::ls(&open(&db)?, human, out).map_err(Into::into),
        TsdbCommand::Analyze { limit, extended, selector, db, block } => {
            let db = open(&db)?;
            let matchers = selector.map_or(Ok(Vec::new()), |s| selected(&s))?;
            let found = match &block {
                None => db.blocks.last(),
                Some(id) => db.blocks.iter().find(|b| b.meta().ulid.to_string() == *id),
            };
            let wanted = block.unwrap_or_else(|| "(any)".to_owned());
            let found = found.ok_or_else(|| InspectError::NoBlock(wanted, db.dir.clone()))?;
            let analysis = inspect::analyze(found, &matchers, extended)?;
            analysis.write(found, limit, out).map_err(Into::into)
        }
        TsdbCommand::Dump(args) => {
            let sets = args.selectors.iter().map(|s| selected(s)).collect::<Result<_, _>>()?;
            let format = match args.format {
                Format::Prom => DumpFormat::Prometheus,
                Format::Openmetrics => DumpFormat::OpenMetrics,
            };
            let options = DumpOptions { min_time: args.min_time, max_time: args.max_time, sets, format };
            inspect::dump(&open(&args.db)?, &options, out).map_err(Into::into)
        }
    }
}

fn selected(selector: &str) -> ToolResult<Vec<Matcher>> {
    koios_promql::parse_selector(selector).map_err(|e| format!("--match {selector}: {e}").into())
}

/// Opens the blocks, and prints which data is not included.
fn open(path: &Path) -> ToolResult<InspectedBlocks> {
    let mut shown = inspect::open(path)?;
    if shown.dir != path {
        // Backfilled blocks that the node has not taken into its bucket yet.
        for entry in koios_actors::upload::ImportedBlocks::read(path)?.pending()? {
            match koios_block::Block::open(&entry.path) {
                Ok(block) => shown.blocks.push(block),
                Err(e) => shown.damaged.push((entry.id, e.to_string())),
            }
        }
        shown.blocks.sort_by_key(|b| (b.meta().min_time, b.meta().ulid));
        shown.blocks.dedup_by_key(|b| b.meta().ulid);
    }
    for (id, why) in &shown.damaged {
        eprintln!("koios: skipped block {id}: {why}");
    }
    if ["wal", "head"].iter().any(|log| path.join(log).is_dir()) {
        eprintln!(
            "koios: {} also has a WAL. Its samples are not in a block yet and are not shown",
            path.display()
        );
    }
    Ok(shown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser as _;
    use koios_block::{BlockMetaExtras, BlockWriter};
    use koios_model::{BlockId, Labels, SampleColumns};

    #[derive(clap::Parser)]
    struct Line {
        #[command(subcommand)]
        what: TsdbCommand,
    }

    #[test]
    fn flags_reach_the_blocks() {
        let dir = tempfile::tempdir().unwrap();
        let bucket = dir.path().join("bucket");
        std::fs::create_dir_all(&bucket).unwrap();
        let id = BlockId::from_parts(7, 7);
        let mut samples = SampleColumns::default();
        (0..10).for_each(|i| samples.push(i * 1000, i as f64));
        let mut w = BlockWriter::create(&bucket, id).unwrap();
        for job in ["a", "b"] {
            let labels = Labels::from_pairs([("__name__", "m"), ("job", job)]);
            w.add_series(&labels, &koios_chunk::encode_xor(&samples, 120)).unwrap();
        }
        w.finish(0, 10_000, BlockMetaExtras::default()).unwrap();
        let db = dir.path().display().to_string();
        let output = |args: &[&str]| {
            let what = Line::parse_from(["tsdb"].iter().chain(args)).what;
            let mut out = Vec::new();
            show(what, &mut out).map(|()| String::from_utf8(out).unwrap())
        };
        assert_eq!(output(&["ls", &db]).unwrap().lines().count(), 2);
        assert_eq!(output(&["list", "-r", &db]).unwrap().lines().count(), 2);
        assert_eq!(output(&["dump", &db]).unwrap().lines().count(), 20);
        let few = [
            "dump",
            "--min-time=2000",
            "--max-time=3000",
            "--match={job=\"a\"}",
            "--format=openmetrics",
            &db,
        ];
        assert_eq!(output(&few).unwrap(), "m{job=\"a\"} 2 2.000\nm{job=\"a\"} 3 3.000\n# EOF\n");
        let analysis = output(&["analyze", "--limit=1", "--extended", "--match={job=\"a\"}", &db]).unwrap();
        assert!(analysis.contains("Matched Series: 1\n") && analysis.contains("100% is 120"), "{analysis}");
        assert!(output(&["analyze", &db, &id.to_string()]).is_ok());
        for (args, want) in [
            (vec!["analyze", &db, "01M83HF9580C2THH5FQ3YMEJWH"], "koios tsdb ls"),
            (vec!["dump", "--match={job=", &db], "--match {job="),
            (vec!["ls", "/nowhere/at/all"], "list /nowhere"),
        ] {
            let why = output(&args).unwrap_err().to_string();
            assert!(why.contains(want), "{why}");
        }
    }
}
