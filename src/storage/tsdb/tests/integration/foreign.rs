//! Imports a real Prometheus data directory into shards and cuts a block from them. The expected result is the
//! block that Prometheus itself cut from the same head.

use crate::common;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use common::far_clock;
use koios_block::{Block, BlockMetaExtras, list_blocks};
use koios_chunk::{Chunk, Encoding, SeriesChunks};
use koios_model::{BlockId, Labels, ReplicaSlot};
use koios_tsdb::prometheus_import::{PrometheusWal, WalImport, is_prometheus_dir, read_head_chunks};
use koios_tsdb::{Shard, ShardOptions, cut_block};

fn data() -> PathBuf {
    koios_testing::data("prometheus-data/data")
}

fn snapshot_dir() -> PathBuf {
    std::fs::read_dir(data().join("snapshots")).unwrap().next().unwrap().unwrap().path()
}

fn by_labels(series: Vec<SeriesChunks>) -> BTreeMap<Labels, Vec<Chunk>> {
    series.into_iter().map(|s| (s.labels, s.chunks)).collect()
}

fn move_in(dir: &Path, shards: u16) -> Vec<Shard> {
    let mut log = PrometheusWal::open(&data()).unwrap();
    let open = |i| Shard::open(ShardOptions::new(dir.join(format!("s{i}")), i), far_clock()).unwrap().0;
    let mut opened: Vec<Shard> = (0..shards).map(open).collect();
    let count = u64::from(shards);
    let report = WalImport {
        shards: &mut opened,
        route: &|_, labels| (labels.hash64() % count) as usize,
        out_dir: dir,
        range_ms: 7_200_000,
        extras: BlockMetaExtras::default(),
    }
    .run(&mut log)
    .unwrap();
    assert!(log.report.damaged.is_empty() && log.report.unknown_records == 0, "{:?}", log.report);
    assert_eq!((report.into_blocks, report.contradictions, report.blocks.len()), (0, 0, 0), "{report:?}");
    assert_eq!(report.into_head, log.report.samples);
    assert!(log.report.samples >= 323_456, "{:?}", log.report);
    opened
}

/// The same chunks in the same order, byte for byte: the head closed them at the same samples as Prometheus.
#[test]
fn the_log_cuts_into_the_block_that_prometheus_cut() {
    assert!(is_prometheus_dir(&data()).unwrap() && is_prometheus_dir(&snapshot_dir()).unwrap());
    let entry = list_blocks(&snapshot_dir()).unwrap().remove(0);
    let theirs = Block::open(&entry.path).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let shards = move_in(dir.path(), 2);
    let views: Vec<_> = shards.iter().map(Shard::view).collect();
    let (mint, maxt) = (theirs.meta().min_time, theirs.meta().max_time);
    let id = BlockId::from_parts(1, 1);
    let meta = cut_block(&views, ReplicaSlot(0), mint, maxt, dir.path(), id, BlockMetaExtras::default());
    let meta = meta.unwrap().unwrap();
    assert_eq!(meta.stats, theirs.meta().stats);
    let index = |block: &Path| std::fs::read(block.join("index")).unwrap();
    assert!(index(&dir.path().join(id.to_string())) == index(&entry.path), "the index, byte for byte");
    let ours = Block::open(&dir.path().join(id.to_string())).unwrap();
    let all = |b: &Block| by_labels(b.select(&[], i64::MIN, i64::MAX).unwrap());
    let (ours, theirs) = (all(&ours), all(&theirs));
    assert_eq!(ours.keys().collect::<Vec<_>>(), theirs.keys().collect::<Vec<_>>());
    let mut later_flags = Vec::new();
    for (labels, want) in &theirs {
        let got = &ours[labels];
        assert_eq!(got.len(), want.len(), "{labels}");
        for (n, (a, b)) in got.iter().zip(want).enumerate() {
            assert_eq!(
                (a.min_time, a.max_time, a.encoding),
                (b.min_time, b.max_time, b.encoding),
                "{labels}"
            );
            // A snapshot encodes the open chunk again and loses its flags.
            let flags = usize::from(n > 0 && n + 1 == want.len() && b.encoding == Encoding::Histogram);
            let same = a.data[..2] == b.data[..2] && a.data[2 + flags..] == b.data[2 + flags..];
            assert!(same, "{labels} at {}: {:x?} for {:x?}", a.min_time, a.data, b.data);
            later_flags
                .extend((n > 0 && flags == 0 && b.encoding == Encoding::Histogram).then_some(b.data[2]));
        }
    }
    let files = |p: &Path, f: &str| std::fs::read(p.join(f)).unwrap();
    let own = files(&dir.path().join(id.to_string()), "index");
    assert!(own == files(&entry.path, "index"), "index differs");
    assert_eq!(later_flags, [0x40, 0x40], "chunks closed by size say that nothing was reset");
}

/// Prometheus had not mapped any chunk of this head, so the file has only a header.
#[test]
fn head_chunks_of_the_directory_are_read() {
    let path = data().join("chunks_head/000001");
    let (chunks, bad) = read_head_chunks(&std::fs::read(path).unwrap().into());
    assert_eq!((chunks.len(), bad), (0, None));
}
