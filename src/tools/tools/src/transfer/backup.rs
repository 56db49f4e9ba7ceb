//! The flags and the output of `koios backup` and `koios restore`.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use indicatif::HumanBytes;
use koios_import_export::backup::{self, Backup, Contents, HttpCluster, Restore, RestoreTo};
use koios_import_export::{GivenTime, Selection};
use koios_model::format::counted;
use koios_model::timestamp::rfc3339;
use koios_objstore::BucketConfig;
use koios_objstore::config::flags::read_bucket;

use super::copied_bucket::additions;
use super::{NodeArgs, SOME_SKIPPED, Terminal, given_time};
use crate::ToolResult;
use crate::client::ClientArgs;
use crate::output::printable;

#[derive(Args, Debug)]
struct PlaceArgs {
    /// The directory of the backups.
    #[arg(required_unless_present = "config_file")]
    directory: Option<PathBuf>,
    /// A bucket for the backups instead, in the format of --objstore.config-file.
    #[arg(long = "backup.config-file", value_name = "FILE", conflicts_with = "directory")]
    config_file: Option<PathBuf>,
}

impl PlaceArgs {
    fn place(self) -> ToolResult<BucketConfig> {
        match self.directory {
            Some(dir) if dir.to_string_lossy().contains("://") => {
                Err("name a bucket with --backup.config-file".into())
            }
            Some(dir) => Ok(BucketConfig::directory(dir)),
            None => Ok(read_bucket(self.config_file.as_deref(), None, "".as_ref())?),
        }
    }
}

#[derive(Args, Debug)]
pub struct BackupArgs {
    #[command(flatten)]
    place: PlaceArgs,
    /// A node's HTTP address.
    #[arg(long, default_value = "http://127.0.0.1:9090")]
    url: String,
    /// After a complete backup, delete those of this cluster before the last COUNT complete ones.
    #[arg(long, value_name = "COUNT", default_value = "30")]
    keep: std::num::NonZeroUsize,
    /// Read back all blocks of earlier backups, and not only a share.
    #[arg(long)]
    verify: bool,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Debug)]
pub struct RestoreArgs {
    #[command(flatten)]
    place: PlaceArgs,
    /// Only list the backups.
    #[arg(long)]
    list: bool,
    /// Use the last backup up to this time: RFC 3339, seconds, or a duration before now like 2d. Default: the last one.
    #[arg(long, value_name = "TIME", value_parser = crate::times::time, allow_hyphen_values = true)]
    backup: Option<i64>,
    /// Only series that match this selector. Repeatable.
    #[arg(long = "match", value_name = "SELECTOR")]
    selectors: Vec<String>,
    /// Only samples from this time on.
    #[arg(long, value_name = "TIME", value_parser = given_time, allow_hyphen_values = true)]
    start: Option<GivenTime>,
    /// Only samples up to this time.
    #[arg(long, value_name = "TIME", value_parser = given_time, allow_hyphen_values = true)]
    end: Option<GivenTime>,
    /// Write a directory that Prometheus opens, instead of sending the samples to a cluster.
    #[arg(long, short, value_name = "DIR", conflicts_with = "url")]
    output: Option<PathBuf>,
    #[command(flatten)]
    node: NodeArgs,
}

fn finish(summary: &str, missing: &[String]) -> ExitCode {
    missing.iter().for_each(|what| eprintln!("koios: {}", printable(what)));
    println!("{summary}{}", if missing.is_empty() { "" } else { ". Some data is missing" });
    if missing.is_empty() { ExitCode::SUCCESS } else { SOME_SKIPPED.into() }
}

impl BackupArgs {
    pub(crate) async fn run(self) -> ToolResult<ExitCode> {
        let node = NodeArgs { url: self.url, tenant: None, client: self.client }.address()?;
        let (place, scratch, terminal) = (self.place.place()?, std::env::temp_dir(), Terminal::default());
        let backup = Backup { place, keep: self.keep.get(), verifies_all: self.verify, scratch };
        let done = backup.run(&HttpCluster::new(node, &terminal), &terminal).await?;
        drop(terminal);
        done.notes.iter().for_each(|note| eprintln!("koios: {}", printable(note)));
        if done.pruned > 0 {
            eprintln!("koios: {} deleted", counted(done.pruned, "earlier backup"));
        }
        if done.read_bytes > 0 {
            eprintln!("koios: {} of earlier backups were read back", HumanBytes(done.read_bytes));
        }
        let summary = format!(
            "backup {}: {} with {}, of which {} were copied and verified",
            rfc3339(done.manifest.time_ms),
            counted(done.manifest.blocks.len(), "block"),
            HumanBytes(done.manifest.bytes),
            HumanBytes(done.copied_bytes)
        );
        Ok(finish(&summary, &done.manifest.missing))
    }
}

impl RestoreArgs {
    pub(crate) async fn run(self) -> ToolResult<ExitCode> {
        let place = self.place.place()?;
        if self.list {
            for one in backup::list(&place).await? {
                let state = if one.missing.is_empty() { "complete" } else { "incomplete" };
                let blocks = counted(one.blocks.len(), "block");
                let cluster = if one.cluster.is_empty() { "" } else { "  cluster " };
                let (time, bytes) = (rfc3339(one.time_ms), HumanBytes(one.bytes));
                println!("{time}  {state}  {blocks}  {bytes}{cluster}{}", printable(&one.cluster));
            }
            return Ok(ExitCode::SUCCESS);
        }
        let selectors =
            self.selectors.iter().map(|text| crate::tsdb::selected(text)).collect::<ToolResult<_>>()?;
        let selection = Selection { selectors, start: self.start, end: self.end, ..Selection::default() };
        let tenant = self.node.tenant.clone();
        let to = match self.output {
            Some(dir) => RestoreTo::Directory(dir),
            None => RestoreTo::Cluster(self.node.address()?.into()),
        };
        let (mut contents, scratch) = (Contents::read(&place, self.backup).await?, tempfile::tempdir()?);
        if let Some(bucket) = contents.copied_bucket() {
            let additions = additions(bucket, scratch.path()).await?;
            contents.add(additions)?;
        }
        let done = Restore { contents, selection, tenant, to }.run(&Terminal::default()).await?;
        let from = done.time_ms.map(|ms| format!(" from backup {}", rfc3339(ms))).unwrap_or_default();
        if done.blocks == 0 && done.held_blocks == 0 && done.rule_groups == 0 && done.missing.is_empty() {
            return Err(format!(
                "no samples were restored{from}. Check the selection, or choose an earlier one with --backup"
            )
            .into());
        }
        let rules = if done.rule_groups > 0 {
            format!(" and {}", counted(done.rule_groups, "rule group"))
        } else {
            String::new()
        };
        let held = match done.held_blocks {
            0 => String::new(),
            count => format!(". The cluster had the samples of {} already", counted(count, "block")),
        };
        Ok(finish(&format!("{}{rules} restored{from}{held}", counted(done.blocks, "block")), &done.missing))
    }
}
