//! `koios export`: writes the samples of a server as OpenMetrics text.
//!
//! A file is written under the name `FILE.partial`, and gets its own name when it is complete. After an interruption it
//! is cut back to the end of the last complete window. With gzip, each window is a member of its own for that reason.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use koios_model::{Labels, SystemClock};

use crate::checkpoint::{Checkpoint, State};
use crate::copy::{ServerCopy, Sink};
use crate::openmetrics::{END, SampleCounts, write_series};
use crate::sorter::Series;
use crate::source::Source;
use crate::{Reporter, Result, Selection, ServerAddress, Skipped, TransferError};

/// The longest window, milliseconds.
const SPAN_MS: i64 = 48 * 3_600_000;
const BUFFER_BYTES: usize = 256 << 10;

/// What `koios export` is asked to do.
pub struct Export {
    /// The server with the samples.
    pub source: ServerAddress,
    /// Which of them.
    pub selection: Selection,
    /// The file, which is compressed if its name ends with `.gz`. `None` is the standard output.
    pub output: Option<PathBuf>,
}

impl Export {
    /// Runs the export. Returns the numbers of samples, with those of an interrupted run.
    ///
    /// # Errors
    /// See `TransferError`. If the output is a file, the same call goes on where this one has stopped.
    pub async fn run(self, reporter: &dyn Reporter) -> Result<(SampleCounts, Skipped)> {
        let Self { source, selection, output } = self;
        selection.check()?;
        let identity = format!("{} {:?} {}", source.shown(), source.tenant, selection.identity());
        let source = Source::open(source, &selection, reporter).await?;
        // A device, a pipe or a link is written to, not replaced.
        let replaced =
            output.as_deref().filter(|path| path.symlink_metadata().map_or(true, |file| file.is_file()));
        let mut checkpoint =
            Checkpoint::open(&identity, |_| replaced.map(|path| with_suffix(path, ".state")));
        let name = output.as_ref().map_or("standard output".to_owned(), |path| path.display().to_string());
        let file = match (replaced, &output) {
            (Some(path), _) => open_partial(&with_suffix(path, ".partial"), &mut checkpoint),
            (None, Some(path)) => File::create(path),
            (None, None) => std::os::fd::AsFd::as_fd(&io::stdout()).try_clone_to_owned().map(File::from),
        };
        let is_compressed = output.as_ref().and_then(|path| path.extension()).is_some_and(|end| end == "gz");
        let file = file.map_err(TransferError::io(&name))?;
        let mut sink = Output {
            name,
            is_terminal: file.is_terminal(),
            file,
            is_durable: replaced.is_some(),
            is_compressed,
            window: None,
        };
        let (source, selection, now_ms) = (&source, &selection, SystemClock::shared().now_ms());
        let copy = ServerCopy {
            source,
            selection,
            span_ms: SPAN_MS,
            now_ms,
            limits: None,
            what: "exporting",
            reporter,
        };
        copy.run(&mut sink, &mut checkpoint).await?;
        sink.write(|out| out.write_all(END))?;
        sink.flush(&mut checkpoint.state).await?;
        if let Some(path) = replaced {
            std::fs::rename(with_suffix(path, ".partial"), path).map_err(TransferError::io(&sink.name))?;
        }
        let state = checkpoint.finish();
        Ok((state.counts, state.skipped))
    }
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

/// Opens the file at the position of the checkpoint. If it is shorter, the export begins again.
fn open_partial(path: &Path, checkpoint: &mut Checkpoint) -> io::Result<File> {
    let mut file = File::options().write(true).create(true).truncate(false).open(path)?;
    if let Err(std::fs::TryLockError::WouldBlock) = file.try_lock() {
        return Err(io::Error::other("another export writes this file"));
    }
    if file.metadata()?.len() < checkpoint.state.output_bytes {
        checkpoint.reset();
    }
    if checkpoint.state.done.is_none() {
        // The state of another export must not outlive the bytes that it describes.
        checkpoint.remove_file();
    }
    file.set_len(checkpoint.state.output_bytes)?;
    file.seek(SeekFrom::End(0))?;
    Ok(file)
}

/// The writer of one window.
enum Window {
    Plain(BufWriter<File>),
    Compressed(BufWriter<Box<GzEncoder<File>>>),
}

struct Output {
    name: String,
    file: File,
    /// Whether the file has a checkpoint.
    is_durable: bool,
    is_compressed: bool,
    is_terminal: bool,
    window: Option<Window>,
}

impl Output {
    fn write(&mut self, write: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result {
        let window = match &mut self.window {
            Some(window) => window,
            none => {
                let file = self.file.try_clone().map_err(TransferError::io(&self.name))?;
                none.insert(if self.is_compressed {
                    // At level 1 a file would be a third larger.
                    let encoder = Box::new(GzEncoder::new(file, Compression::new(2)));
                    Window::Compressed(BufWriter::with_capacity(BUFFER_BYTES, encoder))
                } else {
                    Window::Plain(BufWriter::with_capacity(BUFFER_BYTES, file))
                })
            }
        };
        let written = match window {
            Window::Plain(out) => write(out),
            Window::Compressed(out) => write(out),
        };
        written.map_err(TransferError::io(&self.name))
    }

    fn end_window(&mut self, state: &mut State) -> io::Result<()> {
        let mut file = match self.window.take() {
            None => return Ok(()),
            Some(Window::Plain(out)) => out.into_inner()?,
            Some(Window::Compressed(out)) => out.into_inner()?.finish()?,
        };
        if self.is_durable {
            file.sync_data()?;
            state.output_bytes = file.stream_position()?;
        }
        Ok(())
    }
}

impl Sink for Output {
    async fn add(&mut self, mut series: Series, state: &mut State) -> Result {
        if self.is_terminal {
            // OpenMetrics has no escapes for the codes that a terminal would execute.
            let shown = |text: &str| text.replace(|c: char| c.is_control() && c != '\n', "\u{fffd}");
            series.labels =
                Labels::from_pairs(series.labels.iter().map(|(name, value)| (shown(name), shown(value))));
        }
        self.write(|out| {
            write_series(out, &series.labels, &series.chunks, (i64::MIN, i64::MAX), &mut state.counts)
        })
    }

    async fn flush(&mut self, state: &mut State) -> Result {
        self.end_window(state).map_err(TransferError::io(&self.name))
    }
}
