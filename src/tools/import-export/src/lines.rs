//! The lines of a file as people save it: UTF-8 or UTF-16, with or without a byte order mark, with any line ends, and
//! perhaps compressed with gzip. A code page can be named, or guessed for lines that are not UTF-8. Memory: one line.

use std::cell::Cell;
use std::io::{self, BufRead, BufReader, Cursor, ErrorKind, Read};
use std::rc::Rc;

use encoding_rs::{Encoding, WINDOWS_1252};
use flate2::read::MultiGzDecoder;

use crate::{Result, TransferError};

/// Bytes from which the encoding and the line ends are told, and that are read at a time.
const PIECE_BYTES: usize = 64 << 10;
/// Maximum number of decompressed bytes for a compressed one, once there are `RATIO_FLOOR` of them. Real files stay far
/// below, and a decompression bomb reaches 1,000.
const RATIO_MAX: u64 = 250;
const RATIO_FLOOR: u64 = 8 << 20;
/// The first bytes of the formats that must be unpacked by other programs.
const ARCHIVES: [(&[u8], &str); 5] = [
    (b"\x1f\x8b", "gzip twice"),
    (b"\x28\xb5\x2f\xfd", "zstd"),
    (b"\xfd7zXZ", "xz"),
    (b"BZh91AY", "bzip2"),
    (b"PK\x03\x04", "zip"),
];

type Input<'a> = Box<dyn Read + 'a>;

/// A reader of lines.
pub struct Lines<'a> {
    name: String,
    input: BufReader<Input<'a>>,
    line_end: u8,
    line: String,
    /// The bytes of the line, if it has replacement characters for some of them.
    invalid: Option<Vec<u8>>,
    /// Whether an earlier line was UTF-8 beyond ASCII.
    has_unicode: bool,
    /// The encoding that the user has named. UTF-16 and a byte order mark come first.
    pub(crate) encoding: Option<&'static Encoding>,
    is_marked: bool,
    line_bytes_max: usize,
    number: u64,
    /// Bytes that were read of the file, and bytes of the lines so far.
    file_bytes: Rc<Cell<u64>>,
    text_bytes: u64,
}

impl<'a> Lines<'a> {
    /// Starts to read. `name` is for messages.
    ///
    /// # Errors
    /// The file cannot be read, or is an archive of another format than gzip.
    pub fn open(name: &str, input: impl Read + 'a, line_bytes_max: usize) -> Result<Self> {
        let file_bytes = Rc::new(Cell::new(0));
        let peek = |input| peek(input).map_err(TransferError::io(name));
        let (mut head, mut input) = peek(Box::new(Counted(input, file_bytes.clone())))?;
        if head.starts_with(ARCHIVES[0].0) {
            (head, input) = peek(Box::new(MultiGzDecoder::new(input)))?;
        }
        if let Some((_, format)) = ARCHIVES.iter().find(|(magic, _)| head.starts_with(magic)) {
            return Err(TransferError::input(
                name,
                format!("it is compressed with {format}. Unpack it first, or save a workbook as CSV"),
            ));
        }
        // Without a mark the first character tells, because these files begin with ASCII.
        let unit: Option<fn([u8; 2]) -> u16> = match head[..] {
            [0xff, 0xfe, ..] | [1..=255, 0, ..] => Some(u16::from_le_bytes),
            [0xfe, 0xff, ..] | [0, 1..=255, ..] => Some(u16::from_be_bytes),
            _ => None,
        };
        if let Some(unit) = unit {
            (head, input) =
                peek(Box::new(Utf16 { input, unit, units: Vec::new(), text: Cursor::default() }))?;
        }
        Ok(Self {
            name: name.to_owned(),
            input: BufReader::with_capacity(PIECE_BYTES, input),
            line_end: if head.contains(&b'\r') && !head.contains(&b'\n') { b'\r' } else { b'\n' },
            line: String::new(),
            invalid: None,
            has_unicode: false,
            encoding: None,
            is_marked: unit.is_some() || head.starts_with("\u{feff}".as_bytes()),
            line_bytes_max,
            number: 0,
            file_bytes,
            text_bytes: 0,
        })
    }

    /// Goes to the next line; false at the end of the file.
    ///
    /// # Errors
    /// The file cannot be read or is a decompression bomb, or the line is too long or no text.
    pub fn advance(&mut self) -> Result<bool> {
        let has_line = self.advance_lossy()?;
        let Some(Err(fault)) = self.invalid.as_deref().map(str::from_utf8) else { return Ok(has_line) };
        let column = fault.valid_up_to() + 1;
        Err(self.error(format!("byte {column} of the line is not UTF-8. Save the file as UTF-8")))
    }

    /// As `advance`, with replacement characters for bytes that are not UTF-8.
    pub(crate) fn advance_lossy(&mut self) -> Result<bool> {
        self.invalid = None;
        let mut bytes = std::mem::take(&mut self.line).into_bytes();
        bytes.clear();
        let read =
            self.input.by_ref().take(self.line_bytes_max as u64 + 1).read_until(self.line_end, &mut bytes);
        if read.map_err(|e| self.error(format!("cannot read on: {e}")))? == 0 {
            return Ok(false);
        }
        self.number += 1;
        self.text_bytes += bytes.len() as u64;
        if bytes.len() > self.line_bytes_max {
            return Err(self.error(format!("the line has more than {} bytes", self.line_bytes_max)));
        }
        if self.text_bytes > RATIO_FLOOR && self.text_bytes > RATIO_MAX * self.file_bytes() {
            let why = "If that is right, unpack it first";
            return Err(
                self.error(format!("the file unpacks to more than {RATIO_MAX} times its size. {why}"))
            );
        }
        self.line = match self.encoding.filter(|_| !self.is_marked) {
            Some(encoding) => {
                let (text, has_faults) = encoding.decode_without_bom_handling(&bytes);
                self.invalid = has_faults.then(|| bytes.clone());
                text.into_owned()
            }
            None => String::from_utf8(bytes).unwrap_or_else(|e| {
                String::from_utf8_lossy(self.invalid.insert(e.into_bytes())).into_owned()
            }),
        };
        self.has_unicode = self.has_unicode || (self.invalid.is_none() && !self.line.is_ascii());
        Ok(true)
    }

    /// Whether the line has replacement characters for some of its bytes.
    pub(crate) fn is_lossy(&self) -> bool {
        self.invalid.is_some()
    }

    /// Whether the line has its end.
    pub(crate) fn is_ended(&self) -> bool {
        self.line.ends_with(['\n', '\r'])
    }

    /// Reads a line that is not UTF-8 as Windows-1252, as spreadsheets save it, unless the encoding is known. Returns
    /// whether it has done so.
    pub(crate) fn guess_code_page(&mut self) -> Result<bool> {
        let is_unknown = self.encoding.is_none() && !self.has_unicode;
        let Some(bytes) = self.invalid.take_if(|_| is_unknown) else { return Ok(false) };
        // Western words have few letters beyond ASCII in a row, and none that Windows-1252 lacks.
        self.line = WINDOWS_1252.decode_without_bom_handling(&bytes).0.into_owned();
        if bytes.split(u8::is_ascii).any(|run| run.len() > 3)
            || self.line.contains(|c: char| c.is_control() && !c.is_ascii())
        {
            return Err(self.error("the text is not UTF-8. Name its encoding, as in --encoding=windows-1251"));
        }
        Ok(true)
    }

    /// The current line without its end. Files that were joined have a byte order mark in later lines too.
    pub fn line(&self) -> &str {
        self.line.trim_start_matches('\u{feff}').trim_end_matches(['\n', '\r', '\u{1a}'])
    }

    /// Name of the file.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Number of the current line, from 1.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// How many bytes of the file were read.
    pub fn file_bytes(&self) -> u64 {
        self.file_bytes.get()
    }

    /// An error in the current line.
    pub(crate) fn error(&self, why: impl ToString) -> TransferError {
        TransferError::input(format!("{}, line {}", self.name, self.number.max(1)), why)
    }
}

/// The first bytes, and a reader that still has them.
fn peek(mut input: Input<'_>) -> io::Result<(Vec<u8>, Input<'_>)> {
    let mut head = Vec::new();
    input.by_ref().take(PIECE_BYTES as u64).read_to_end(&mut head)?;
    Ok((head.clone(), Box::new(Cursor::new(head).chain(input))))
}

/// Counts the bytes that are read.
struct Counted<R>(R, Rc<Cell<u64>>);

impl<R: Read> Read for Counted<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|bytes| self.1.set(self.1.get() + *bytes as u64))
    }
}

/// Reads UTF-16 as UTF-8.
struct Utf16<'a> {
    input: Input<'a>,
    unit: fn([u8; 2]) -> u16,
    /// The first half of a surrogate pair with which the last piece ended.
    units: Vec<u16>,
    text: Cursor<String>,
}

impl Read for Utf16<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.text.fill_buf()?.is_empty() {
            let mut bytes = Vec::new();
            self.input.by_ref().take(PIECE_BYTES as u64).read_to_end(&mut bytes)?;
            let (pairs, rest) = bytes.as_chunks::<2>();
            self.units.extend(pairs.iter().map(|pair| (self.unit)(*pair)));
            let half =
                self.units.pop_if(|unit| bytes.len() == PIECE_BYTES && (0xd800..0xdc00).contains(unit));
            let text = String::from_utf16(&self.units).ok().filter(|_| rest.is_empty());
            let invalid = || io::Error::new(ErrorKind::InvalidData, "it looks like UTF-16 but is not valid");
            self.text = Cursor::new(text.ok_or_else(invalid)?);
            self.units = Vec::from_iter(half);
        }
        self.text.read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn read(input: impl Read) -> Result<Vec<String>> {
        let (mut lines, mut all) = (Lines::open("f", input, 1 << 20)?, Vec::new());
        while lines.advance()? {
            all.extend(Some(lines.line().to_owned()).filter(|line| !line.is_empty()));
        }
        Ok(all)
    }

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
        encoder.write_all(bytes).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn all_ways_to_save_a_file_give_the_same_lines() {
        // A surrogate pair lies across the end of a piece, with and without a byte order mark.
        let lines = Vec::from_iter((0..30_000).map(|n| format!("a{n}😀😀😀")));
        for end in ["\n", "\r\n", "\r"] {
            for text in [lines.join(end), format!("\u{feff}{}{end}", lines.join(end))] {
                let units = |bytes: fn(u16) -> [u8; 2]| Vec::from_iter(text.encode_utf16().flat_map(bytes));
                for bytes in [text.as_bytes().to_vec(), units(u16::to_le_bytes), units(u16::to_be_bytes)] {
                    assert!(read(&bytes[..]).unwrap() == lines);
                    let (first, second) = bytes.split_at(1001);
                    assert!(read(&[gzip(first), gzip(second)].concat()[..]).unwrap() == lines);
                }
            }
        }
    }

    #[test]
    fn what_is_no_text_is_refused_with_the_reason() {
        let cut = gzip(b"a\nb\n");
        for (bytes, want) in [
            (b"a\nb\xff\n".to_vec(), "f, line 2: byte 2 of the line is not UTF-8"),
            (b"a\0\n\0b".to_vec(), "looks like UTF-16"),
            (b"PK\x03\x04".to_vec(), "compressed with zip"),
            (gzip(&cut), "gzip twice"),
            (cut[..cut.len() - 3].to_vec(), "f: "),
            (gzip(&b"aaaaaaa\n".repeat(4 << 20)), "more than 250 times its size"),
        ] {
            let why = read(&bytes[..]).unwrap_err().to_string();
            assert!(why.contains(want), "{want}: {why}");
        }
        assert!(read(io::repeat(b'a')).unwrap_err().to_string().contains("more than 1048576 bytes"));
    }
}
