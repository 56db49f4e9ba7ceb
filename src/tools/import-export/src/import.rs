//! `koios import`: sends series to a node in parts, each of which becomes a block.
//!
//! Files are read to their end before anything is sent, so one that is cut off or ambiguous imports nothing. A part that
//! is sent twice is stored once, and samples in two parts count once, because nodes unite them by their time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use koios_chunk::{Chunk, Encoding, encode_xor};
use koios_model::timestamp::rfc3339;
use koios_model::{Labels, SampleColumns, SystemClock, TimeRange};
use koios_remote_api::WriteLimits;
use koios_remote_api::import::{BODY_BYTES_MAX, ImportError, PATH, SERIES_MAX, SPAN_MS_MAX};
use koios_remote_api::read::checked_chunks::count_samples;
use koios_remote_api::read::{ChunkedResponseWriter, chunked_response};
use reqwest::Method;
use reqwest::header::CONTENT_TYPE;
use serde_json::Value;

use crate::checkpoint::{Checkpoint, State};
use crate::copy::{ServerCopy, Sink, progress_text};
use crate::server::{Server, retrying};
use crate::sorter::{MEMORY_BYTES, Series, chunk_bytes};
use crate::source::Source;
use crate::text::{CHUNK_SAMPLES, FileOptions, SLICE_MS, Text, TextReader};
use crate::{Fault, Reporter, Result, Selection, ServerAddress, Skipped, TransferError, one_line};

/// A part is sent when it has this many bytes in memory, which is more than it has in the request.
const PART_BYTES: usize = BODY_BYTES_MAX / 4 * 3;
/// The progress is reported after this many samples of a file.
const REPORT_SAMPLES: u64 = 1 << 16;
/// How often, and at which interval, the node is asked whether the others have the samples too.
const REPLICATION_CHECKS: u32 = 150;
const REPLICATION_INTERVAL: Duration = Duration::from_millis(200);

/// Where the samples of an import come from.
pub enum ImportInput {
    /// Files in a format of `text`. `-` is the standard input.
    Files(Vec<PathBuf>, FileOptions),
    /// A running server.
    Server(Box<ServerAddress>),
}

/// What `koios import` is asked to do.
pub struct Import {
    /// The samples.
    pub input: ImportInput,
    /// Which of them.
    pub selection: Selection,
    /// The node that takes them.
    pub target: ServerAddress,
    /// The checkpoint. By default it is in the working directory.
    pub state_file: Option<PathBuf>,
    /// Reads and checks everything, but stores nothing.
    pub is_dry_run: bool,
}

impl Import {
    /// Runs the import. Returns the number of stored samples and what was skipped, with those of an interrupted run.
    ///
    /// # Errors
    /// See `TransferError`. The same call goes on where this one has stopped.
    pub async fn run(self, reporter: &dyn Reporter) -> Result<(u64, Skipped)> {
        let Self { input, selection, target, state_file, is_dry_run } = self;
        selection.check()?;
        let now_ms = SystemClock::shared().now_ms();
        let mut node = Uploader { is_dry_run, ..Uploader::connect(target, reporter).await? };
        let identity = format!("{} {}", node.identity, selection.identity());
        let open = |input: String| {
            let named = |key: &str| {
                if is_dry_run {
                    None
                } else {
                    state_file.or_else(|| Some(format!("koios-import-{key}.json").into()))
                }
            };
            Checkpoint::open(&format!("{identity} {input}"), named)
        };
        let checkpoint = match input {
            ImportInput::Files(files, options) => {
                let text = read_files(
                    &files,
                    TextReader::new(&selection, &options, node.limits, now_ms, MEMORY_BYTES),
                    reporter,
                )?;
                let mut checkpoint = open(format!("{} {options:?}", text.digest));
                node.send_text(text, &mut checkpoint).await?;
                checkpoint
            }
            ImportInput::Server(address) => {
                let mut checkpoint = open(format!("{} {:?}", address.shown(), address.tenant));
                let source = Source::open(*address, &selection, reporter).await?;
                let (source, selection, span_ms) = (&source, &selection, node.span_ms);
                let copy = ServerCopy {
                    source,
                    selection,
                    span_ms,
                    now_ms,
                    limits: Some(node.limits),
                    what: "importing",
                    reporter,
                };
                copy.run(&mut node, &mut checkpoint).await?;
                checkpoint
            }
        };
        let state = checkpoint.finish();
        if is_dry_run {
            node.warn_of_retention().await?;
        } else {
            node.report(&state.skipped).await;
            if let Some((from, until)) = node.sent {
                wait_for_copies(&node.server, TimeRange { from, until }, reporter).await;
            }
        }
        Ok((state.counts.samples, state.skipped))
    }
}

fn read_files(files: &[PathBuf], mut reader: TextReader<'_>, reporter: &dyn Reporter) -> Result<Text> {
    let mut sizes = Vec::new();
    for path in files {
        let file = (path != Path::new("-")).then(|| path.metadata()).transpose();
        let file = file.map_err(TransferError::io(path.display()))?;
        if file.as_ref().is_some_and(|file| file.is_dir()) {
            let why = "it is a directory. Name files, or the URL of a Prometheus that runs on it";
            return Err(TransferError::input(path.display(), why));
        }
        sizes.push(file.filter(|file| file.is_file()).map(|file| file.len()));
    }
    reporter.begin("reading", sizes.iter().copied().sum(), 0);
    let mut done = 0;
    for (path, size) in files.iter().zip(sizes) {
        let (name, input): (_, Box<dyn Read>) = if path == Path::new("-") {
            ("standard input".to_owned(), Box::new(std::io::stdin()))
        } else {
            (
                path.display().to_string(),
                Box::new(File::open(path).map_err(TransferError::io(path.display()))?),
            )
        };
        let report = |bytes: u64| reporter.advance(done + bytes, format!("{} MiB of {name}", bytes >> 20));
        for note in reader.read(&name, input, report)? {
            reporter.note(&note);
        }
        done += size.unwrap_or(0);
    }
    reader.finish()
}

/// Collects series and sends them to the node.
struct Uploader<'a> {
    server: Server,
    reporter: &'a dyn Reporter,
    /// Names the node, its storage and the tenant.
    identity: String,
    /// No part crosses a multiple of this time, milliseconds.
    span_ms: i64,
    /// What the node allows of labels.
    limits: WriteLimits,
    part: BTreeMap<Labels, Vec<Chunk>>,
    part_bytes: usize,
    /// First and last time that this run has sent.
    sent: Option<(i64, i64)>,
    warnings: BTreeSet<String>,
    is_dry_run: bool,
}

async fn post(server: &Server, params: &[(&str, String)], body: Bytes) -> Result<Value> {
    let request = server.request(Method::POST, PATH, params).await?;
    server
        .json(server.send(request.header(CONTENT_TYPE, chunked_response::CONTENT_TYPE).body(body)).await?)
        .await
}

impl<'a> Uploader<'a> {
    async fn connect(address: ServerAddress, reporter: &'a dyn Reporter) -> Result<Self> {
        let server = Server::new(address);
        let reply = retrying(reporter, async || post(&server, &[], Bytes::new()).await).await;
        let reply = reply.map_err(|error| match error.fault() {
            Fault::NoRoute => error.advise("Give --url the HTTP address of a node of Koios"),
            _ => error,
        })?;
        let data = &reply["data"];
        if server.address.tenant.as_ref().is_some_and(|tenant| data["tenant"] != *tenant) {
            let why = "the node does not take the tenant of --tenant. Start it with --tenants.enabled";
            return Err(server.error(Fault::Permanent, why));
        }
        let block_ms = data["blockMilliseconds"].as_i64().unwrap_or(0).clamp(SLICE_MS, SPAN_MS_MAX);
        let limit = |at: usize| data["labelLimits"][at].as_u64().map_or(usize::MAX, |limit| limit as usize);
        Ok(Self {
            limits: WriteLimits {
                labels: limit(0),
                name_bytes: limit(1),
                value_bytes: limit(2),
                info_labels: data["labelLimits"][3].is_u64().then(|| limit(3)),
                ..WriteLimits::default()
            },
            identity: format!("{} {} {}", server.address.shown(), data["storage"], data["tenant"]),
            span_ms: block_ms - block_ms % SLICE_MS,
            server,
            reporter,
            part: BTreeMap::new(),
            part_bytes: 0,
            sent: None,
            warnings: BTreeSet::new(),
            is_dry_run: false,
        })
    }

    /// Sends the slices that the checkpoint does not have. Small slices share a part.
    async fn send_text(&mut self, text: Text, checkpoint: &mut Checkpoint) -> Result {
        let (reporter, total) = (self.reporter, text.sorter.samples);
        checkpoint.announce(reporter);
        let resume_ms = checkpoint.state.done.map_or(i64::MIN, |(_, next)| next);
        let (mut sorted, mut read) = (text.sorter.finish()?, 0);
        // The start of the current slice, and the bytes since the last checkpoint.
        let (mut current_ms, mut bytes) = (None, 0);
        while let Some(series) = sorted.next()? {
            let slice_ms = series.slice * SLICE_MS;
            read += series.read_samples;
            if slice_ms < resume_ms {
                continue;
            }
            match current_ms.replace(slice_ms) {
                None => reporter.begin("importing", Some(total), read),
                Some(last_ms) if last_ms == slice_ms => {}
                Some(last_ms) => {
                    if bytes > PART_BYTES / 2
                        || last_ms.div_euclid(self.span_ms) != slice_ms.div_euclid(self.span_ms)
                    {
                        self.flush(&mut checkpoint.state).await?;
                        checkpoint.state.done = Some((slice_ms, slice_ms));
                        checkpoint.save(reporter);
                        bytes = 0;
                    }
                }
            }
            bytes += chunk_bytes(&series.chunks);
            if (read - series.read_samples) / REPORT_SAMPLES != read / REPORT_SAMPLES {
                reporter.advance(read, progress_text(&checkpoint.state, slice_ms));
            }
            self.add(series, &mut checkpoint.state).await?;
        }
        // Only now, because a run that goes on reads and counts all lines again.
        checkpoint.state.skipped.add(sorted.batch);
        self.flush(&mut checkpoint.state).await
    }

    /// Prints what the node says of the time range of a dry run.
    async fn warn_of_retention(&self) -> Result {
        let Some((first, last)) = self.sent else { return Ok(()) };
        let reply =
            post(&self.server, &[("start", rfc3339(first)), ("end", rfc3339(last))], Bytes::new()).await?;
        warnings(&reply).for_each(|warning| self.reporter.note(&format!("warning: {warning}")));
        Ok(())
    }

    /// Tells the node what it has not got, for its counters and `/cluster`.
    async fn report(&self, skipped: &Skipped) {
        let unsent = [("unsent", serde_json::json!(skipped.for_node()).to_string())];
        if skipped.repeated + skipped.samples() > 0
            && let Err(why) = post(&self.server, &unsent, Bytes::new()).await
        {
            self.reporter.note(&format!("warning: the node has not counted the skipped samples: {why}"));
        }
    }
}

/// Waits until every node answers with the samples of a time range, and no longer than half a minute. Returns what the
/// node says of their retention.
pub(crate) async fn wait_for_copies(
    server: &Server,
    times: TimeRange,
    reporter: &dyn Reporter,
) -> Vec<String> {
    reporter.begin("waiting for the other nodes", None, 0);
    let range = [("start", rfc3339(times.from)), ("end", rfc3339(times.until))];
    let mut reply = Value::Null;
    for _ in 0..REPLICATION_CHECKS {
        match post(server, &range, Bytes::new()).await {
            Ok(last) => reply = last,
            Err(why) if why.fault() != Fault::Temporary => break,
            Err(_) => {}
        }
        if reply["data"]["isReplicated"] == true {
            break;
        }
        tokio::time::sleep(REPLICATION_INTERVAL).await;
    }
    if reply["data"]["isReplicated"] != true {
        reporter.note(
            "the node is still passing the samples on to the others. `koios cluster status` shows that",
        );
    }
    warnings(&reply).collect()
}

fn warnings(reply: &Value) -> impl Iterator<Item = String> {
    reply["warnings"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .map(|text| one_line(text, usize::MAX))
}

impl Sink for Uploader<'_> {
    async fn add(&mut self, series: Series, state: &mut State) -> Result {
        for chunk in series.chunks {
            if self.part_bytes > PART_BYTES || self.part.len() >= SERIES_MAX {
                self.flush(state).await?;
            }
            let chunks = self.part.entry(series.labels.clone()).or_default();
            self.part_bytes += chunk_bytes(std::slice::from_ref(&chunk));
            self.part_bytes +=
                if chunks.is_empty() { series.labels.heap_bytes() + 8 * series.labels.len() } else { 0 };
            chunks.push(chunk);
        }
        Ok(())
    }

    async fn flush(&mut self, state: &mut State) -> Result {
        let (mut body, mut samples, frames) = (Vec::new(), 0, ChunkedResponseWriter::default());
        for (labels, chunks) in std::mem::take(&mut self.part) {
            let (first, last) = (chunks[0].min_time, chunks[chunks.len() - 1].max_time);
            self.sent = Some(self.sent.map_or((first, last), |sent| (sent.0.min(first), sent.1.max(last))));
            samples += count_samples(&chunks);
            frames.put(&mut body, 0, &labels, &joined(&labels, chunks)?);
        }
        self.part_bytes = 0;
        if body.is_empty() || self.is_dry_run {
            state.counts.samples += samples;
            return Ok(());
        }
        let (body, job) = (Bytes::from(body), [("job", state.job.clone())]);
        let reply = retrying(self.reporter, async || post(&self.server, &job, body.clone()).await).await?;
        state.counts.samples += samples;
        for warning in warnings(&reply) {
            if self.warnings.insert(warning.clone()) {
                self.reporter.note(&format!("warning: {warning}"));
            }
        }
        Ok(())
    }
}

/// The same samples in full chunks, if they are floats in chunks that are mostly empty.
fn joined(labels: &Labels, chunks: Vec<Chunk>) -> Result<Vec<Chunk>> {
    let is_sparse = chunks.len() > 1 && 2 * count_samples(&chunks) < (chunks.len() * CHUNK_SAMPLES) as u64;
    if !is_sparse || chunks.iter().any(|chunk| chunk.encoding != Encoding::Xor) {
        return Ok(chunks);
    }
    let mut columns = SampleColumns::default();
    let read = chunks.iter().try_for_each(|chunk| chunk.read(i64::MIN, i64::MAX, &mut columns));
    read.map_err(|e| ImportError::series(labels, e))?;
    Ok(encode_xor(&columns, CHUNK_SAMPLES))
}
