//! Standard output of the subcommands, whose reader may leave early, as `head` does.
//!
//! That is no error, and changes no exit status: a check still fails, and work on a bucket is finished. The macros
//! replace those of the standard library, which panic. A command that only prints stops with `ReaderLeft`.

use std::io::{ErrorKind, Write};
use std::process::ExitCode;
use std::sync::OnceLock;

macro_rules! print {
    ($($text:tt)*) => { $crate::output::print(format!($($text)*).as_bytes()) };
}

macro_rules! println {
    () => { print!("\n") };
    ($($text:tt)*) => { print!("{}\n", format_args!($($text)*)) };
}

macro_rules! eprintln {
    ($($text:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!("{}\n", format_args!($($text)*)));
    }};
}

/// The first error of standard output. Nothing is written after it.
static ERROR: OnceLock<std::io::Error> = OnceLock::new();

pub(crate) fn print(bytes: &[u8]) {
    let mut out = std::io::stdout().lock();
    if !is_closed()
        && let Err(error) = out.write_all(bytes).and_then(|()| out.flush())
    {
        let _ = ERROR.set(error);
    }
}

/// Whether printing has failed. A command that would print for ever must ask.
pub(crate) fn is_closed() -> bool {
    ERROR.get().is_some()
}

/// The exit status of a command, which fails if output that somebody wanted was lost.
pub(crate) fn finish(code: ExitCode) -> ExitCode {
    let Some(error) = ERROR.get().filter(|error| error.kind() != ErrorKind::BrokenPipe) else { return code };
    eprintln!("koios: output: {error}");
    ExitCode::FAILURE
}

/// A writer that behaves like `println!`.
pub(crate) struct Printer;

impl Write for Printer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        print(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Ends a command with success, because nobody reads the rest.
#[derive(Debug)]
pub(crate) struct ReaderLeft;

impl std::fmt::Display for ReaderLeft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the reader of the output has left")
    }
}

impl std::error::Error for ReaderLeft {}

/// The number of columns, if standard output is a terminal.
pub(crate) fn terminal_width() -> Option<usize> {
    let terminal = console::Term::stdout();
    terminal.is_term().then(|| usize::from(terminal.size().1))
}

/// Replaces control characters with escapes, so that a text from a server cannot command the terminal.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { c.escape_default().to_string() } else { c.into() }).collect()
}
