//! Finds the request lines in the bytes of an HTTP/1 connection (RFC 9112) and percent-encodes their URLs.
//!
//! Invariant: headers and bodies pass unchanged, so the server alone decides where a request ends and whether it is valid.
//! Only a POST of HTTP/1.0 that announces no body gets `Content-Length: 0`. After anything unexpected, all bytes pass unchanged.
//! Bounds per connection: one line of `LINE_MAX` bytes, and `WAITING_MAX` long query strings.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::rc::Rc;

/// The limit of Go's server, bytes.
const LINE_MAX: usize = (1 << 20) + 4096;
/// Longest URL that is left to actix, bytes.
const URL_MAX: usize = 60_000;
/// More than one wait only if a client sends requests before it has the responses.
const WAITING_MAX: usize = 2;
/// Stands for a long query string, with its number. Without a number, the URL was too long.
pub(super) const PLACEHOLDER: &str = "koios-long-query=";

/// The long query strings of a connection whose requests have not begun, by number.
#[derive(Clone, Default)]
pub(super) struct LongQueries(Rc<RefCell<BTreeMap<u64, String>>>);

impl LongQueries {
    pub(super) fn take(&self, number: u64) -> Option<String> {
        self.0.borrow_mut().remove(&number)
    }
}

/// What the next line is.
#[derive(Clone, Copy, Default, PartialEq)]
enum Expected {
    #[default]
    RequestLine,
    /// A header or a trailer, with what the earlier ones have said about the body.
    Header {
        length: u64,
        chunked: bool,
    },
    ChunkSize,
}

const FIRST_HEADER: Expected = Expected::Header { length: 0, chunked: false };

#[derive(Default)]
pub(super) struct Rewriter {
    pub long_queries: LongQueries,
    last_number: u64,
    expected: Expected,
    /// Bytes that pass unchanged before the next line.
    body_left: u64,
    line: Vec<u8>,
    /// The request is a POST of HTTP/1.0 without a length so far. Its header lines are held back until they are complete.
    lacks_length: bool,
}

impl Rewriter {
    /// Whether the next `count` bytes all belong to a body. If so, they count as read.
    pub fn skip_body(&mut self, count: usize) -> bool {
        self.body_left.checked_sub(count as u64).inspect(|left| self.body_left = *left).is_some()
    }

    /// What the server gets for the next bytes. A request line is held back until it is complete.
    pub fn rewrite(&mut self, mut input: &[u8]) -> Vec<u8> {
        let mut out = Vec::with_capacity(input.len());
        while !input.is_empty() {
            let count = match self.body_left {
                0 => memchr::memchr(b'\n', input).map_or(input.len(), |at| at + 1),
                left => left.min(input.len() as u64) as usize,
            };
            let part;
            (part, input) = input.split_at(count);
            if self.skip_body(count) {
                out.extend_from_slice(part);
            } else {
                self.read_line_part(part, &mut out);
            }
        }
        out
    }

    fn read_line_part(&mut self, part: &[u8], out: &mut Vec<u8>) {
        if self.expected != Expected::RequestLine {
            out.extend_from_slice(if self.lacks_length { &[] } else { part });
        } else if part.iter().any(|b| b.is_ascii_control() && !b"\r\n".contains(b)) {
            // Not HTTP; often a TLS handshake, which waits for an answer without a line end.
            out.append(&mut self.line);
            out.extend_from_slice(part);
            self.body_left = u64::MAX;
            return;
        }
        self.line.extend_from_slice(&part[..part.len().min(LINE_MAX - self.line.len())]);
        if part.ends_with(b"\n") {
            let line = std::mem::take(&mut self.line);
            match self.after_line(&line, out) {
                Some(next) => self.expected = next,
                None => self.body_left = u64::MAX,
            }
        }
    }

    /// What follows a complete line; `None` if that is unknown.
    fn after_line(&mut self, line: &[u8], out: &mut Vec<u8>) -> Option<Expected> {
        let is_blank = matches!(line, b"\r\n" | b"\n");
        let number =
            |text: &[u8], radix| u64::from_str_radix(str::from_utf8(text.trim_ascii()).ok()?, radix).ok();
        if self.lacks_length {
            let name = line.split(|b| *b == b':').next().unwrap_or_default().to_ascii_lowercase();
            self.lacks_length = !is_blank && !matches!(&name[..], b"content-length" | b"transfer-encoding");
            out.extend_from_slice(if is_blank { b"Content-Length: 0\r\n" } else { b"" });
            out.extend_from_slice(line);
        }
        Some(match self.expected {
            Expected::RequestLine => {
                self.lacks_length = line.starts_with(b"POST ") && line.trim_ascii().ends_with(b" HTTP/1.0");
                self.write_request_line(line, out);
                if is_blank { Expected::RequestLine } else { FIRST_HEADER }
            }
            Expected::Header { chunked: true, .. } if is_blank => Expected::ChunkSize,
            Expected::Header { length, .. } if is_blank => {
                self.body_left = length;
                Expected::RequestLine
            }
            Expected::Header { length, chunked } => {
                let colon = memchr::memchr(b':', line)?;
                let value = line[colon + 1..].trim_ascii();
                let is = |name: &str| line[..colon].eq_ignore_ascii_case(name.as_bytes());
                if is("upgrade") && value.eq_ignore_ascii_case(b"websocket") {
                    return None;
                }
                let length = if is("content-length") { number(value, 10)? } else { length };
                Expected::Header { length, chunked: chunked || is("transfer-encoding") }
            }
            Expected::ChunkSize => match number(line.split(|b| *b == b';').next()?, 16)? {
                0 => FIRST_HEADER,
                size => {
                    self.body_left = size.checked_add(2)?;
                    Expected::ChunkSize
                }
            },
        })
    }

    fn write_request_line(&mut self, line: &[u8], out: &mut Vec<u8>) {
        let mut words = line.splitn(3, |b| *b == b' ');
        let method = words.next().unwrap_or_default();
        let (url, version) = match (words.next(), words.next()) {
            _ if !line.ends_with(b"\n") => (None, &b"HTTP/1.1\r\n"[..]),
            (Some(url), Some(version)) => (self.shortened(encoded(url)), version),
            _ => return out.extend_from_slice(line),
        };
        let url = url.unwrap_or_else(|| format!("/?{PLACEHOLDER}"));
        out.extend([method, url.as_bytes(), version].join(&b' '));
    }

    /// The URL, with a placeholder if it is long. `None` if it must be refused.
    fn shortened(&mut self, url: String) -> Option<String> {
        if url.len() <= URL_MAX {
            return Some(url);
        }
        let mut waiting = self.long_queries.0.borrow_mut();
        let (path, query) =
            url.split_once('?').filter(|(path, _)| path.len() <= URL_MAX && waiting.len() < WAITING_MAX)?;
        self.last_number += 1;
        waiting.insert(self.last_number, query.to_owned());
        Some(format!("{path}?{PLACEHOLDER}{}", self.last_number))
    }
}

/// `#` is among the encoded bytes, because a request has no fragment and Go keeps it in the query.
fn encoded(url: &[u8]) -> String {
    let mut out = String::with_capacity(url.len());
    for &byte in url {
        match byte {
            b'"' | b'<' | b'>' | b'`' | b'#' | 0x80.. => {
                let _ = write!(out, "%{byte:02X}");
            }
            _ => out.push(byte.into()),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_request_lines_change_however_the_bytes_arrive() {
        let body = "GET /?\"<ü HTTP/1.1\r\n\r\n";
        let n = body.len();
        let requests = |url: &str| {
            format!(
                "POST {url} HTTP/1.1\r\nX: \"ü\"\r\nCONTENT-length: {n}\r\n\r\n{body}\r\n\
                 POST {url} HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n\
                 {n:x};a=b\r\n{body}\r\n{n:X}\r\n{body}\r\n0\r\nTrailer: a \"b\" c\r\n\r\n\
                 GET {url} HTTP/1.0\n\n"
            )
        };
        let (sent, want) = (requests("/ü?q=\"a\">1%20#"), requests("/%C3%BC?q=%22a%22%3E1%20%23"));
        for size in 1..=sent.len() {
            let mut rewriter = Rewriter::default();
            let got = sent.as_bytes().chunks(size).flat_map(|part| rewriter.rewrite(part)).collect();
            assert_eq!(String::from_utf8(got).unwrap(), want, "{size}");
        }
    }

    #[test]
    fn a_post_of_http_1_0_without_a_body_gets_its_length() {
        let with_body = "POST / HTTP/1.0\r\nHost: a\r\ncontent-length: 2\r\nX: y\r\n\r\n\r\n";
        let requests = |added| {
            format!("{with_body}POST /-/reload HTTP/1.0\r\nHost: a\r\n{added}\r\nGET / HTTP/1.0\r\n\r\n")
        };
        let (sent, want) = (requests(""), requests("Content-Length: 0\r\n"));
        for size in 1..=sent.len() {
            let mut rewriter = Rewriter::default();
            let got = sent.as_bytes().chunks(size).flat_map(|part| rewriter.rewrite(part)).collect();
            assert_eq!(String::from_utf8(got).unwrap(), want, "{size}");
        }
    }

    #[test]
    fn what_is_not_http_passes_at_once() {
        for sent in [&b"\x16\x03\x01\xff"[..], b"POST / HTTP/1.1\r\nContent-Length: x\r\n\r\nGET /\" x\n"] {
            assert_eq!(Rewriter::default().rewrite(sent), sent);
        }
    }

    #[test]
    fn long_queries_are_set_aside_within_bounds() {
        let mut rewriter = Rewriter::default();
        let mut url_for = |size: usize| {
            let got = rewriter.rewrite(format!("GET /p?{} HTTP/1.1\r\n\r\n", "a".repeat(size)).as_bytes());
            String::from_utf8(got).unwrap().split(' ').nth(1).unwrap().replace(PLACEHOLDER, "")
        };
        assert_eq!(
            [LINE_MAX, URL_MAX, URL_MAX, URL_MAX, 1].map(&mut url_for),
            ["/?", "/p?1", "/p?2", "/?", "/p?a"]
        );
        assert_eq!(rewriter.long_queries.take(2), Some("a".repeat(URL_MAX)));
    }
}
