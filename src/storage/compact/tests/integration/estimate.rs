//! Estimates beside what merging and downsampling real and made-up blocks came to.

use crate::common;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use common::{Data, id, open, open_all};
use koios_block::{Block, BlockMeta};
use koios_chunk::StoredValue;
use koios_compact::disk_usage::dir_bytes;
use koios_compact::downsample::{FIVE_MINUTES, HOUR, source_resolution};
use koios_compact::estimate::{MergeEstimate, SourceStats, estimate_downsample, estimate_merge};
use koios_compact::{CompactError, DedupMode, MergeOptions, downsample_block, merge_blocks};

/// Does the work in a directory of its own and compares.
fn compare(
    what: &str,
    estimate: &MergeEstimate,
    work: impl FnOnce(&MergeOptions<'_>) -> Result<Vec<BlockMeta>, CompactError>,
) {
    let dir = tempfile::tempdir().unwrap();
    let (calls, most) = (AtomicU64::new(0), AtomicU64::new(0));
    let look = || {
        if calls.fetch_add(1, Ordering::Relaxed).is_multiple_of(100) {
            most.fetch_max(dir_bytes(dir.path()), Ordering::Relaxed);
        }
        false
    };
    let made =
        work(&MergeOptions { labels: Some(BTreeMap::new()), ..MergeOptions::new(dir.path(), id(1), &look) })
            .unwrap();
    let got = SourceStats::from_block(&open(dir.path(), made[0].ulid));
    assert_eq!(made[0].thanos.is_some(), SourceStats::from_meta(&made[0]).is_some());
    if let Some(by_meta) = SourceStats::from_meta(&made[0]) {
        assert_eq!(by_meta, got);
    }
    assert!(
        estimate.index_bytes.contains(&got.index_bytes),
        "{what}: index {}, {estimate:?}",
        got.index_bytes
    );
    assert!(got.chunk_bytes <= estimate.chunk_bytes, "{what}: chunks {}, {estimate:?}", got.chunk_bytes);
    let most = most.into_inner().max(dir_bytes(dir.path()));
    assert!(most <= estimate.scratch_bytes, "{what}: {most} bytes on disk, {estimate:?}");
}

fn merged(what: &str, blocks: &[Block]) {
    let sources: Vec<SourceStats> = blocks.iter().map(SourceStats::from_block).collect();
    for how in [DedupMode::Exact, DedupMode::Penalty] {
        compare(what, &estimate_merge(&sources), |m| {
            merge_blocks(blocks, &MergeOptions { how, labels: m.labels.clone(), ..*m })
        });
    }
}

#[test]
fn real_blocks_are_within_their_estimates() {
    check_estimates(open_all(&koios_testing::data("thanos-sample/bucket")));
}

#[test]
#[ignore = "needs ../shared"]
fn blocks_of_whole_buckets_are_within_their_estimates() {
    for bucket in ["fixtures/thanos-raw/bucket", "fixtures/thanos-bucket/bucket"] {
        check_estimates(open_all(&koios_testing::shared(bucket)));
    }
}

fn check_estimates(bucket: Vec<Block>) {
    let mut raw: Vec<Block> = Vec::new();
    for (n, block) in bucket.into_iter().enumerate() {
        let to = if block.meta().resolution() == 0 { FIVE_MINUTES } else { HOUR };
        if n.is_multiple_of(4) && source_resolution(to) == block.meta().resolution() {
            let estimate = estimate_downsample(&SourceStats::from_block(&block), to);
            compare("coarser", &estimate, |m| Ok(downsample_block(&block, to, m)?.into_iter().collect()));
        }
        if block.meta().resolution() == 0 {
            raw.push(block);
        }
    }
    merged("a dozen", &raw[..raw.len().min(12)]);
    merged("one after the other", &raw[..4]);
    merged("one", &raw[..1]);
}

#[test]
fn blocks_without_a_series_in_common_and_with_all_in_common() {
    let dir = tempfile::tempdir().unwrap();
    let series = |n: usize, names: std::ops::Range<usize>| -> Data {
        let samples = |s: usize| {
            (0..240).map(move |t| (t * 15_000 + n as i64, StoredValue::Float((t as usize * s % 97) as f64)))
        };
        names.map(|s| (format!("series_{s:05}"), samples(s).collect())).collect()
    };
    let write = |n: usize, names| common::write(dir.path(), n as u64, (0, 3_600_001), &series(n, names), 120);
    merged("apart", &[write(1, 0..300), write(2, 300..600), write(3, 600..900)]);
    merged("alike", &[write(4, 0..300), write(5, 0..300), write(6, 0..300)]);
}

#[test]
fn an_index_is_between_the_largest_source_and_all_together() {
    let block = |index_bytes| SourceStats { index_bytes, chunks: 10, ..SourceStats::default() };
    let estimate = estimate_merge(&[block(300), block(500), block(400)]);
    assert_eq!(estimate.index_bytes, 400..=1320);
    assert_eq!(estimate_merge(&[]).index_bytes, 0..=0);
}
