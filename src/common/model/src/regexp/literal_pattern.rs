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

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum GlobPart {
    Text(String),
    /// A gap of at least this many characters (0 or 1).
    Gap(usize),
}

type GlobParts = Vec<GlobPart>;

/// Converts a pattern. `None` when it has more than texts and gaps.
pub(super) fn literal_pattern(hir: &Hir) -> Option<LiteralPattern> {
    let rows = rows(unanchored(hir).as_ref().unwrap_or(hir))?;
    if rows.iter().all(|row| row.iter().all(|p| matches!(p, GlobPart::Text(_)))) {
        let mut set: Vec<String> = rows.into_iter().map(text_of).collect();
        set.sort();
        set.dedup();
        return Some(LiteralPattern::Set(set));
    }
    let globs = (rows.len() <= GLOBS_MAX).then(|| rows.into_iter().map(GlobPattern::new).collect());
    globs.map(LiteralPattern::Globs)
}

fn text_of(row: GlobParts) -> String {
    let texts = row.into_iter().map(|p| if let GlobPart::Text(text) = p { text } else { String::new() });
    texts.collect()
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

fn rows(hir: &Hir) -> Option<Vec<GlobParts>> {
    match hir.kind() {
        HirKind::Empty => Some(vec![Vec::new()]),
        HirKind::Literal(text) => {
            let text = std::str::from_utf8(&text.0).ok()?;
            Some(vec![vec![GlobPart::Text(text.to_owned())]])
        }
        HirKind::Class(Class::Unicode(class)) => {
            let chars: Vec<char> =
                class.iter().flat_map(|r| r.start()..=r.end()).take(CLASS_MAX + 1).collect();
            (chars.len() <= CLASS_MAX)
                .then(|| chars.into_iter().map(|c| vec![GlobPart::Text(c.to_string())]).collect())
        }
        // The empty class matches no text.
        HirKind::Class(Class::Bytes(class)) if class.ranges().is_empty() => Some(Vec::new()),
        HirKind::Class(Class::Bytes(_)) | HirKind::Look(_) => None,
        HirKind::Repetition(r) if is_anything(&r.sub) => {
            (r.max.is_none() && r.min <= 1).then(|| vec![vec![GlobPart::Gap(r.min as usize)]])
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
    let bytes = |p: &GlobPart| if let GlobPart::Text(t) = p { t.len() } else { 1 };
    let total: usize = all.iter().flatten().map(bytes).sum();
    (all.len() <= SET_MAX && total <= TEXT_MAX).then_some(all)
}

/// Joins two sequences. Adjacent texts are merged, and adjacent gaps too unless both need a character.
fn join(head: &GlobParts, tail: &GlobParts) -> GlobParts {
    let mut out = head.clone();
    for part in tail {
        match (out.last_mut(), part) {
            (Some(GlobPart::Text(a)), GlobPart::Text(b)) => a.push_str(b),
            (Some(GlobPart::Gap(a)), GlobPart::Gap(b)) if *a == 0 || *b == 0 => *a = (*a).max(*b),
            _ => out.push(part.clone()),
        }
    }
    out
}

impl GlobPattern {
    /// Creates the pattern. Without gaps it matches only its text.
    fn new(row: GlobParts) -> Self {
        let mut glob =
            Self { prefix: String::new(), middle: Vec::new(), gap: usize::MAX, suffix: String::new() };
        let mut before: Option<usize> = None;
        let mut parts = row.into_iter().peekable();
        while let Some(part) = parts.next() {
            match part {
                GlobPart::Text(text) => match before.take() {
                    None => glob.prefix = text,
                    Some(gap) if parts.peek().is_none() => (glob.gap, glob.suffix) = (gap, text),
                    Some(gap) => glob.middle.push((gap, Finder::new(&text).into_owned())),
                },
                // Two adjacent gaps that both need a character are separated by an empty text.
                GlobPart::Gap(gap) => {
                    if let Some(first) = before.replace(gap) {
                        glob.middle.push((first, Finder::new("").into_owned()));
                    }
                }
            }
        }
        if let Some(gap) = before {
            glob.gap = gap;
        }
        glob
    }

    fn is_match(&self, value: &str) -> bool {
        let Some(rest) = value.strip_prefix(self.prefix.as_str()) else { return false };
        if self.gap == usize::MAX {
            return rest.is_empty();
        }
        let Some(body) = rest.strip_suffix(self.suffix.as_str()) else { return false };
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

impl LiteralPattern {
    pub(super) fn is_match(&self, value: &str) -> bool {
        match self {
            LiteralPattern::Set(set) => set.binary_search_by(|s| s.as_str().cmp(value)).is_ok(),
            LiteralPattern::Globs(globs) => globs.iter().any(|g| g.is_match(value)),
        }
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
