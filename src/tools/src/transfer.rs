//! The flags and the output of `koios import`, `export` and `compare`. `koios_transfer` does their work.

mod compare;

use std::cell::RefCell;
use std::path::{Path, PathBuf};

use clap::Args;
use koios_model::Labels;
use koios_model::format::counted;
use koios_transfer::export::Export;
use koios_transfer::import::{Import, ImportInput};
use koios_transfer::{GivenTime, Reporter, Selection, ServerAddress, TransferError};

pub use self::compare::CompareArgs;
use crate::ToolResult;
use crate::client::{ClientArgs, has_port, node_url, read_config};
use crate::progress::ProgressLine;

#[derive(Args, Debug)]
pub struct ImportArgs {
    /// OpenMetrics files, plain or compressed with gzip; - for standard input. Or one server: the URL of Prometheus,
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
    #[arg(long = "drop-label", alias = "replica-label", value_name = "NAME")]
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
    pub(crate) async fn run(self) -> ToolResult<bool> {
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
            files => ImportInput::Files(files.iter().map(PathBuf::from).collect()),
        };
        let (selection, target) = (self.selection.selection()?, self.node.address()?);
        let samples = Import { input, selection, target, state_file: self.state_file }
            .run(&Terminal::default())
            .await?;
        println!("{} imported", counted(samples, "sample"));
        Ok(true)
    }
}

impl ExportArgs {
    pub(crate) async fn run(self) -> ToolResult<bool> {
        let (selection, source) = (self.selection.selection()?, self.node.address()?);
        let output = self.output.filter(|path| path != Path::new("-"));
        let counts = match (Export { source, selection, output }).run(&Terminal::default()).await {
            Err(TransferError::Io { source, .. }) if source.kind() == std::io::ErrorKind::BrokenPipe => {
                return Err(crate::output_error(source));
            }
            result => result?,
        };
        counts.left_out().inspect(|text| eprintln!("koios: warning: {text}"));
        eprintln!("{} exported", counted(counts.samples, "sample"));
        Ok(true)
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
