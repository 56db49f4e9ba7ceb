//! The flags and the output of `koios import`, `export` and `compare`. `koios_import_export` does their work.

mod backup;
mod compare;
mod copied_bucket;

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use koios_import_export::export::Export;
use koios_import_export::import::{Import, ImportInput};
use koios_import_export::text::{CsvOptions, FileOptions};
use koios_import_export::{GivenTime, Reporter, Selection, ServerAddress, Skipped, TransferError};
use koios_model::Labels;
use koios_model::format::counted;

pub use self::backup::{BackupArgs, RestoreArgs};
pub use self::compare::CompareArgs;
use crate::ToolResult;
use crate::client::{ClientArgs, has_port, node_url, read_config};
use crate::progress::ProgressLine;

/// The exit status if some samples were skipped and the others transferred.
const SOME_SKIPPED: u8 = 3;

#[derive(Args, Debug)]
pub struct ImportArgs {
    /// Files with OpenMetrics, a dump of promtool, JSON lines of VictoriaMetrics or CSV,
    /// plain or compressed with gzip; - for standard input. Or one server: the URL of Prometheus,
    /// Mimir, VictoriaMetrics or Koios, or grpc://HOST:PORT (with TLS grpcs://) for Thanos.
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<String>,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    selection: SelectionArgs,
    /// File with credentials and TLS settings for the source, in the format of --http.config.file.
    #[arg(long = "source.http.config.file", value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// The tenant in the source.
    #[arg(long = "source.tenant", value_name = "NAME")]
    source_tenant: Option<String>,
    /// Where an unfinished import remembers how far it has come. Default: a file in the working directory.
    #[arg(long = "state.file", value_name = "FILE")]
    state_file: Option<PathBuf>,
    /// Read and check everything, but store nothing.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    files: FileArgs,
}

#[derive(Args, Debug)]
struct FileArgs {
    /// The encoding of files without a byte order mark, e.g. windows-1252. Default: UTF-8.
    #[arg(long, value_name = "NAME")]
    encoding: Option<String>,
    /// The column with the times. Default: one with a name like time, timestamp or date.
    #[arg(long = "csv.time", value_name = "COLUMN")]
    time: Option<String>,
    /// The metric name of the values. Default: that in the column metric, or in the header.
    #[arg(long = "csv.metric", value_name = "NAME")]
    metric: Option<String>,
    /// A column that is a label although it has numbers. Repeatable.
    #[arg(long = "csv.label", value_name = "COLUMN")]
    labels: Vec<String>,
    /// The decimal mark, if the numbers do not show it.
    #[arg(long = "csv.decimal", value_name = "MARK", value_parser = ["point", "comma"])]
    decimal: Option<String>,
    /// How to read 01/02/2026, if the other dates do not show it.
    #[arg(long = "csv.date-order", value_name = "ORDER", value_parser = ["day-first", "month-first"])]
    date_order: Option<String>,
    /// Read times without a zone in that of this machine, or of the variable TZ. Default: UTC.
    #[arg(long = "csv.local-time")]
    is_local_time: bool,
}

impl FileArgs {
    fn options(self) -> FileOptions {
        let Self { encoding, time, metric, labels, decimal, date_order, is_local_time } = self;
        let has_decimal_comma = decimal.map(|mark| mark == "comma");
        let is_month_first = date_order.map(|order| order == "month-first");
        FileOptions {
            encoding,
            csv: CsvOptions { time, metric, labels, has_decimal_comma, is_month_first, is_local_time },
        }
    }
}

#[derive(Args, Debug)]
pub struct ExportArgs {
    /// The file to write. It is compressed if its name ends with .gz. Default: standard output.
    #[arg(long, short, value_name = "FILE")]
    output: Option<PathBuf>,
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    selection: SelectionArgs,
}

#[derive(Args, Debug)]
struct NodeArgs {
    /// A node's HTTP address.
    #[arg(long, default_value = "http://127.0.0.1:9090")]
    url: String,
    /// The tenant in the cluster.
    #[arg(long, value_name = "NAME")]
    tenant: Option<String>,
    #[command(flatten)]
    client: ClientArgs,
}

#[derive(Args, Debug)]
struct SelectionArgs {
    /// First time: seconds, RFC 3339, or a duration before now like 30d. Default: that of the oldest sample.
    #[arg(long, value_name = "TIME", value_parser = given_time, allow_hyphen_values = true)]
    start: Option<GivenTime>,
    /// Last time. Default: now.
    #[arg(long, value_name = "TIME", value_parser = given_time, allow_hyphen_values = true)]
    end: Option<GivenTime>,
    /// Only series that match this selector. Repeatable.
    #[arg(long = "match", value_name = "SELECTOR")]
    selectors: Vec<String>,
    /// Remove this label. Series that differ only in it are merged as replicas. Repeatable.
    #[arg(long = "drop-label", value_name = "NAME")]
    dropped_labels: Vec<String>,
    /// Give this label to each series that does not have it. Repeatable.
    #[arg(long = "add-label", value_name = "NAME=VALUE", value_parser = name_and_value)]
    added_labels: Vec<(String, String)>,
    /// Give each series the external labels of the Prometheus or Koios that it comes from.
    #[arg(long)]
    keep_external_labels: bool,
}

fn given_time(text: &str) -> Result<GivenTime, String> {
    Ok(GivenTime { text: text.to_owned(), ms: crate::times::time(text)? })
}

fn name_and_value(text: &str) -> Result<(String, String), String> {
    let (name, value) =
        text.split_once('=').filter(|(name, _)| !name.is_empty()).ok_or("write NAME=VALUE")?;
    let unquoted = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
    Ok((name.to_owned(), unquoted.unwrap_or(value).to_owned()))
}

fn address(
    url: &str,
    file: Option<&Path>,
    flag: &'static str,
    tenant: Option<String>,
) -> ToolResult<ServerAddress> {
    Ok(ServerAddress {
        url: node_url(url),
        config: read_config(file, flag, true)?,
        config_flag: flag,
        tenant,
    })
}

impl NodeArgs {
    fn address(self) -> ToolResult<ServerAddress> {
        let (url, config) = (node_url(&self.url), self.client.config(true)?);
        Ok(ServerAddress { url, config, config_flag: "--http.config.file", tenant: self.tenant })
    }
}

impl SelectionArgs {
    fn selection(self) -> ToolResult<Selection> {
        Ok(Selection {
            selectors: self
                .selectors
                .iter()
                .map(|text| crate::tsdb::selected(text))
                .collect::<ToolResult<_>>()?,
            start: self.start,
            end: self.end,
            dropped_labels: self.dropped_labels,
            added_labels: Labels::from_pairs(self.added_labels),
            keeps_external_labels: self.keep_external_labels,
        })
    }
}

/// Whether a source is a URL, or `HOST:PORT` without a file of that name.
fn is_server(source: &str) -> bool {
    let host = source.split('/').next().unwrap_or_default();
    source.contains("://") || (has_port(host) && !Path::new(source).exists())
}

impl ImportArgs {
    pub(crate) async fn run(self) -> ToolResult<ExitCode> {
        let input = match &self.sources[..] {
            [url] if is_server(url) => {
                let file = self.source_config.as_deref();
                ImportInput::Server(
                    address(url, file, "--source.http.config.file", self.source_tenant)?.into(),
                )
            }
            several if several.iter().any(|source| is_server(source)) => {
                return Err(
                    "name either files or one server. The node that takes the samples is --url".into()
                );
            }
            files => ImportInput::Files(files.iter().map(PathBuf::from).collect(), self.files.options()),
        };
        let (selection, target) = (self.selection.selection()?, self.node.address()?);
        let (samples, skipped) =
            Import { input, selection, target, state_file: self.state_file, is_dry_run: self.dry_run }
                .run(&Terminal::default())
                .await?;
        if skipped.repeated > 0 {
            eprintln!(
                "koios: {} left out as a repeat or a replica of another",
                counted(skipped.repeated, "sample")
            );
        }
        let (summary, code) =
            report(samples, if self.dry_run { "would be imported" } else { "imported" }, &skipped);
        println!("{summary}");
        Ok(code)
    }
}

impl ExportArgs {
    pub(crate) async fn run(self) -> ToolResult<ExitCode> {
        let (selection, source) = (self.selection.selection()?, self.node.address()?);
        let output = self.output.filter(|path| path != Path::new("-"));
        let (counts, skipped) = match (Export { source, selection, output }).run(&Terminal::default()).await {
            Err(TransferError::Io { source, .. }) if source.kind() == std::io::ErrorKind::BrokenPipe => {
                return Err(crate::output_error(source));
            }
            result => result?,
        };
        counts.left_out().inspect(|text| eprintln!("koios: warning: {text}"));
        let (summary, code) = report(counts.samples, "exported", &skipped);
        eprintln!("{summary}");
        Ok(code)
    }
}

/// Lists what was skipped. Returns the last line and the exit status.
fn report(samples: u64, done: &str, skipped: &Skipped) -> (String, ExitCode) {
    skipped.paragraphs().iter().for_each(|paragraph| eprintln!("koios: {paragraph}"));
    let summary = format!("{} {done}", counted(samples, "sample"));
    match skipped.samples() {
        0 => (summary, ExitCode::SUCCESS),
        count => (
            format!("{summary}, {count} skipped"),
            if samples == 0 { ExitCode::FAILURE } else { SOME_SKIPPED.into() },
        ),
    }
}

/// Shows the bar of the current step.
#[derive(Default)]
struct Terminal(RefCell<Option<ProgressLine>>);

impl Reporter for Terminal {
    fn begin(&self, what: &str, total: Option<u64>, done: u64) {
        // The earlier bar is erased first.
        self.0.take();
        self.0.borrow_mut().insert(ProgressLine::new(what, total)).resume_at(done);
    }

    fn advance(&self, done: u64, message: String) {
        if let Some(progress) = &*self.0.borrow() {
            progress.set_done(done);
            progress.set_message(message);
        }
    }

    fn note(&self, text: &str) {
        match &*self.0.borrow() {
            Some(progress) => progress.print(&format!("koios: {text}")),
            None => eprintln!("koios: {text}"),
        }
    }
}
