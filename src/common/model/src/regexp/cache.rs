//! The patterns that were used lately. Rules and dashboards send the same ones again and again, to every node, and compiling
//! one takes longer than a small query.

use std::sync::{Arc, LazyLock};

use quick_cache::Weighter;
use quick_cache::sync::Cache;

use super::Pattern;

/// Estimated memory of all patterns, and of one, bytes.
const BYTES_MAX: u64 = 16 << 20;
const PATTERN_BYTES_MAX: usize = 256 << 10;
const ENTRY_BYTES: usize = 1 << 10;
/// The cache has a part for every 32 of these at most, and each part must have room for the largest pattern.
const EXPECTED_PATTERNS: usize = 1024;

/// A pattern with its size when it was added.
type Entry = (Arc<Pattern>, u64);

#[derive(Clone)]
struct EntryWeighter;

impl Weighter<String, Entry> for EntryWeighter {
    fn weight(&self, _: &String, entry: &Entry) -> u64 {
        entry.1
    }
}

static PATTERNS: LazyLock<Cache<String, Entry, EntryWeighter>> =
    LazyLock::new(|| Cache::with_weighter(EXPECTED_PATTERNS, BYTES_MAX, EntryWeighter));

pub(super) fn get(source: &str) -> Option<Arc<Pattern>> {
    PATTERNS.get(source).map(|entry| entry.0)
}

/// Adds a pattern, or notes that it has grown by an automaton of this size.
pub(super) fn put(pattern: &Arc<Pattern>, program_bytes: usize) {
    let bytes = ENTRY_BYTES + 2 * pattern.source.len() + pattern.memory_bytes() + program_bytes;
    if bytes <= PATTERN_BYTES_MAX {
        PATTERNS.insert(pattern.source.clone(), (pattern.clone(), bytes as u64));
    } else {
        PATTERNS.remove(&pattern.source);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Regexp;

    #[test]
    fn a_pattern_is_compiled_once_unless_it_is_large_and_the_cache_keeps_its_size() {
        let is_kept = |source: &str| {
            Regexp::new(source).unwrap().compile();
            Regexp::new(source).unwrap().pattern.program.get().is_some()
        };
        // Other tests fill the cache at the same time.
        assert!((0..10).any(|_| is_kept("kept-5..")));
        assert!(!is_kept("large[a-z]{1000}[b-z]{1000}[c-z]{1000}[d-z]{1000}"));
        (0..2000).for_each(|n| drop(Regexp::new(&format!("{n}[a-z]+"))));
        assert!((BYTES_MAX / 2..=BYTES_MAX).contains(&PATTERNS.weight()));
    }
}
