//! What patterns cost in memory, estimated before they are compiled, and the bound for all patterns of a request.

use regex_syntax::hir::{Class, Hir, HirKind};
use regex_syntax::utf8::Utf8Sequences;

use super::BadRegexp;
use crate::Matcher;

/// Most memory of one pattern, and of all matchers of a request together, bytes.
pub const BYTES_MAX: usize = 16 << 20;
/// One state of an automaton, bytes.
pub(super) const STATE_BYTES: usize = 32;
/// A Unicode property, or a wide range without regard to case. Either takes up to milliseconds to read.
const WIDE_CLASS_BYTES: usize = 64 << 10;

/// The size of the program for a character, a class or an assertion.
pub(super) fn of_leaf(hir: &Hir) -> usize {
    match hir.kind() {
        HirKind::Literal(text) => STATE_BYTES * text.0.len(),
        HirKind::Class(Class::Unicode(class)) => {
            let sequences = class.iter().flat_map(|range| Utf8Sequences::new(range.start(), range.end()));
            STATE_BYTES + sequences.map(|bytes| bytes.len() * STATE_BYTES / 2).sum::<usize>()
        }
        _ => STATE_BYTES,
    }
}

/// A cost for the classes that are slow to read, found without reading them.
pub(super) fn of_wide_classes(pattern: &str) -> usize {
    let may_fold = pattern.contains("(?") && pattern.contains('i');
    let is_wide = |pair: &&[u8]| match pair {
        [b'\\', b'p' | b'P'] => true,
        [b'-', end] => may_fold && (*end == b'\\' || !end.is_ascii()),
        _ => false,
    };
    pattern.as_bytes().windows(2).filter(is_wide).count() * WIDE_CLASS_BYTES
}

/// The memory of the matchers of one request.
#[derive(Clone, Copy, Debug, Default)]
pub struct MatcherBudget(usize);

/// The matchers of a request need too much memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the label matchers would need more than {} MiB of memory together. Use fewer or simpler regular expressions",
    BYTES_MAX >> 20
)]
pub struct TooManyMatchers;

impl MatcherBudget {
    /// Counts a matcher. Call it before the next one is made.
    ///
    /// # Errors
    /// When those before it have used up the budget, so that any single one is allowed.
    pub fn add(&mut self, matcher: &Matcher) -> Result<(), TooManyMatchers> {
        let before = self.0;
        self.0 += matcher.memory_bytes();
        if before > BYTES_MAX { Err(TooManyMatchers) } else { Ok(()) }
    }
}

pub(super) fn too_large(pattern: &str) -> BadRegexp {
    BadRegexp {
        detail: "expression too large",
        fragment: pattern[..pattern.floor_char_boundary(1000)].to_owned(),
    }
}
