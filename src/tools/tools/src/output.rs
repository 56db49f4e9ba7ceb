//! Standard output of the subcommands, whose reader may leave early, as `head` does.
//!
//! That is no error, and changes no exit status: a check still fails, and work on a bucket is finished. The macros
//! replace those of the standard library, which panic. A command that only prints stops with `ReaderLeft`.
//!
//! The macros print no escape codes, whoever made the text. Own colours go through the function `print`.

pub(crate) mod layout;

use std::io::{ErrorKind, Write};
use std::process::ExitCode;
use std::sync::OnceLock;

macro_rules! print {
    ($($text:tt)*) => { $crate::output::print($crate::output::without_codes(&format!($($text)*)).as_bytes()) };
}

macro_rules! println {
    () => { print!("\n") };
    ($($text:tt)*) => { print!("{}\n", format_args!($($text)*)) };
}

macro_rules! eprintln {
    ($($text:tt)*) => {{
        let line = $crate::output::without_codes(&format!($($text)*)) + "\n";
        let _ = std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes());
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

/// Fits tables and long lines to the terminal. In a pipe each row stays one line, for scripts.
pub(crate) fn fitted(text: &str) -> String {
    // Unit tests print into buffers, whatever standard output is.
    terminal_width().filter(|_| !cfg!(test)).map_or_else(|| text.to_owned(), |width| layout::fit(text, width))
}

/// Escapes the control characters that are no line end or tab. The escapes are those of JSON, which so keeps its value.
pub(crate) fn without_codes(text: &str) -> String {
    let (mut out, mut start) = (String::with_capacity(text.len()), 0);
    for (at, c) in text.char_indices().filter(|(_, c)| c.is_control() && !matches!(c, '\n' | '\t')) {
        if !text[at..].starts_with("\r\n") {
            out += &format!("{}\\u{:04x}", &text[start..at], u32::from(c));
            start = at + c.len_utf8();
        }
    }
    out + &text[start..]
}

/// Escapes all control characters, for a text that must stay in its line or its cell.
pub(crate) fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { c.escape_default().to_string() } else { c.into() }).collect()
}
