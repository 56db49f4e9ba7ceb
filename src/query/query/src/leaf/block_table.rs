//! The matching series of a block with their labels as numbers, as a head has them.
//!
//! The text of each distinct pair of symbols is looked up once. Blocks never change, so a table stays in the index cache, and
//! with it what comparing its copies has found. Memory: about 90 bytes a series, and the texts.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use hashbrown::HashMap;
use koios_block::meta::REPLICA_LABEL;
use koios_block::{Block, BlockError, ChunkRef};
use koios_chunk::{CopyContent, SeriesCopy, key_of, target_of};
use koios_model::labels::hash_labels;
use koios_model::labels::table::{LabelTable, PairId, PairList};
use koios_model::{Labels, ReplicaSlot};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::request::fragment::FragmentShard;
use crate::samples::replica_labels::marked;

/// Series of a block, in its order.
#[derive(Default)]
pub(crate) struct BlockTable {
    pub labels: Arc<LabelTable>,
    pub rows: Vec<BlockRow>,
    /// As in `FragmentResponse`.
    pub is_truncated: bool,
    /// An external label that has replaced other values of series that Koios wrote.
    pub replaced: Option<String>,
    /// The same if some series can no longer be told apart.
    pub merged_by: Option<String>,
}

/// A series of a block, with the external labels.
pub(crate) struct BlockRow {
    pub number: u32,
    /// That of the block, or what `replica_slot` makes of it.
    pub slot: ReplicaSlot,
    pub labels: PairList,
    /// `Labels::hash64`, `key_of` and `target_of` its labels.
    hash: u64,
    pub key: u64,
    pub target: u16,
    samples: KnownDigest,
}

/// A digest, and the same combined with what it is of. Halves from two queries do not fit, so it needs no lock.
#[derive(Default)]
struct KnownDigest([AtomicU64; 2]);

impl KnownDigest {
    fn get_or(&self, of: u64, compute: impl FnOnce() -> Result<u64, BlockError>) -> Result<u64, BlockError> {
        let mut digest = self.0[0].load(Relaxed);
        if digest ^ self.0[1].load(Relaxed) != of {
            digest = compute()?;
            self.0[0].store(digest, Relaxed);
            self.0[1].store(digest ^ of, Relaxed);
        }
        Ok(digest)
    }
}

impl BlockRow {
    /// Describes these chunks of the series, of which there is at least one. Digests are sums over the chunks, so merging
    /// blocks does not change them.
    pub fn describe(&self, block: &Block, refs: &[ChunkRef]) -> Result<SeriesCopy, BlockError> {
        let slot = block.slot();
        let digest = self.samples.get_or(refs[0].reference.rotate_left(20) ^ refs.len() as u64, || {
            let chunks = block.read_chunks(self.number, refs)?;
            let digests =
                chunks.iter().map(|chunk| xxh3_64_with_seed(&chunk.data, self.hash ^ u64::from(slot.0)));
            Ok(digests.fold(0, u64::wrapping_add))
        })?;
        Ok(SeriesCopy { slot, content: CopyContent { digest, grid: None } })
    }
}

/// The slot for those series of a block that have a label `replica`, with these `external` labels.
pub(crate) fn replica_slot(block: &Block, external: &Labels) -> ReplicaSlot {
    if external.get(REPLICA_LABEL).is_some() { block.slot() } else { marked(block.slot()) }
}

/// The symbols of a name and a value.
type Symbols = (u64, u64);

/// Makes a `BlockTable`, series by series.
pub(crate) struct TableBuilder<'a> {
    block: &'a Block,
    replica_labels: &'a [String],
    /// For series without and with a label `replica`.
    slots: [ReplicaSlot; 2],
    labels: LabelTable,
    rows: Vec<BlockRow>,
    /// Labels that all series get. They replace stored ones of the same name.
    external: Vec<PairId>,
    known: HashMap<Symbols, PairId>,
    /// The labels of the series before, with their names. Neighbours share many.
    previous: Vec<(Symbols, PairId, &'a str)>,
    pairs: Vec<PairId>,
    /// One of `external` that has replaced another value.
    replacing: Option<PairId>,
}

impl<'a> TableBuilder<'a> {
    pub fn new(block: &'a Block, external: &Labels, replica_labels: &'a [String]) -> Self {
        let (mut labels, rows, known, previous, pairs): (LabelTable, _, _, _, _) = Default::default();
        let slots = [block.slot(), replica_slot(block, external)];
        let external = external.iter().map(|pair| labels.copy_pair(pair)).collect();
        Self { block, replica_labels, slots, labels, rows, external, known, previous, pairs, replacing: None }
    }

    /// Adds a series if it is in the shard, and returns whether it is.
    pub fn add(
        &mut self,
        number: u32,
        symbols: &[Symbols],
        shard: FragmentShard,
    ) -> Result<bool, BlockError> {
        let is_regular = self.look_up(symbols)?;
        let Self { labels, pairs, .. } = self;
        pairs.clear();
        if is_regular {
            pairs.extend(self.previous.iter().map(|known| known.1));
        } else {
            self.previous.clear();
            pairs.extend(self.block.index().series(number)?.labels.iter().map(|pair| labels.copy_pair(pair)));
        }
        for &added in &self.external {
            match pairs.binary_search_by_key(&labels.text(added).0, |id| labels.text(*id).0) {
                Ok(at) => {
                    if labels.text(pairs[at]) != labels.text(added) {
                        self.replacing = Some(added);
                    }
                    pairs[at] = added;
                }
                Err(at) => pairs.insert(at, added),
            }
        }
        let texts = Vec::from_iter(pairs.iter().map(|id| labels.text(*id)));
        let hash = hash_labels(texts.iter().copied());
        if !shard.contains(hash) {
            return Ok(false);
        }
        let key = if self.replica_labels.iter().all(|name| texts.iter().all(|pair| pair.0 != name)) {
            hash
        } else {
            key_of(texts.iter().copied(), self.replica_labels)
        };
        let [usual, special] = self.slots;
        let slot = if usual != special && texts.iter().any(|pair| pair.0 == REPLICA_LABEL) {
            special
        } else {
            usual
        };
        let target = target_of(texts.into_iter());
        let labels = labels.add_list(pairs);
        self.rows.push(BlockRow { number, slot, labels, hash, key, target, samples: KnownDigest::default() });
        Ok(true)
    }

    /// Sets `previous` to these labels. Returns whether they are sorted and have values.
    fn look_up(&mut self, symbols: &[Symbols]) -> Result<bool, BlockError> {
        let index = self.block.index();
        let mut has_other_names = false;
        let mut has_empty = false;
        self.previous.resize(symbols.len(), ((u64::MAX, u64::MAX), PairId::MAX, ""));
        for (&symbols, (before, id, name)) in symbols.iter().zip(&mut self.previous) {
            if symbols.0 != before.0 || *id == PairId::MAX {
                (*name, has_other_names) = (index.symbol(symbols.0)?, true);
            }
            if std::mem::replace(before, symbols) == symbols {
                continue;
            }
            *id = if let Some(known) = self.known.get(&symbols) {
                *known
            } else {
                let value = index.symbol(symbols.1)?;
                if value.is_empty() {
                    has_empty = true;
                    continue;
                }
                *self.known.entry(symbols).or_insert(self.labels.copy_pair((name, value)))
            };
        }
        Ok(!has_empty && (!has_other_names || self.previous.is_sorted_by(|a, b| a.2 < b.2)))
    }

    /// Memory of the table so far, bytes.
    pub fn bytes(&self) -> usize {
        self.labels.copied_bytes() + size_of_val(&*self.rows)
    }

    pub fn finish(mut self, is_truncated: bool) -> BlockTable {
        self.rows.shrink_to_fit();
        let replacing = if self.block.meta().is_from_koios() { self.replacing } else { None };
        let replaced = replacing.map(|pair| self.labels.text(pair).0.to_owned());
        let distinct = || hashbrown::HashSet::<u64>::from_iter(self.rows.iter().map(|row| row.hash)).len();
        let merged_by =
            if replaced.is_some() && distinct() < self.rows.len() { replaced.clone() } else { None };
        BlockTable { labels: Arc::new(self.labels), rows: self.rows, is_truncated, replaced, merged_by }
    }
}
