//! Matches patterns that consist only of literal texts and gaps without an automaton: `a|b`, `node_.*`, `.*-prod`,
//! `(us|eu)-.+-[12]`.
//!
//! Such a pattern is split into alternatives. Each is a sequence of literal texts with gaps (`.*`, `.+`) between
//! them. All other patterns, and those with too many or too long alternatives, are left to the automaton.
//!
//! Invariant: a match is found if there is one by placing every text as far left as possible, and the last one at
//! the end, because gaps match any text.

use memchr::memmem::Finder;
use regex_syntax::hir::{Class, Hir, HirKind, Look};

/// Maximum number of alternatives without gaps.
const SET_MAX: usize = 1024;
/// Maximum number of alternatives with gaps. Each is tried for each value.
const GLOBS_MAX: usize = 32;
/// Maximum size of all alternatives, bytes.
const TEXT_MAX: usize = 64 << 10;
/// Maximum size of a character class that is expanded into alternatives.
const CLASS_MAX: usize = 16;
/// Maximum number of repetitions that are expanded.
const REPEAT_MAX: u32 = 64;

/// A pattern of literal texts and gaps.
pub(super) enum LiteralPattern {
    /// Matches exactly these texts, sorted.
    Set(Vec<String>),
    /// Matches one of these sequences of texts and gaps.
    Globs(Vec<GlobPattern>),
}

/// A sequence of literal texts with at least one gap.
pub(super) struct GlobPattern {
    prefix: String,
    /// For each text in the middle: minimum bytes of the gap before it, and the text.
    middle: Vec<(usize, Finder<'static>)>,
    /// Minimum bytes of the last gap.
    gap: usize,
    suffix: String,
}

/// The gaps `.*` and `.+`. UTF-8 has neither byte.
const ANY: u8 = 0xfe;
const SOME: u8 = 0xff;

/// Texts and gaps.
type GlobParts = Vec<u8>;

fn is_gap(byte: &u8) -> bool {
    *byte >= ANY
}

/// Converts a pattern. `None` when it has more than texts and gaps.
pub(super) fn literal_pattern(hir: &Hir) -> Option<LiteralPattern> {
    let rows = rows(unanchored(hir).as_ref().unwrap_or(hir))?;
    if !rows.iter().flatten().any(is_gap) {
        return rows
            .into_iter()
            .map(|row| String::from_utf8(row).ok())
            .collect::<Option<_>>()
            .map(LiteralPattern::Set);
    }
    let globs = (rows.len() <= GLOBS_MAX).then(|| rows.into_iter().map(GlobPattern::new).collect());
    globs.map(LiteralPattern::Globs)
}

/// Removes `^` at the start and `$` at the end, because the pattern is anchored anyway.
fn unanchored(hir: &Hir) -> Option<Hir> {
    let HirKind::Concat(parts) = hir.kind() else { return None };
    let is = |part: &Hir, look| matches!(part.kind(), HirKind::Look(l) if *l == look);
    let begin = parts.iter().take_while(|p| is(p, Look::Start)).count();
    let end = parts[begin..].iter().rev().take_while(|p| is(p, Look::End)).count();
    (begin + end > 0).then(|| Hir::concat(parts[begin..parts.len() - end].to_vec()))
}

fn is_anything(hir: &Hir) -> bool {
    matches!(hir.kind(), HirKind::Class(Class::Unicode(c))
        if c.ranges().len() == 1 && c.ranges()[0].start() == '\0' && c.ranges()[0].end() == char::MAX)
}

/// The alternatives, sorted and each once.
fn rows(hir: &Hir) -> Option<Vec<GlobParts>> {
    match hir.kind() {
        HirKind::Empty => Some(vec![Vec::new()]),
        HirKind::Literal(text) => std::str::from_utf8(&text.0).ok().map(|text| vec![text.into()]),
        HirKind::Class(Class::Unicode(class)) => {
            let chars: Vec<char> =
                class.iter().flat_map(|r| r.start()..=r.end()).take(CLASS_MAX + 1).collect();
            (chars.len() <= CLASS_MAX)
                .then(|| chars.into_iter().map(|c| c.to_string().into_bytes()).collect())
        }
        // The empty class matches no text.
        HirKind::Class(Class::Bytes(class)) if class.ranges().is_empty() => Some(Vec::new()),
        HirKind::Class(Class::Bytes(_)) | HirKind::Look(_) => None,
        HirKind::Repetition(r) if is_anything(&r.sub) => {
            (r.max.is_none() && r.min <= 1).then(|| vec![vec![if r.min == 0 { ANY } else { SOME }]])
        }
        HirKind::Repetition(r) => {
            let max = r.max.filter(|&max| max <= REPEAT_MAX)?;
            let once = rows(&r.sub)?;
            let mut all = Vec::new();
            let mut so_far = vec![Vec::new()];
            for n in 0..=max {
                if n >= r.min {
                    all.extend(so_far.iter().cloned());
                }
                if n < max {
                    so_far = product(&so_far, &once)?;
                }
            }
            bounded(all)
        }
        HirKind::Capture(c) => rows(&c.sub),
        HirKind::Concat(parts) => {
            parts.iter().try_fold(vec![Vec::new()], |so_far, part| product(&so_far, &rows(part)?))
        }
        HirKind::Alternation(parts) => {
            let mut all = Vec::new();
            for part in parts {
                all.extend(rows(part)?);
                if all.len() > SET_MAX {
                    return None;
                }
            }
            bounded(all)
        }
    }
}

/// All combinations of a sequence of `a` followed by a sequence of `b`.
fn product(a: &[GlobParts], b: &[GlobParts]) -> Option<Vec<GlobParts>> {
    if a.len().saturating_mul(b.len()) > SET_MAX {
        return None;
    }
    let joined = a.iter().flat_map(|head| b.iter().map(move |tail| join(head, tail)));
    bounded(joined.collect())
}

fn bounded(mut all: Vec<GlobParts>) -> Option<Vec<GlobParts>> {
    all.sort();
    all.dedup();
    let total: usize = all.iter().map(Vec::len).sum();
    (all.len() <= SET_MAX && total <= TEXT_MAX).then_some(all)
}

/// Joins two sequences. Adjacent gaps are merged unless both need a character.
fn join(head: &[u8], tail: &[u8]) -> GlobParts {
    match (head, tail) {
        ([before @ .., ANY], [ANY | SOME, ..]) => [before, tail].concat(),
        ([.., SOME], [ANY, after @ ..]) => [head, after].concat(),
        _ => [head, tail].concat(),
    }
}

impl GlobPattern {
    /// Creates the pattern. Without gaps it matches only its text.
    fn new(row: GlobParts) -> Self {
        // Two adjacent gaps have an empty text between them.
        let mut texts = row.split(is_gap).map(|text| String::from_utf8_lossy(text).into_owned());
        let mut gaps = row.iter().copied().filter(is_gap).map(|gap| usize::from(gap == SOME));
        let (prefix, suffix) = (texts.next().unwrap_or_default(), texts.next_back().unwrap_or_default());
        let gap = gaps.next_back().unwrap_or(usize::MAX);
        Self {
            prefix,
            middle: gaps.zip(texts.map(|text| Finder::new(&text).into_owned())).collect(),
            gap,
            suffix,
        }
    }

    fn is_match(&self, value: &str) -> bool {
        let Some(rest) = without_prefix(value, &self.prefix) else { return false };
        if self.gap == usize::MAX {
            return rest.is_empty();
        }
        let body = if self.suffix.is_empty() { Some(rest) } else { rest.strip_suffix(self.suffix.as_str()) };
        let Some(body) = body else { return false };
        let (mut at, text) = (0, body.as_bytes());
        for (gap, finder) in &self.middle {
            let from = at + gap;
            let Some(found) = text.get(from..).and_then(|t| finder.find(t)) else { return false };
            // An empty text must not match inside a character.
            let found = from + found;
            at = (found..=body.len()).find(|&i| body.is_char_boundary(i)).unwrap_or(found)
                + finder.needle().len();
        }
        body.len() >= at + self.gap
    }
}

/// `str::strip_prefix` for a prefix that is often empty. An empty text has no mapped address, for which the `memcmp` of glibc
/// takes about 85 ns on a Xeon with AVX-512.
#[inline]
pub fn without_prefix<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    if prefix.is_empty() { Some(text) } else { text.strip_prefix(prefix) }
}

impl LiteralPattern {
    pub(super) fn is_match(&self, value: &str) -> bool {
        match self {
            LiteralPattern::Set(set) => set.binary_search_by(|s| s.as_str().cmp(value)).is_ok(),
            LiteralPattern::Globs(globs) => globs.iter().any(|g| g.is_match(value)),
        }
    }

    /// Whether an alternative is `.*`.
    pub(super) fn matches_all(&self) -> bool {
        let is_any =
            |g: &GlobPattern| g.gap == 0 && g.prefix.is_empty() && g.middle.is_empty() && g.suffix.is_empty();
        matches!(self, LiteralPattern::Globs(globs) if globs.iter().any(is_any))
    }

    /// All matching texts, if the pattern has no gaps.
    pub(super) fn set(&self) -> Option<&[String]> {
        match self {
            LiteralPattern::Set(set) => Some(set),
            LiteralPattern::Globs(_) => None,
        }
    }

    /// The common prefix of all matches.
    pub(super) fn common_prefix(&self) -> &str {
        match self {
            LiteralPattern::Set(set) => common(set.iter().map(String::as_str)),
            LiteralPattern::Globs(globs) => common(globs.iter().map(|g| g.prefix.as_str())),
        }
    }
}

fn common<'a>(mut texts: impl Iterator<Item = &'a str>) -> &'a str {
    let Some(first) = texts.next() else { return "" };
    texts.fold(first, |so_far, text| {
        let same = so_far.chars().zip(text.chars()).take_while(|(a, b)| a == b);
        &so_far[..same.map(|(c, _)| c.len_utf8()).sum()]
    })
}

/// The common prefix of all matches of any pattern. Empty when it is not known.
pub(super) fn prefix(hir: &Hir) -> String {
    leading(hir).0
}

/// The literal text at the start, and whether it is the complete pattern.
fn leading(hir: &Hir) -> (String, bool) {
    match hir.kind() {
        // Assertions such as `^` consume no text.
        HirKind::Empty | HirKind::Look(_) => (String::new(), true),
        HirKind::Literal(text) => match std::str::from_utf8(&text.0) {
            Ok(text) => (text.to_owned(), true),
            Err(_) => (String::new(), false),
        },
        HirKind::Class(_) => (String::new(), false),
        HirKind::Repetition(r) => match r.min {
            0 => (String::new(), false),
            _ => (leading(&r.sub).0, false),
        },
        HirKind::Capture(c) => leading(&c.sub),
        HirKind::Concat(parts) => {
            let mut out = String::new();
            for part in parts {
                let (text, complete) = leading(part);
                out.push_str(&text);
                if !complete {
                    return (out, false);
                }
            }
            (out, true)
        }
        HirKind::Alternation(parts) => {
            let all: Vec<String> = parts.iter().map(|p| leading(p).0).collect();
            (common(all.iter().map(String::as_str)).to_owned(), false)
        }
    }
}
