//! Merges whose output leaves while it is made, interrupted and taken up again.

use crate::common;

use std::fs::File;
use std::io::{Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use common::{Data, id, read, write};
use koios_block::{Block, SegmentSink};
use koios_chunk::StoredValue;
use koios_compact::downsample::FIVE_MINUTES;
use koios_compact::resumable_merge::{MergeCheckpointSink, MergePosition, StreamedOutput};
use koios_compact::{CompactError, MergeOptions, downsample_block, merge_blocks};
use koios_model::BlockId;
use parking_lot::Mutex;

/// Keeps the segments of each block in `<dir>/<ULID>/chunks`, and where the last merge was.
#[derive(Debug)]
struct DirectorySink {
    dir: PathBuf,
    checkpoint: Mutex<Option<(MergePosition, Vec<PathBuf>)>>,
}

impl DirectorySink {
    fn new(dir: &Path) -> Arc<Self> {
        std::fs::create_dir_all(dir).unwrap();
        Arc::new(Self { dir: dir.to_path_buf(), checkpoint: Mutex::default() })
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

impl MergeCheckpointSink for DirectorySink {
    fn save(
        &self,
        id: BlockId,
        at: MergePosition,
        mut index: File,
        range: Range<u64>,
    ) -> std::io::Result<()> {
        let bytes = |name| std::fs::metadata(self.dir.join(id.to_string()).join(name)).unwrap().len();
        assert!(at.segments().all(|(name, wanted)| bytes(name) == wanted));
        let mut checkpoint = self.checkpoint.lock();
        let mut entries = checkpoint.take().map_or(Vec::new(), |(_, entries)| entries);
        let path = self.dir.join(format!("entries.{}", entries.len()));
        index.seek(SeekFrom::Start(range.start))?;
        std::io::copy(&mut index.take(range.end - range.start), &mut File::create(&path)?)?;
        entries.push(path);
        // As it is written down.
        let at = serde_json::from_slice(&serde_json::to_vec(&at)?)?;
        *checkpoint = Some((at, entries));
        Ok(())
    }
}

fn series(names: Range<usize>, from: i64) -> Data {
    let value = |s: usize, t: i64| StoredValue::Float((t * s as i64 % 89) as f64);
    let samples = |s: usize| (0..240).map(move |t| (from + t * 15_000, value(s, t))).collect();
    names.map(|s| (format!("series_{s:05}"), samples(s))).collect()
}

type Work<'a> = &'a dyn Fn(&MergeOptions<'_>) -> Result<Option<koios_block::BlockMeta>, CompactError>;

/// Does the work, interrupted after every `series_max` series, until it comes to an end. How often it was begun, and the output.
fn with_interruptions(dir: &Path, series_max: usize, work: Work<'_>) -> (u64, Block) {
    let kept = DirectorySink::new(&dir.join("kept"));
    for attempt in 1.. {
        let series = AtomicUsize::new(0);
        let stop = || series.fetch_add(1, Ordering::Relaxed) >= series_max;
        let (to, from) = (kept.clone(), kept.checkpoint.lock().clone());
        let segments = |attempt| kept.dir.join(id(1000 + attempt).to_string());
        if from.is_some() {
            std::fs::rename(segments(attempt - 1), segments(attempt)).unwrap();
        }
        let streamed = StreamedOutput { to, segment_bytes: 4000, from };
        let merge =
            MergeOptions { streamed: Some(&streamed), ..MergeOptions::new(dir, id(1000 + attempt), &stop) };
        match work(&merge) {
            Err(CompactError::Stopped) => {}
            Err(e) => panic!("{e}"),
            Ok(meta) => return (attempt, kept.whole(dir, meta.unwrap().ulid)),
        }
    }
    unreachable!("a range without end");
}

#[test]
fn an_interrupted_merge_goes_on_where_it_was() {
    let dir = tempfile::tempdir().unwrap();
    // Blocks that end at different series, so that some have none left where the merge goes on.
    let blocks = [
        write(dir.path(), 1, (0, 3_600_000), &series(0..120, 0), 120),
        write(dir.path(), 2, (3_600_000, 7_200_000), &series(60..300, 3_600_000), 120),
        write(dir.path(), 3, (0, 3_600_000), &series(90..200, 7), 120),
    ];
    let plain = merge_blocks(&blocks, &MergeOptions::new(dir.path(), id(9), &|| false)).unwrap().remove(0);
    let plain = Block::open(&dir.path().join(plain.ulid.to_string())).unwrap();
    let work = |merge: &MergeOptions<'_>| merge_blocks(&blocks, merge).map(|mut made| made.pop());
    for series_max in [usize::MAX, 100, 37] {
        let into = tempfile::tempdir().unwrap();
        let (attempts, block) = with_interruptions(into.path(), series_max, &work);
        assert_eq!(attempts > 1, series_max < 300, "{series_max}");
        assert_eq!(read(&block), read(&plain), "{series_max}");
        assert_eq!(block.meta().stats, plain.meta().stats);
        assert_eq!(block.meta().compaction, plain.meta().compaction);
    }

    let coarse = |merge: &MergeOptions<'_>| downsample_block(&plain, FIVE_MINUTES, merge);
    let [(_, whole), (attempts, parts)] = [usize::MAX, 90].map(|series_max| {
        let into = tempfile::tempdir().unwrap();
        with_interruptions(into.path(), series_max, &coarse)
    });
    assert!(attempts > 1);
    assert_eq!(whole.meta().stats, parts.meta().stats);
}

#[test]
fn an_output_that_outgrows_its_index_leaves_in_parts() {
    let dir = tempfile::tempdir().unwrap();
    let blocks = [write(dir.path(), 1, (0, 3_600_000), &series(0..300, 0), 120)];
    let kept = DirectorySink::new(&dir.path().join("kept"));
    let streamed = StreamedOutput { to: kept.clone(), segment_bytes: 4000, from: None };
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
