//! Blocks made of plain maps, and maps made of blocks.
#![allow(dead_code)] // each module uses another part

use std::collections::BTreeMap;
use std::path::Path;

use koios_block::meta::ThanosMeta;
use koios_block::{Block, BlockMetaExtras, BlockWriter, Interval, Tombstones, list_blocks};
use koios_chunk::{ChunkPacker, IntHistogram, StoredValue};
use koios_model::histogram::{BucketSpan, Buckets, FloatHistogram};
use koios_model::{BlockId, Labels};

/// Series by name, samples by time.
pub type Data = BTreeMap<String, BTreeMap<i64, StoredValue>>;

/// Ids that sort as their numbers do.
pub fn id(n: u64) -> BlockId {
    BlockId::from_parts(n, 0)
}

/// Labels of a series.
pub fn labels(name: &str) -> Labels {
    Labels::from_pairs([("__name__", name), ("job", "x")])
}

/// Writes a block; `per_chunk` samples a chunk.
pub fn write(dir: &Path, n: u64, range: (i64, i64), data: &Data, per_chunk: u16) -> Block {
    let mut w = BlockWriter::create(dir, id(n)).unwrap();
    for (name, samples) in data {
        let mut packer = ChunkPacker::new(per_chunk);
        samples.iter().for_each(|(t, v)| packer.push(*t, v));
        w.add_series(&labels(name), &packer.finish()).unwrap();
    }
    let thanos = ThanosMeta::new("test", [("cluster", "c")]);
    let extras = BlockMetaExtras { thanos: Some(thanos), ..BlockMetaExtras::default() };
    w.finish(range.0, range.1, extras).unwrap();
    open(dir, id(n))
}

/// Opens a block below `dir`.
pub fn open(dir: &Path, id: BlockId) -> Block {
    Block::open(&dir.join(id.to_string())).unwrap()
}

/// Opens all blocks of a bucket, by id.
pub fn open_all(bucket: &Path) -> Vec<Block> {
    let blocks =
        list_blocks(bucket).unwrap().into_iter().filter(|block| block.path.join("meta.json").exists());
    blocks.map(|block| open(bucket, block.id)).collect()
}

/// Changes the `thanos` section of a block and opens it again.
pub fn edit(block: &Block, change: impl FnOnce(&mut ThanosMeta)) -> Block {
    let mut meta = block.meta().clone();
    change(meta.thanos.as_mut().unwrap());
    meta.write(block.dir()).unwrap();
    Block::open(block.dir()).unwrap()
}

/// Everything in a block that is not deleted.
pub fn read(block: &Block) -> Data {
    let mut data = Data::new();
    for number in block.index().select(&[]).unwrap() {
        let (labels, chunks) = block.series_chunks(number).unwrap();
        let samples: BTreeMap<i64, StoredValue> =
            chunks.iter().flat_map(|c| c.stored_values().unwrap()).collect();
        if !samples.is_empty() {
            data.insert(labels.metric_name().to_owned(), samples);
        }
    }
    data
}

/// Deletes ranges of the series at these positions.
pub fn bury(block: &Block, tombstones: &[(usize, i64, i64)]) -> Block {
    let numbers = block.index().select(&[]).unwrap();
    let mut t = Tombstones::default();
    for &(series, mint, maxt) in tombstones {
        if let Some(number) = numbers.get(series) {
            t.add(u64::from(*number), Interval { mint, maxt });
        }
    }
    t.write(block.dir()).unwrap();
    Block::open(block.dir()).unwrap()
}

/// An integer histogram with `n` observations in bucket `at`, or the stale marker.
pub fn int(n: u64, at: i32) -> StoredValue {
    StoredValue::Histogram(IntHistogram {
        count: n,
        sum: n as f64 * 0.5,
        positive_spans: vec![BucketSpan { offset: at, length: 1 }],
        positive: vec![n as i64],
        ..IntHistogram::default()
    })
}

/// The same with float counts.
pub fn float(n: u64, at: i32) -> StoredValue {
    StoredValue::FloatHistogram(FloatHistogram {
        count: n as f64,
        sum: n as f64 * 0.25,
        positive: Buckets { spans: vec![BucketSpan { offset: at, length: 1 }], counts: vec![n as f64] },
        ..FloatHistogram::default()
    })
}

/// What a sample says, whatever empty buckets a chunk gave it.
pub fn meaning(v: &StoredValue) -> String {
    let (kind, h) = match v {
        StoredValue::Float(v) => return format!("{:x}", v.to_bits()),
        StoredValue::Histogram(h) => ("int", h.to_float()),
        StoredValue::FloatHistogram(h) => ("float", h.clone()),
    };
    let (mut at, mut counts, mut buckets) = (0, h.positive.counts.iter(), Vec::new());
    for span in &h.positive.spans {
        at += span.offset;
        for _ in 0..span.length {
            buckets.extend(counts.next().filter(|c| **c != 0.0).map(|c| (at, c)));
            at += 1;
        }
    }
    format!("{kind} {} {:x} {buckets:?}", h.count, h.sum.to_bits())
}
