//! Blocks that Prometheus and Thanos wrote: all of them can be read, and writing them again gives the same bytes.

use std::path::{Path, PathBuf};

use koios_block::{Block, BlockMeta, BlockMetaExtras, BlockWriter, IndexReader, list_blocks};
use koios_chunk::{Coder, Encoding, HistogramAppender, HistogramIter, IntCoder, XorAppender, XorIter};
use koios_model::{MatchType, Matcher, SampleColumns};
use koios_testing::{data, shared};

use crate::fuzzing::snapshot;

/// Every block of a Thanos bucket, and Prometheus' own snapshot.
fn with_snapshot(bucket: &Path) -> Vec<PathBuf> {
    list_blocks(bucket).unwrap().into_iter().map(|e| e.path).chain([snapshot()]).collect()
}

fn sample() -> Vec<PathBuf> {
    let found = with_snapshot(&data("thanos-sample/bucket"));
    assert_eq!(found.len(), 13, "{found:?}");
    found
}

#[test]
#[ignore = "needs ../shared"]
fn the_whole_bucket_of_thanos_is_read_and_written_again() {
    let blocks = with_snapshot(&shared("fixtures/thanos-bucket/bucket"));
    assert!(blocks.len() > 20, "fixtures are missing: {blocks:?}");
    verify(&blocks);
    let (same, samples) = encode_again(&blocks);
    assert!(same > 10_000 && samples > 1_000_000, "{same} chunks, {samples} samples");
    let (compared, with_label_indices) = write_again(&blocks);
    assert!(
        compared > 15 && with_label_indices > 0,
        "{compared} compared, {with_label_indices} with label indices"
    );
    round_trip_metas(&blocks);
}

fn is_large(block: &Block) -> bool {
    block.meta().stats.num_samples > 400_000
}

#[test]
fn every_block_verifies() {
    verify(&sample());
}

fn verify(blocks: &[PathBuf]) {
    for dir in blocks {
        let block = Block::open(dir).unwrap_or_else(|e| panic!("{}: {e}", dir.display()));
        if is_large(&block) {
            continue;
        }
        let report = block.verify().unwrap_or_else(|e| panic!("{}: {e}", dir.display()));
        assert_eq!(report.series, block.meta().stats.num_series);
        if block.meta().resolution() == 0 {
            assert_eq!(report.samples, block.meta().stats.num_samples, "{}", dir.display());
        } else {
            assert_eq!(report.opaque_chunks, report.chunks);
        }
    }
}

#[test]
fn xor_chunks_are_re_encoded_to_the_same_bytes() {
    let (same, samples) = encode_again(&sample());
    assert!(same > 2000 && samples > 200_000, "{same} chunks, {samples} samples");
}

/// Returns the number of chunks and of samples.
fn encode_again(blocks: &[PathBuf]) -> (usize, usize) {
    let (mut same, mut samples) = (0, 0);
    for dir in blocks {
        let block = Block::open(dir).unwrap();
        if is_large(&block) || block.meta().resolution() != 0 {
            continue;
        }
        for series in block.select(&[], i64::MIN, i64::MAX).unwrap() {
            for chunk in series.chunks.iter().filter(|c| c.encoding == Encoding::Xor) {
                let mut again = XorAppender::new();
                for s in XorIter::new(&chunk.data).unwrap() {
                    let s = s.unwrap();
                    again.append(s.t, s.v);
                    samples += 1;
                }
                // promtool 2.42 wrote the samples in the bucket. It leaves an empty byte at the end when the last
                // write ends at a byte boundary. Current Prometheus, which wrote the snapshot, does not.
                let old_writer = block.meta().thanos.is_some();
                let theirs = match chunk.data.strip_suffix(&[0]) {
                    Some(shorter) if old_writer && shorter.len() == again.byte_len() => shorter,
                    _ => &chunk.data[..],
                };
                assert_eq!(again.to_bytes(), theirs, "{} {}", dir.display(), series.labels);
                same += 1;
            }
        }
    }
    (same, samples)
}

/// Appends a chunk's samples to new chunks. The flags, which depend on the previous chunk, are not compared.
fn histograms_again<C: Coder>(bytes: &[u8]) -> (Vec<u8>, usize) {
    let samples: Vec<_> = HistogramIter::<C>::new(bytes).unwrap().map(Result::unwrap).collect();
    let mut again = HistogramAppender::<C>::start(None, samples[0].0, &samples[0].1);
    for (t, h) in &samples[1..] {
        assert!(again.append(*t, h).is_none(), "a chunk of Prometheus would be split");
    }
    let mut out = again.to_bytes();
    out[2] = bytes[2];
    (out, samples.len())
}

#[test]
fn histogram_chunks_are_re_encoded_to_the_same_bytes() {
    let dir = snapshot();
    let block = Block::open(&dir).unwrap();
    let (mut exponential, mut custom, mut samples) = (0, 0, 0);
    let mut bounds = Vec::new();
    for series in block.select(&[], i64::MIN, i64::MAX).unwrap() {
        for chunk in series.chunks.iter().filter(|c| c.encoding == Encoding::Histogram) {
            let (bytes, count) = histograms_again::<IntCoder>(&chunk.data);
            assert_eq!(bytes, chunk.data, "{}", series.labels);
            samples += count;
            let mut columns = SampleColumns::default();
            chunk.read(i64::MIN, i64::MAX, &mut columns).unwrap();
            let first = columns.histogram(0).unwrap();
            first.validate().unwrap();
            if first.uses_custom_buckets() {
                bounds.push(first.custom_values.to_vec());
                custom += 1;
            } else {
                exponential += 1;
            }
        }
    }
    assert_eq!(samples as u64, block.meta().stats.num_histogram_samples);
    assert!(bounds.contains(&vec![0.01, 0.1, 1.0, 10.0]), "thousandths");
    assert!(bounds.iter().any(|b| b.ends_with(&[230.66015625, 345.990234375])), "whole floats");
    assert!(exponential > 20 && custom > 20, "{exponential} exponential, {custom} custom");
}

/// The format leaves no choice: index and chunk files are the same as those of Prometheus' and Thanos' current
/// writers.
#[test]
fn a_block_written_again_is_identical() {
    let (compared, with_label_indices) = write_again(&sample());
    assert!(
        compared >= 3 && with_label_indices > 0,
        "{compared} compared, {with_label_indices} with label indices"
    );
}

/// Returns the number of blocks whose whole index was compared, and of those with label indices.
fn write_again(blocks: &[PathBuf]) -> (usize, usize) {
    let (mut compared, mut with_label_indices) = (0, 0);
    for dir in blocks {
        let block = Block::open(dir).unwrap();
        if is_large(&block) {
            continue;
        }
        let out = tempfile::tempdir().unwrap();
        let mut w = BlockWriter::create(out.path(), block.meta().ulid).unwrap();
        for s in block.select(&[], i64::MIN, i64::MAX).unwrap() {
            w.add_series(&s.labels, &s.chunks).unwrap();
        }
        let extras = BlockMetaExtras { thanos: block.meta().thanos.clone(), ..Default::default() };
        let meta = w.finish(block.meta().min_time, block.meta().max_time, extras).unwrap();
        let path = out.path().join(meta.ulid.to_string());
        let file = |base: &Path, name: &str| std::fs::read(base.join(name)).unwrap();
        assert_eq!(meta.stats.num_series, block.meta().stats.num_series);
        assert_eq!(meta.stats.num_chunks, block.meta().stats.num_chunks);
        assert!(
            file(&path, "chunks/000001") == file(dir, "chunks/000001"),
            "{} chunks differ",
            dir.display()
        );
        // promtool 2.42 still wrote label indices, which current writers leave out: the series are the same, the
        // rest differs.
        let (ours, theirs) = (file(&path, "index"), file(dir, "index"));
        let toc = |b: &[u8], i: usize| b[b.len() - 52 + i * 8..][..8].to_vec();
        if toc(&theirs, 2) == toc(&theirs, 4) {
            assert!(ours == theirs, "{} index differs", dir.display());
            compared += 1;
        } else {
            assert_eq!(toc(&ours, 2), toc(&theirs, 2));
            with_label_indices += 1;
        }
        assert_eq!(file(&path, "tombstones").len(), 9);
        Block::open(&path).unwrap().verify().unwrap();
    }
    (compared, with_label_indices)
}

#[test]
fn metas_survive_a_round_trip() {
    round_trip_metas(&sample());
}

fn round_trip_metas(blocks: &[PathBuf]) {
    for dir in blocks {
        let raw = std::fs::read(dir.join("meta.json")).unwrap();
        let meta = BlockMeta::parse(&raw).unwrap();
        let back: serde_json::Value = serde_json::from_slice(&meta.to_json()).unwrap();
        assert_eq!(back, serde_json::from_slice::<serde_json::Value>(&raw).unwrap(), "{}", dir.display());
    }
}

#[test]
fn matchers_and_ranges_on_prometheus_own_block() {
    let dir = snapshot();
    let block = Block::open(&dir).unwrap();
    let all = block.select(&[], i64::MIN, i64::MAX).unwrap();
    assert_eq!(all.len(), 1551);
    let matcher = |kind, name: &str, value: &str| Matcher::new(kind, name, value).unwrap();
    for matchers in [
        vec![Matcher::equal("__name__", "up")],
        vec![
            matcher(MatchType::Regex, "__name__", "prometheus_tsdb_.*"),
            matcher(MatchType::NotEqual, "job", ""),
        ],
        vec![matcher(MatchType::Regex, "__name__", "up|go_gc_duration_seconds")],
        vec![matcher(MatchType::NotRegex, "__name__", "prometheus_.*|go_.*")],
        vec![matcher(MatchType::Equal, "le", ""), matcher(MatchType::Regex, "code", "2..|")],
    ] {
        let got = Vec::from_iter(
            block.select(&matchers, i64::MIN, i64::MAX).unwrap().into_iter().map(|s| s.labels),
        );
        let want: Vec<_> = all
            .iter()
            .map(|s| s.labels.clone())
            .filter(|l| matchers.iter().all(|m| m.matches(l.value(&m.name))))
            .collect();
        assert!(!want.is_empty(), "{matchers:?}");
        assert_eq!(got, want, "{matchers:?}");
    }
    let up = block.select(&[Matcher::equal("__name__", "up")], i64::MIN, i64::MAX).unwrap();
    let times = up[0].read(i64::MIN, i64::MAX).unwrap().times;
    let middle = times[times.len() / 2];
    let some = block.select(&[Matcher::equal("__name__", "up")], middle, middle).unwrap();
    assert_eq!(some[0].chunks.len(), 1);
    let mut columns = SampleColumns::default();
    some[0].chunks[0].read(middle, middle, &mut columns).unwrap();
    assert_eq!(columns.times, [middle]);
    assert!(block.select(&[], block.meta().max_time, i64::MAX).unwrap().is_empty());
    let by_name = block.label_values("__name__", &[Matcher::equal("job", "prometheus")]).unwrap();
    assert!(by_name.contains(&"prometheus_build_info".to_owned()));
    assert!(block.label_names(&[Matcher::equal("__name__", "up")], i64::MIN, i64::MAX).unwrap().len() < 10);
}

#[test]
fn every_label_of_every_series_leads_back_to_it() {
    let dir = snapshot();
    let index = IndexReader::open(std::fs::read(dir.join("index")).unwrap().into()).unwrap();
    for n in index.select(&[]).unwrap() {
        let labels = index.series(n).unwrap().labels;
        for (name, value) in &labels {
            assert!(index.equal(name, value).unwrap().contains(&n), "{labels}");
        }
        let exact: Vec<_> = labels.iter().map(|(n, v)| Matcher::equal(n, v)).collect();
        assert!(index.select(&exact).unwrap().contains(&n));
    }
}
