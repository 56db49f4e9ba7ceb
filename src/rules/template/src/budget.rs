//! Limits of one expansion. They count work instead of time, so every node gets the same result.

use std::collections::HashSet;

use koios_model::cooperative::yield_now;

use crate::error::{Result, TemplateError};
use crate::syntax::Mode;

/// Nesting of actions, parentheses and template calls. Chosen for a stack of 2 MiB in an unoptimized build.
pub(crate) const DEPTH_MAX: usize = 200;
/// Size of a text that a function returns, bytes.
pub(crate) const TEXT_MAX: usize = OUTPUT_MAX * CONSOLE_FACTOR;
const OUTPUT_MAX: usize = 1 << 20;
const STEPS_MAX: usize = 1_000_000;
/// Sum of all texts and samples that functions take and return, bytes.
const BYTES_MAX: usize = 64 << 20;
const QUERIES_MAX: usize = 1000;
const PATTERNS_MAX: usize = 1000;
/// A console is a whole page and is expanded once, so its limits are higher.
const CONSOLE_FACTOR: usize = 8;
const STEPS_PER_YIELD: usize = 4096;

/// What an expansion has used so far.
#[derive(Default)]
pub(crate) struct Budget {
    factor: usize,
    steps: usize,
    bytes: usize,
    queries: usize,
    patterns: HashSet<String>,
}

impl Budget {
    pub(crate) fn new(mode: Mode) -> Self {
        Self { factor: if mode == Mode::Html { CONSOLE_FACTOR } else { 1 }, ..Self::default() }
    }

    pub(crate) fn step(&mut self) -> Result<()> {
        self.steps += 1;
        if self.steps.is_multiple_of(STEPS_PER_YIELD) {
            yield_now();
        }
        check(self.steps, STEPS_MAX * self.factor, "steps")
    }

    pub(crate) fn bytes(&mut self, bytes: usize) -> Result<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        check(self.bytes, BYTES_MAX * self.factor, "bytes of intermediate results")
    }

    pub(crate) fn text(&mut self, bytes: usize) -> Result<()> {
        check(bytes, TEXT_MAX, "bytes in one text")?;
        self.bytes(bytes)
    }

    pub(crate) fn query(&mut self) -> Result<()> {
        self.queries += 1;
        check(self.queries, QUERIES_MAX * self.factor, "queries")
    }

    pub(crate) fn pattern(&mut self, pattern: &str) -> Result<()> {
        self.patterns.insert(pattern.to_owned());
        check(self.patterns.len(), PATTERNS_MAX, "regular expressions")
    }

    pub(crate) fn output(&self, bytes: usize) -> Result<()> {
        check(bytes, OUTPUT_MAX * self.factor, "bytes of output")
    }
}

pub(crate) fn check(used: usize, limit: usize, unit: &str) -> Result<()> {
    if used <= limit {
        return Ok(());
    }
    Err(TemplateError::limit(format!(
        "exceeded the limit of {limit} {unit}; check the template's loops and recursion, or narrow its queries"
    )))
}
