//! Targets for the files of blocks: the index and chunks.

use std::ops::Range;
use std::sync::{Arc, LazyLock};

use koios_block::{ChunkRef, IndexReader, IndexWriter, crc32c};
use koios_chunk::{Chunk, Encoding, XorEncoder};
use koios_model::histogram::{BucketSpan, Buckets};
use koios_model::{FloatHistogram, Labels, Matcher, SampleColumns};

pub fn labels(value: &str) -> Labels {
    Labels::from_pairs([("__name__", "x"), ("a", value)])
}

pub fn histogram(count: f64) -> Arc<FloatHistogram> {
    let positive =
        Buckets { spans: vec![BucketSpan { offset: -2, length: 2 }], counts: vec![1.0, count - 1.0] };
    Arc::new(FloatHistogram { count, sum: 9.0, schema: 1, positive, ..FloatHistogram::default() })
}

/// Five floats, then histograms up to `count` samples.
pub fn samples(count: i64, start: i64) -> SampleColumns {
    let mut columns = SampleColumns::default();
    for n in 1..=count {
        match n {
            ..=5 => columns.push(n * n * 1000, 1.0 / n as f64),
            _ => columns.push_histogram(n * n * 1000, histogram(n as f64)),
        }
        columns.set_start(start);
    }
    columns
}

/// The first byte is the encoding. Changes of it lead to the encodings that have no seed.
pub fn chunk_seeds() -> Vec<Vec<u8>> {
    let aggregates =
        Chunk::of_columns((0, 0), &std::array::from_fn(|_| samples(5, 0)), &mut XorEncoder::default());
    let chunks = [0, 500].into_iter().flat_map(|start| koios_chunk::encode(&samples(9, start), 120));
    chunks.chain([aggregates]).map(|chunk| [&[chunk.encoding as u8], &chunk.data[..]].concat()).collect()
}

pub fn chunk(input: &[u8]) -> bool {
    let Some(encoding) = input.first().and_then(|n| Encoding::from_u8(*n)) else { return false };
    let chunk = Chunk { min_time: i64::MIN, max_time: i64::MAX, encoding, data: input[1..].to_vec().into() };
    let _ = (chunk.sample_count(), koios_chunk::first_time(encoding, &chunk.data));
    chunk.read(i64::MIN, i64::MAX, &mut SampleColumns::default()).is_ok()
        | chunk.retain(|t| t % 3 != 0).is_ok()
}

pub fn index_seeds() -> Vec<Vec<u8>> {
    let dir = tempfile::tempdir().expect("a directory");
    let mut writer = IndexWriter::create(dir.path()).expect("an index");
    for (value, at) in [("b", 8), ("c", 300)] {
        let chunks = [0, 100].map(|t| ChunkRef { min_time: t, max_time: t + 50, reference: at + t as u64 });
        writer.add_series(&labels(value), &chunks).expect("a series");
    }
    writer.finish().expect("an index");
    vec![std::fs::read(dir.path().join("index")).expect("an index")]
}

/// The parts of the seed that are followed by their checksum.
static CHECKED: LazyLock<Vec<Range<usize>>> = LazyLock::new(|| {
    let seed = index_seeds().remove(0);
    let parts = (0..seed.len()).flat_map(|end| (0..end).map(move |start| start..end));
    parts.filter(|part| seed[part.end..].starts_with(&crc32c(&seed[part.clone()]).to_be_bytes())).collect()
});

pub fn index(input: &[u8]) -> bool {
    // With right checksums, or no change would get past them.
    let mut bytes = input.to_vec();
    for part in CHECKED.iter().filter(|part| part.end + 4 <= input.len()) {
        bytes[part.end..][..4].copy_from_slice(&crc32c(&input[part.clone()]).to_be_bytes());
    }
    let Ok(index) = IndexReader::open(bytes.into()) else { return false };
    index.label_names().iter().for_each(|name| drop(index.label_values(name)));
    index.symbols().take_while(Result::is_ok).for_each(drop);
    let _ =
        index.select(&[Matcher::equal("a", "b"), Matcher::equal("__name__", "x"), Matcher::equal("d", "")]);
    index.all_series().is_ok_and(|mut all| all.all(|number| index.series(number).is_ok()))
}
