//! Merges whose output leaves while it is made.

use crate::common;

use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use common::{Data, id, read, write};
use koios_block::{Block, SegmentSink, StreamedOutput};
use koios_chunk::StoredValue;
use koios_compact::downsample::FIVE_MINUTES;
use koios_compact::{MergeOptions, downsample_block, merge_blocks};
use koios_model::BlockId;

/// Keeps the segments of each block in `<dir>/<ULID>/chunks`.
#[derive(Debug)]
struct DirectorySink {
    dir: PathBuf,
}

impl DirectorySink {
    fn new(dir: &Path) -> Arc<Self> {
        std::fs::create_dir_all(dir).unwrap();
        Arc::new(Self { dir: dir.to_path_buf() })
    }

    /// Puts a block together again.
    fn whole(&self, out: &Path, id: BlockId) -> Block {
        let out = out.join(id.to_string());
        assert_eq!(std::fs::read_dir(out.join("chunks")).unwrap().count(), 0, "all have left");
        std::fs::remove_dir(out.join("chunks")).unwrap();
        std::fs::rename(self.dir.join(id.to_string()).join("chunks"), out.join("chunks")).unwrap();
        let block = Block::open(&out).unwrap();
        block.verify().unwrap();
        block
    }
}

impl SegmentSink for DirectorySink {
    fn accept(&self, id: BlockId, name: &str, mut file: File) -> std::io::Result<()> {
        let path = self.dir.join(id.to_string()).join(name);
        std::fs::create_dir_all(path.parent().unwrap())?;
        std::io::copy(&mut file, &mut File::create(path)?).map(drop)
    }
}

fn series(names: Range<usize>, from: i64) -> Data {
    let value = |s: usize, t: i64| StoredValue::Float((t * s as i64 % 89) as f64);
    let samples = |s: usize| (0..240).map(move |t| (from + t * 15_000, value(s, t))).collect();
    names.map(|s| (format!("series_{s:05}"), samples(s))).collect()
}

#[test]
fn a_streamed_output_equals_one_that_stays() {
    let dir = tempfile::tempdir().unwrap();
    let blocks = [
        write(dir.path(), 1, (0, 3_600_000), &series(0..120, 0), 120),
        write(dir.path(), 2, (3_600_000, 7_200_000), &series(60..300, 3_600_000), 120),
        write(dir.path(), 3, (0, 3_600_000), &series(90..200, 7), 120),
    ];
    let plain = merge_blocks(&blocks, &MergeOptions::new(dir.path(), id(9), &|| false)).unwrap().remove(0);
    let plain = Block::open(&dir.path().join(plain.ulid.to_string())).unwrap();
    let kept = DirectorySink::new(&dir.path().join("kept"));
    let streamed = StreamedOutput { to: kept.clone(), segment_bytes: 4000 };
    let options = |n, streamed| MergeOptions { streamed, ..MergeOptions::new(dir.path(), id(n), &|| false) };
    let merged = merge_blocks(&blocks, &options(10, Some(&streamed))).unwrap().remove(0);
    let merged = kept.whole(dir.path(), merged.ulid);
    let segments = std::fs::read_dir(merged.dir().join("chunks")).unwrap();
    let sizes = Vec::from_iter(segments.map(|file| file.unwrap().metadata().unwrap().len()));
    assert!(sizes.len() > 10 && sizes.iter().all(|bytes| *bytes <= 4000), "{sizes:?}");
    assert_eq!(read(&merged), read(&plain));
    assert_eq!(
        (&merged.meta().stats, &merged.meta().compaction),
        (&plain.meta().stats, &plain.meta().compaction)
    );

    let coarse =
        |n, streamed| downsample_block(&plain, FIVE_MINUTES, &options(n, streamed)).unwrap().unwrap();
    assert_eq!(kept.whole(dir.path(), coarse(11, Some(&streamed)).ulid).meta().stats, coarse(12, None).stats);
}

#[test]
fn an_output_that_outgrows_its_index_leaves_in_parts() {
    let dir = tempfile::tempdir().unwrap();
    let blocks = [write(dir.path(), 1, (0, 3_600_000), &series(0..300, 0), 120)];
    let kept = DirectorySink::new(&dir.path().join("kept"));
    let streamed = StreamedOutput { to: kept.clone(), segment_bytes: 4000 };
    let merge = MergeOptions {
        index_bytes_max: 14_000,
        streamed: Some(&streamed),
        ..MergeOptions::new(dir.path(), id(9), &|| false)
    };
    let made = merge_blocks(&blocks, &merge).unwrap();
    assert!(made.len() > 2, "{} blocks", made.len());
    let mut all = Data::new();
    for meta in made {
        let block = kept.whole(dir.path(), meta.ulid);
        assert!(std::fs::metadata(block.dir().join("index")).unwrap().len() < 15_000);
        all.extend(read(&block));
    }
    assert_eq!(all, read(&blocks[0]));
}
