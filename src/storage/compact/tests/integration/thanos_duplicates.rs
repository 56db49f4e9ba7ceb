//! Which blocks Thanos keeps of a bucket with outputs of Koios and their sources.

use std::cmp::Reverse;
use std::path::Path;

use koios_block::Block;
use koios_chunk::StoredValue;
use koios_compact::coordination::cleanup::find_replacement;
use koios_compact::{MergeOptions, downsample_block, merge_blocks};
use koios_model::BlockId;

use crate::common::{bury, id, write};

/// Thanos ranks blocks by the number of sources, then by id, and drops one whose sources a better one has too.
fn kept_by_thanos(blocks: &[&Block]) -> Vec<BlockId> {
    let stored = |b: &&Block| {
        let meta: serde_json::Value =
            serde_json::from_slice(&std::fs::read(b.dir().join("meta.json")).unwrap()).unwrap();
        let sources = meta["compaction"]["sources"].as_array().unwrap().clone();
        ((Reverse(sources.len()), b.meta().ulid), sources)
    };
    let all: Vec<_> = blocks.iter().map(stored).collect();
    let kept = all.iter().filter(|b| !all.iter().any(|o| o.0 < b.0 && b.1.iter().all(|s| o.1.contains(s))));
    kept.map(|((_, id), _)| *id).collect()
}

fn block(dir: &Path, n: u64) -> Block {
    let t = n as i64 * 10;
    let data = ["a", "b", "c"].map(|name| (name.to_owned(), [(t, StoredValue::Float(1.0))].into()));
    write(dir, n, (t, t + 10), &data.into(), 10)
}

fn merged(sources: &[&Block], n: u64, index_bytes_max: u64) -> Vec<Block> {
    let dir = sources[0].dir().parent().unwrap();
    let sources: Vec<Block> = sources.iter().map(|b| Block::open(b.dir()).unwrap()).collect();
    let options = MergeOptions { index_bytes_max, ..MergeOptions::new(dir, id(n), &|| false) };
    let made = merge_blocks(&sources, &options).unwrap();
    let open: Vec<Block> = made.iter().map(|m| Block::open(&dir.join(m.ulid.to_string())).unwrap()).collect();
    assert!(made.iter().zip(&open).all(|(m, b)| m.compaction == b.meta().compaction));
    open
}

#[test]
fn thanos_keeps_the_rewritten_block() {
    let dir = tempfile::tempdir().unwrap();
    let one = |sources: &[&Block], n| merged(sources, n, u64::MAX).remove(0);
    let first = bury(&block(dir.path(), 1), &[(0, 0, 100)]);
    let (second, twin) = (one(&[&first], 2), one(&[&first], 3));
    assert_eq!(kept_by_thanos(&[&first, &second, &twin]), [id(2)]);
    assert!(second.meta().supersedes(first.meta()) && second.meta().supersedes(twin.meta()));
    let third = one(&[&second], 4);
    assert_eq!(kept_by_thanos(&[&first, &second, &twin, &third]), [id(4)]);
    assert_eq!(kept_by_thanos(&[&third, &one(&[&third, &block(dir.path(), 5)], 6)]), [id(6)]);
    let coarse = downsample_block(&third, 300_000, &MergeOptions::new(dir.path(), id(7), &|| false));
    assert_eq!(coarse.unwrap().unwrap().compaction, third.meta().compaction);
}

#[test]
fn thanos_keeps_all_parts_of_a_split_merge() {
    let dir = tempfile::tempdir().unwrap();
    let (a, b) = (block(dir.path(), 1), block(dir.path(), 2));
    let parts = merged(&[&a, &b], 3, 1);
    let ids: Vec<BlockId> = parts.iter().map(|p| p.meta().ulid).collect();
    assert_eq!(kept_by_thanos(&[&a, &b, &parts[0], &parts[1], &parts[2]]), ids);
    assert_eq!(find_replacement(a.meta(), parts.iter().map(Block::meta)).as_ref(), Some(&ids));
    let again = merged(&[&parts[0]], 4, u64::MAX);
    assert_eq!(kept_by_thanos(&[&parts[0], &parts[1], &parts[2], &again[0]]), [ids[1], ids[2], id(4)]);
}
