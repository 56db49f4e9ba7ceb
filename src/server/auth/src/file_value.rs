//! A value that is made of files, and made again when one of them has changed.
//!
//! A check costs one `stat` for each file. It follows symbolic links, so it sees updates of Kubernetes volumes.

use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use koios_config::SecretSource;
use koios_model::TextError;
use parking_lot::Mutex;

/// Largest file, bytes.
const FILE_MAX: u64 = 16 << 20;
/// A file that is written in place is empty for a moment, and an empty web configuration admits everyone.
const REWRITE_TIMEOUT: Duration = Duration::from_millis(200);

/// Inode, size and time of the last change. `None` for a missing file.
type Stamp = Option<(u64, u64, i64, i64)>;

fn stamp(path: &Path) -> Stamp {
    path.metadata().ok().map(|m| (m.ino(), m.len(), m.ctime(), m.ctime_nsec()))
}

/// Why a `FileReader` gives no text.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The file does not exist.
    #[error("{}: no such file. Check the path", .0.display())]
    Missing(PathBuf),
    /// The file exceeds the size limit.
    #[error("{}: it has more than {} MiB", .0.display(), FILE_MAX >> 20)]
    TooLarge(PathBuf),
    /// The file cannot be read, or is not text.
    #[error("{path}: {cause}", path = .0.display(), cause = .1)]
    Unreadable(PathBuf, #[source] TextError),
}

impl From<FileError> for String {
    fn from(error: FileError) -> Self {
        error.to_string()
    }
}

/// Reads files and remembers their state.
#[derive(Default)]
pub struct FileReader {
    seen: Vec<(PathBuf, Stamp)>,
    /// Files that had content when they were read last.
    had_content: Vec<PathBuf>,
}

impl FileReader {
    /// The text of a file.
    ///
    /// # Errors
    /// The path and the cause.
    pub fn text(&mut self, path: &Path) -> Result<String, FileError> {
        self.seen.push((path.to_owned(), stamp(path)));
        let mut bytes = Vec::new();
        let mut read = || std::fs::File::open(path)?.take(FILE_MAX + 1).read_to_end(&mut bytes);
        let mut size = read();
        if matches!(size, Ok(0)) && self.had_content.iter().any(|known| known == path) {
            std::thread::sleep(REWRITE_TIMEOUT);
            size = read();
        }
        let text = match size {
            Ok(size) if size as u64 > FILE_MAX => return Err(FileError::TooLarge(path.to_owned())),
            Ok(_) => koios_model::decode_text(bytes),
            Err(e) if e.kind() == std::io::ErrorKind::NotFound => {
                return Err(FileError::Missing(path.into()));
            }
            Err(e) => {
                // The cause may pass without a change of the file, as a lack of file descriptors does.
                self.seen.push((path.to_owned(), None));
                Err(e.into())
            }
        };
        text.map_err(|e| FileError::Unreadable(path.to_owned(), e))
    }

    /// As `text`, but a file that does not exist counts as empty.
    pub fn text_or_empty(&mut self, path: &Path) -> Result<String, FileError> {
        self.text(path)
            .or_else(|e| if matches!(e, FileError::Missing(_)) { Ok(String::new()) } else { Err(e) })
    }

    pub(crate) fn secret(&mut self, source: &SecretSource) -> Result<String, FileError> {
        match source {
            SecretSource::Inline(secret) => Ok(secret.reveal().to_owned()),
            SecretSource::File(path) => self.text(path),
        }
    }
}

type Loader<T, E> = Box<dyn Fn(&mut FileReader) -> Result<T, E> + Send + Sync>;

/// A value that is loaded again when one of its files has changed. Loading fails with `E`.
pub struct FileValue<T, E> {
    load: Loader<T, E>,
    state: Mutex<State<T, E>>,
}

struct State<T, E> {
    files: FileReader,
    latest: Result<Arc<T>, Arc<E>>,
    last_good: Option<Arc<T>>,
}

impl<T, E> FileValue<T, E> {
    /// Loads the value for the first time.
    pub fn new(load: impl Fn(&mut FileReader) -> Result<T, E> + Send + Sync + 'static) -> Self {
        let mut files = FileReader::default();
        let latest = load(&mut files).map(Arc::new).map_err(Arc::new);
        let state = State { files, last_good: latest.clone().ok(), latest };
        Self { load: Box::new(load), state: Mutex::new(state) }
    }

    /// The value of the files as they are now.
    ///
    /// # Errors
    /// Why they are invalid.
    pub fn current(&self) -> Result<Arc<T>, Arc<E>> {
        let state = &mut *self.state.lock();
        if state.files.seen.iter().any(|(path, seen)| stamp(path) != *seen) {
            let before = state.files.seen.drain(..).filter(|(_, seen)| seen.is_none_or(|s| s.1 > 0));
            state.files.had_content = before.map(|(path, _)| path).collect();
            state.latest = (self.load)(&mut state.files).map(Arc::new).map_err(Arc::new);
            state.last_good = state.latest.clone().ok().or(state.last_good.take());
        }
        state.latest.clone()
    }

    /// As `current`, but the last valid value while the files are invalid. A certificate and its key are not
    /// replaced at the same moment.
    pub fn last_good(&self) -> Option<Arc<T>> {
        self.current().ok().or_else(|| self.state.lock().last_good.clone())
    }

    /// The value at the last check, if it was valid.
    pub(crate) fn cached(&self) -> Option<Arc<T>> {
        self.state.lock().latest.clone().ok()
    }
}
