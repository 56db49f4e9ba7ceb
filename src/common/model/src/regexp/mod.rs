//! Regular expressions for label matchers and relabel rules.
//!
//! Owns fully anchored patterns where the dot matches newlines (`^(?s:…)$`), Go's syntax and error messages
//! (`parse`, `class`), a fast path for patterns of literal texts (`literal_pattern`), and replacement templates
//! (`template`). The automaton is that of the `regex-automata` crate. Back-references and look-around are not
//! supported, as in RE2.
//!
//! Invariant: if a pattern has a `LiteralPattern`, only that is used for matching, and the automaton would give the
//! same result.

mod cache;
mod class;
mod literal_pattern;
mod parse;
mod size;
mod template;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::{Arc, OnceLock};

use regex_automata::meta;
use regex_automata::{Anchored, Input};
use regex_syntax::hir::{Hir, HirKind, Look};

use literal_pattern::LiteralPattern;
pub use literal_pattern::without_prefix;
use parse::ParsedPattern;
pub(crate) use parse::SPECIAL;
pub use size::{MatcherBudget, TooManyMatchers};

/// A compiled, fully anchored expression. Cheap to clone.
#[derive(Clone)]
pub struct Regexp {
    pattern: Arc<Pattern>,
    /// A clone of its automaton. The states that matching makes are in there, so they do not stay in the cache.
    program: Arc<OnceLock<Option<meta::Regex>>>,
}

/// What all expressions with the same text can share.
struct Pattern {
    source: String,
    parsed: ParsedPattern,
    shape: Option<LiteralPattern>,
    /// Every match begins with this text. May be empty.
    prefix: String,
    /// The automaton. It is compiled at its first use, which is after the request was admitted.
    program: OnceLock<Option<meta::Regex>>,
}

/// A pattern that does not compile.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {detail}: `{fragment}`")]
pub struct BadRegexp {
    /// The error in Go's words.
    pub detail: &'static str,
    /// The invalid part of the pattern.
    pub fragment: String,
}

/// Programs smaller than this are reported with this size.
const PROGRAM_BYTES_MIN: usize = 1 << 10;
/// What each automaton needs beside its program, bytes.
const AUTOMATON_BYTES: usize = 16 << 10;
/// Room for the states that an automaton makes while it matches, beside twice its program, bytes.
const CACHE_BYTES: usize = 512 << 10;

impl Pattern {
    fn read(source: &str) -> Result<Arc<Self>, BadRegexp> {
        let parsed = parse::parse(source)?;
        let shape = literal_pattern::literal_pattern(&parsed.hir);
        let prefix = match &shape {
            Some(shape) => shape.common_prefix().to_owned(),
            None => literal_pattern::prefix(&parsed.hir),
        };
        let pattern =
            Arc::new(Self { source: source.to_owned(), parsed, shape, prefix, program: OnceLock::new() });
        cache::put(&pattern, 0);
        Ok(pattern)
    }

    fn memory_bytes(&self) -> usize {
        match &self.shape {
            Some(LiteralPattern::Set(texts)) => {
                self.parsed.bytes + texts.iter().map(|text| size_of::<String>() + text.len()).sum::<usize>()
            }
            Some(LiteralPattern::Globs(rows)) => rows.len() * self.parsed.bytes,
            None => self.parsed.bytes + AUTOMATON_BYTES,
        }
    }
}

impl Regexp {
    /// Reads a pattern in Go's syntax.
    ///
    /// # Errors
    /// `BadRegexp` when the pattern is not valid or its program would exceed 16 MiB.
    pub fn new(pattern: &str) -> Result<Self, BadRegexp> {
        let pattern = cache::get(pattern).map_or_else(|| Pattern::read(pattern), Ok)?;
        Ok(Self { pattern, program: Arc::default() })
    }

    /// Estimated size of the compiled program in bytes. The time of a match with groups is at most proportional to this
    /// size times the length of the text.
    pub fn program_bytes(&self) -> usize {
        self.pattern.parsed.bytes.max(PROGRAM_BYTES_MIN)
    }

    /// Estimated memory when it is used as a matcher, bytes.
    pub fn memory_bytes(&self) -> usize {
        self.pattern.memory_bytes()
    }

    /// All matching texts, sorted, if the pattern consists only of alternatives of literal text (`a|b`).
    pub fn literal_set(&self) -> Option<&[String]> {
        self.pattern.shape.as_ref().and_then(LiteralPattern::set)
    }

    /// A text that every match begins with. Empty when none is known.
    pub fn literal_prefix(&self) -> &str {
        &self.pattern.prefix
    }

    /// Whether it is known to match every text, as the `.*` does that dashboards send for "All".
    pub fn matches_all(&self) -> bool {
        self.pattern.shape.as_ref().is_some_and(LiteralPattern::matches_all)
    }

    /// The pattern as written.
    pub fn as_str(&self) -> &str {
        &self.pattern.source
    }

    /// Whether it has more than literal texts and gaps.
    pub fn needs_automaton(&self) -> bool {
        self.pattern.shape.is_none()
    }

    /// Compiles the automaton now if matching needs one, instead of at the first match. That can take a second.
    pub fn compile(&self) {
        if self.needs_automaton() {
            self.program();
        }
    }

    /// Whether the whole of `value` matches.
    pub fn is_match(&self, value: &str) -> bool {
        match &self.pattern.shape {
            Some(shape) => shape.is_match(value),
            None if value.is_empty() => matches_empty(&self.pattern.parsed.hir),
            None => self.program().is_some_and(|p| p.is_match(Input::new(value).anchored(Anchored::Yes))),
        }
    }

    /// Expands `template` (`$1`, `${1}`, `${name}`, `$$`) with the groups of a match of `value`. `None` when
    /// `value` does not match.
    pub fn expand(&self, value: &str, template: &str) -> Option<String> {
        if !self.is_match(value) {
            return None;
        }
        let program = self.program()?;
        let mut captures = program.create_captures();
        program.captures(Input::new(value).anchored(Anchored::Yes), &mut captures);
        let group = |i: usize| captures.get_group(i).map(|span| &value[span]);
        Some(template::expand(template, |name| match name {
            template::GroupRef::Number(i) => group(i),
            template::GroupRef::Text(text) => self.pattern.parsed.groups_named(text).find_map(group),
        }))
    }

    fn program(&self) -> Option<&meta::Regex> {
        let pattern = &self.pattern;
        let compile = || {
            automaton(&pattern.parsed)
                .inspect(|made| cache::put(pattern, AUTOMATON_BYTES + made.memory_usage()))
        };
        self.program.get_or_init(|| pattern.program.get_or_init(compile).clone()).as_ref()
    }
}

/// Compiles `^(?s:pattern)$`. Its size was checked when it was read.
fn automaton(pattern: &ParsedPattern) -> Option<meta::Regex> {
    let anchored = Hir::concat(vec![Hir::look(Look::Start), pattern.hir.clone(), Hir::look(Look::End)]);
    let config =
        meta::Config::new().nfa_size_limit(None).hybrid_cache_capacity(CACHE_BYTES + 2 * pattern.bytes);
    meta::Regex::builder().configure(config).build_from_hir(&anchored).ok()
}

/// Every selector is asked this when it is parsed, so it must not need the automaton.
fn matches_empty(hir: &Hir) -> bool {
    match hir.kind() {
        HirKind::Empty => true,
        HirKind::Literal(_) | HirKind::Class(_) => false,
        HirKind::Look(look) => *look != Look::WordAscii,
        HirKind::Repetition(r) => r.min == 0 || matches_empty(&r.sub),
        HirKind::Capture(c) => matches_empty(&c.sub),
        HirKind::Concat(all) => all.iter().all(matches_empty),
        HirKind::Alternation(any) => any.iter().any(matches_empty),
    }
}

impl fmt::Debug for Regexp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Regexp({:?})", self.pattern.source)
    }
}

impl PartialEq for Regexp {
    fn eq(&self, other: &Self) -> bool {
        self.pattern.source == other.pattern.source
    }
}

impl Eq for Regexp {}
