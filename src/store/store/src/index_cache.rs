//! The index cache: expanded postings and prefetch results of open blocks.
//!
//! Owns the cache of the series that a set of matchers selects in a block (Thanos calls this expanded postings), and of
//! finished prefetches (`crate::prefetch`). Computes nothing itself. Invariants: blocks never change, so an entry is
//! valid while its block stays open. Each time a block is opened it gets a new number, so no entry of a closed block is
//! used when the block is opened again. Bound: the bytes of all entries, including keys. Rarely used entries are
//! removed first (S3-FIFO, see the crate `quick_cache`).

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use koios_block::{BlockError, PostingsCache};
use koios_model::Matcher;
use quick_cache::{OptionsBuilder, Weighter, sync::Cache};

use crate::prefetch::Prefetched;

/// Default size of the cache, in bytes.
pub const INDEX_CACHE_BYTES: u64 = 128 << 20;
/// An entry may take at most this fraction (1/n) of the cache, so that there is space for others.
const SHARE: u64 = 4;
/// An entry must fit into a shard, of which there would be four for each core.
const SHARDS: usize = 2;
/// Approximate overhead of an entry in bytes: its place in the table and in the queue.
const OVERHEAD: usize = 96;

/// A cached result.
#[derive(Clone)]
enum CacheEntry {
    Prefetch(Prefetched),
    Postings(Arc<[u32]>),
    /// What a reader has made of the index, and its bytes.
    Decoded(Arc<dyn Any + Send + Sync>, usize),
}

/// Number of the block's opening, and the key within it.
type CacheKey = (u64, Box<str>);

#[derive(Clone)]
struct EntryWeighter;

impl Weighter<CacheKey, CacheEntry> for EntryWeighter {
    fn weight(&self, key: &CacheKey, entry: &CacheEntry) -> u64 {
        let content = match entry {
            CacheEntry::Postings(numbers) => size_of_val(&**numbers),
            CacheEntry::Decoded(_, bytes) => *bytes,
            CacheEntry::Prefetch(_) => 0,
        };
        (content + key.1.len() + size_of::<CacheKey>() + size_of::<CacheEntry>() + OVERHEAD) as u64
    }
}

/// Hit statistics of one kind of entry.
#[derive(Debug, Default)]
pub struct CacheHitStats {
    /// Number of lookups.
    pub requests: AtomicU64,
    /// Number of lookups that found an entry.
    pub hits: AtomicU64,
}

impl CacheHitStats {
    fn count<T>(&self, found: Option<T>) -> Option<T> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        self.hits.fetch_add(u64::from(found.is_some()), Ordering::Relaxed);
        found
    }
}

/// The index cache of one block pool.
#[derive(Debug)]
pub struct IndexCache {
    entries: Cache<CacheKey, CacheEntry, EntryWeighter>,
    bytes_max: u64,
    openings: AtomicU64,
    /// Hits for prefetch results.
    pub walked: CacheHitStats,
    /// Hits for expanded postings.
    pub postings: CacheHitStats,
}

impl IndexCache {
    /// An empty cache of at most `bytes_max` bytes; 0 disables it.
    pub fn new(bytes_max: u64) -> Arc<Self> {
        let likely_items = usize::try_from(bytes_max / 4096).unwrap_or(usize::MAX).clamp(16, 1 << 16);
        let options = OptionsBuilder::new()
            .shards(SHARDS)
            .estimated_items_capacity(likely_items)
            .weight_capacity(bytes_max)
            .build();
        let options = options.expect("BUG: options of the index cache are missing");
        Arc::new(Self {
            entries: Cache::with_options(options, EntryWeighter, Default::default(), Default::default()),
            bytes_max,
            openings: AtomicU64::new(0),
            walked: CacheHitStats::default(),
            postings: CacheHitStats::default(),
        })
    }

    /// The part of the cache for a block that was just opened.
    pub(crate) fn for_block(self: &Arc<Self>) -> BlockIndexCache {
        BlockIndexCache { all: self.clone(), number: self.openings.fetch_add(1, Ordering::Relaxed) }
    }

    /// Number of entries.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether the cache is empty.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Bytes of all entries.
    pub fn bytes(&self) -> u64 {
        self.entries.weight()
    }

    fn insert(&self, opening: u64, key: &str, entry: impl FnOnce() -> CacheEntry, own_bytes: usize) {
        if (own_bytes + key.len()) as u64 <= self.bytes_max / SHARE {
            self.entries.insert((opening, key.into()), entry());
        }
    }
}

/// The cache entries of one opening of a block.
#[derive(Clone, Debug)]
pub struct BlockIndexCache {
    all: Arc<IndexCache>,
    number: u64,
}

impl BlockIndexCache {
    /// What `decode` returns, or has returned for this key. It also tells the bytes of that.
    ///
    /// # Errors
    /// Those of `decode`.
    pub fn decoded<T: Any + Send + Sync, E>(
        &self,
        key: &str,
        decode: impl FnOnce() -> Result<(T, usize), E>,
    ) -> Result<Arc<T>, E> {
        let known = if let Some(CacheEntry::Decoded(known, _)) = self.get(key) {
            known.downcast().ok()
        } else {
            None
        };
        if let Some(known) = self.all.postings.count(known) {
            return Ok(known);
        }
        let (decoded, bytes) = decode()?;
        let decoded = Arc::new(decoded);
        self.all.insert(self.number, key, || CacheEntry::Decoded(decoded.clone(), bytes), bytes);
        Ok(decoded)
    }

    fn get(&self, key: &str) -> Option<CacheEntry> {
        self.all.entries.get(&(self.number, key.into()))
    }

    /// Returns the cached result of a prefetch.
    pub(crate) fn get_prefetch(&self, key: &str) -> Option<Prefetched> {
        self.all.walked.count(self.peek_prefetch(key))
    }

    /// Like `get_prefetch`, but does not count as a lookup.
    pub(crate) fn peek_prefetch(&self, key: &str) -> Option<Prefetched> {
        match self.get(key) {
            Some(CacheEntry::Prefetch(found)) => Some(found),
            _ => None,
        }
    }

    /// Caches the result of a prefetch.
    pub(crate) fn insert_prefetch(&self, key: &str, found: Prefetched) {
        self.all.insert(self.number, key, || CacheEntry::Prefetch(found), 0);
    }
}

impl PostingsCache for BlockIndexCache {
    fn select(
        &self,
        matchers: &[Matcher],
        work: &mut dyn FnMut() -> Result<Vec<u32>, BlockError>,
    ) -> Result<Vec<u32>, BlockError> {
        let key = format!("postings {matchers:?}");
        let known = match self.get(&key) {
            Some(CacheEntry::Postings(numbers)) => Some(numbers),
            _ => None,
        };
        if let Some(numbers) = self.all.postings.count(known) {
            return Ok(numbers.to_vec());
        }
        let numbers = work()?;
        let bytes = size_of_val(numbers.as_slice());
        self.all.insert(self.number, &key, || CacheEntry::Postings(numbers.as_slice().into()), bytes);
        Ok(numbers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use koios_model::MatchType;
    use proptest::prelude::*;

    fn matchers(n: u32) -> Vec<Matcher> {
        vec![Matcher::new(MatchType::Regex, "x", format!("{n}.*")).unwrap(), Matcher::equal("job", "a")]
    }

    fn select(of: &BlockIndexCache, n: u32, answer: &[u32]) -> (Vec<u32>, bool) {
        let mut worked = false;
        let found = of.select(&matchers(n), &mut || {
            worked = true;
            Ok(answer.to_vec())
        });
        (found.unwrap(), worked)
    }

    #[test]
    fn what_was_worked_out_is_not_again_and_openings_are_told_apart() {
        let all = IndexCache::new(1 << 20);
        let (one, other) = (all.for_block(), all.for_block());
        assert_eq!(select(&one, 1, &[1, 2]), (vec![1, 2], true));
        assert_eq!(select(&one, 1, &[9]), (vec![1, 2], false));
        assert_eq!(select(&other, 1, &[3]), (vec![3], true));
        assert_eq!(select(&one, 2, &[]), (vec![], true));
        assert_eq!(select(&one, 2, &[7]), (vec![], false), "nothing is an answer too");
        let count = |c: &AtomicU64| c.load(Ordering::Relaxed);
        assert_eq!((count(&all.postings.requests), count(&all.postings.hits)), (5, 2));
        assert_eq!(one.get_prefetch("q"), None);
        one.insert_prefetch("q", Prefetched { picked: 3, ..Prefetched::default() });
        assert_eq!(one.get_prefetch("q").unwrap().picked, 3);
        assert_eq!(other.get_prefetch("q"), None);
    }

    #[test]
    fn what_fails_is_not_remembered() {
        let of = IndexCache::new(1 << 20).for_block();
        let mut fail = || Err(BlockError::Absent { file: "index".to_owned(), offset: 1 });
        assert!(of.select(&matchers(1), &mut fail).is_err());
        assert_eq!(select(&of, 1, &[4]), (vec![4], true));
    }

    #[test]
    fn none_remembers_nothing() {
        let all = IndexCache::new(0);
        let of = all.for_block();
        for _ in 0..2 {
            assert_eq!(select(&of, 1, &[1]), (vec![1], true));
        }
        assert_eq!((all.len(), all.bytes()), (0, 0));
    }

    proptest! {
        #[test]
        fn answers_are_those_without_a_memory_and_the_bound_holds(
            requests in prop::collection::vec((0_u32..40, 0_u64..3), 1..300),
            bytes_max in 0_u64..20_000,
        ) {
            let all = IndexCache::new(bytes_max);
            let of: Vec<BlockIndexCache> = (0..3).map(|_| all.for_block()).collect();
            for (n, block) in requests {
                let answer: Vec<u32> = (0..n * 10).map(|i| i * (block as u32 + 1)).collect();
                prop_assert_eq!(select(&of[block as usize], n, &answer).0, answer);
                prop_assert!(all.bytes() <= bytes_max, "{} of {}", all.bytes(), bytes_max);
            }
        }
    }
}
