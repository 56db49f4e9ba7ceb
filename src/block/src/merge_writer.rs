//! Writes the blocks of a merge, in memory that does not grow with their size.
//!
//! A merge knows all symbols before it starts, and labels are given as symbol numbers. Chunks are added one by one,
//! copied from their segments or newly encoded, and then assigned to their series. Several blocks can share the
//! symbols, so that a merge can continue in the next block when one is full. Everything is read back (`readback`).
//! Between two series the state can be saved in a checkpoint, from which another writer can continue.

use std::fs::File;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use koios_chunk::Chunk;
use koios_model::BlockId;
use serde::{Deserialize, Serialize};

use crate::error::BlockError;
use crate::index::{ChunkRef, INDEX_FILE, IndexCheckpoint, MergeIndexWriter};
use crate::readback::read_index;
use crate::segment::RawChunk;
use crate::segment_sink::SegmentSink;
use crate::writer::{UnfinishedBlock, UnfinishedBlockCheckpoint, UnpublishedBlock};

/// State of a writer between two series. With it, the finished segments and all index entries written so far (see
/// `MergeBlockWriter::checkpoint`), another writer with the same symbols can continue.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct WriterCheckpoint {
    draft: UnfinishedBlockCheckpoint,
    index: IndexCheckpoint,
}

impl WriterCheckpoint {
    /// Names (`chunks/000001`) and sizes of the segments.
    pub fn segments(&self) -> impl Iterator<Item = (&str, u64)> {
        self.draft.files.iter().map(|f| (f.rel_path.as_str(), f.size_bytes))
    }
}

/// Writes a block of a merge. Labels are given as symbol numbers.
pub struct MergeBlockWriter {
    draft: UnfinishedBlock,
    index: MergeIndexWriter,
    sink: Option<Arc<dyn SegmentSink>>,
    /// End of the index entries that belong to the last checkpoint.
    saved_until: u64,
}

impl MergeBlockWriter {
    /// Starts block `id` below `parent`, which must exist. `symbols` are all label names and values of the series, in
    /// strictly ascending order. They are numbered in this order, and 0 is the empty string, which is added if it
    /// is missing. Full segments are passed to `sink` if there is one.
    ///
    /// # Errors
    /// `BlockError::Io`, `Write` when the symbols are not in order, and errors from `symbols`.
    pub fn create<'a>(
        parent: &Path,
        id: BlockId,
        symbols: impl Iterator<Item = Result<&'a str, BlockError>>,
        sink: Option<Arc<dyn SegmentSink>>,
    ) -> Result<Self, BlockError> {
        let draft = UnfinishedBlock::create(parent, id, None)?.with_verification(sink.clone());
        let index = MergeIndexWriter::create(draft.dir(), symbols)?;
        Ok(Self { saved_until: index.series_start, draft, index, sink })
    }

    /// Starts another block with the same symbols.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn new_with_same_symbols(&self, parent: &Path, id: BlockId) -> Result<Self, BlockError> {
        let draft = UnfinishedBlock::create(parent, id, None)?.with_verification(self.sink.clone());
        let index = self.index.new_with_same_symbols(draft.dir())?;
        Ok(Self { saved_until: index.series_start, draft, index, sink: self.sink.clone() })
    }

    /// Ends the current segment between two series. Returns the state of the writer, and the index entries since
    /// the last checkpoint: the index file and a range of it.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn checkpoint(&mut self) -> Result<(WriterCheckpoint, File, Range<u64>), BlockError> {
        let checkpoint =
            WriterCheckpoint { draft: self.draft.checkpoint()?, index: self.index.checkpoint()? };
        let path = self.draft.dir().join(INDEX_FILE);
        let file = File::open(&path).map_err(BlockError::io("open", &path))?;
        let range = std::mem::replace(&mut self.saved_until, checkpoint.index.bytes)..checkpoint.index.bytes;
        Ok((checkpoint, file, range))
    }

    /// Continues from the checkpoint of another writer. This one must be new and have the same symbols. `entries`
    /// are files with the index entries up to the checkpoint, in order.
    ///
    /// # Errors
    /// `BlockError::Damaged` when the entries do not match the checkpoint, `Io`.
    pub fn resume(&mut self, checkpoint: WriterCheckpoint, entries: &[PathBuf]) -> Result<(), BlockError> {
        self.saved_until = checkpoint.index.bytes;
        self.index.resume(checkpoint.index, entries)?;
        self.draft.resume(checkpoint.draft);
        Ok(())
    }

    /// Size of the current segment, bytes.
    pub fn segment_bytes(&self) -> u64 {
        self.draft.segments.open_bytes()
    }

    /// Adds a chunk to the current series. Chunks must be in time order and must not overlap.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn add(&mut self, chunk: &Chunk) -> Result<(), BlockError> {
        self.draft.add(chunk)
    }

    /// Like `add`, for a chunk of another block, which is copied with its checksum. `at` has its times.
    ///
    /// # Errors
    /// `BlockError::Io`.
    pub fn copy(&mut self, at: &ChunkRef, frame: &RawChunk<'_>) -> Result<(), BlockError> {
        self.draft.copy(at, frame)
    }

    /// Finishes a series, which gets the chunks added since the previous one. `labels` are the symbol numbers of
    /// names and values, sorted by name.
    ///
    /// # Errors
    /// `BlockError::Write` when series or chunks are not in order, `Io`.
    pub fn end_series(&mut self, labels: &[(u32, u32)]) -> Result<(), BlockError> {
        self.index.add_series(labels, &self.draft.refs)?;
        self.draft.end_series();
        Ok(())
    }

    /// Approximate size of the index if it were finished now, bytes.
    pub fn index_bytes(&self) -> u64 {
        self.index.bytes()
    }

    /// Whether there are no series yet.
    pub fn is_empty(&self) -> bool {
        self.index.series_max == 0
    }

    /// Completes all files except `meta.json`, which may depend on later blocks, and reads them back.
    ///
    /// # Errors
    /// `BlockError::Io`, `Write`, `Damaged` when the bytes read differ from those written. The temporary directory
    /// is then removed.
    pub fn close(self) -> Result<UnpublishedBlock, BlockError> {
        let series_max = self.index.series_max;
        let index_bytes = self.index.finish()?;
        let found = read_index(&self.draft.dir().join(INDEX_FILE))?;
        self.draft.close(index_bytes, Some((series_max, found)))
    }
}

#[cfg(test)]
mod tests {
    use koios_chunk::Encoding;
    use koios_model::Matcher;
    use parking_lot::Mutex;

    use super::*;
    use crate::{Block, BlockMetaExtras};

    /// Stores the segments in a directory.
    #[derive(Debug)]
    struct DirectorySink(PathBuf, Mutex<Vec<String>>);

    impl SegmentSink for DirectorySink {
        fn accept(&self, _: BlockId, name: &str, mut file: File) -> std::io::Result<()> {
            self.1.lock().push(name.to_owned());
            std::io::copy(&mut file, &mut File::create(self.0.join(name))?).map(drop)
        }
    }

    const SYMBOLS: [&str; 6] = ["a", "b", "c", "d", "e", "name"];

    fn add(writer: &mut MergeBlockWriter, series: std::ops::RangeInclusive<u32>) {
        for n in series {
            let data = vec![n as u8; 100].into();
            writer.add(&Chunk { min_time: 5, max_time: 9, encoding: Encoding::Xor, data }).unwrap();
            writer.end_series(&[(6, n)]).unwrap();
        }
    }

    #[test]
    fn what_one_began_another_ends() {
        let dir = tempfile::tempdir().unwrap();
        let (one, two, kept) = (dir.path().join("one"), dir.path().join("two"), dir.path().join("kept"));
        [&one, &two, &kept.join("chunks")].iter().for_each(|d| std::fs::create_dir_all(d).unwrap());
        let sink = Arc::new(DirectorySink(kept.clone(), Mutex::default()));
        let create = |dir: &Path, sink: Option<Arc<dyn SegmentSink>>| {
            MergeBlockWriter::create(dir, BlockId::from_parts(1, 1), SYMBOLS.into_iter().map(Ok), sink)
        };
        let mut writer = create(&one, Some(sink.clone())).unwrap();
        let (mut entries, mut last) = (Vec::new(), None);
        for series in [1..=2, 3..=3] {
            add(&mut writer, series);
            let (checkpoint, mut file, range) = writer.checkpoint().unwrap();
            let path = dir.path().join(format!("entries.{}", entries.len()));
            std::io::Seek::seek(&mut file, std::io::SeekFrom::Start(range.start)).unwrap();
            let mut part = std::io::Read::take(file, range.end - range.start);
            std::io::copy(&mut part, &mut File::create(&path).unwrap()).unwrap();
            entries.push(path);
            last = Some(
                serde_json::from_slice::<WriterCheckpoint>(&serde_json::to_vec(&checkpoint).unwrap())
                    .unwrap(),
            );
        }
        // Series after the checkpoint are lost with the writer.
        add(&mut writer, 4..=5);
        drop(writer);
        let checkpoint = last.unwrap();
        assert_eq!(
            checkpoint.segments().map(|s| s.0).collect::<Vec<_>>(),
            ["chunks/000001", "chunks/000002"]
        );
        let mut short = create(&two, None).unwrap();
        assert!(short.resume(checkpoint.clone(), &entries[..1]).unwrap_err().to_string().contains("missing"));
        drop(short);
        let mut writer = create(&two, Some(sink.clone())).unwrap();
        writer.resume(checkpoint, &entries).unwrap();
        let again = writer.end_series(&[(6, 3)]).unwrap_err().to_string();
        assert!(again.contains("does not sort after"), "{again}");
        add(&mut writer, 4..=4);
        let meta = writer.close().unwrap().publish(5, 10, BlockMetaExtras::default()).unwrap();
        assert_eq!(sink.1.lock()[..], ["chunks/000001", "chunks/000002", "chunks/000003"]);
        assert_eq!((meta.stats.num_series, meta.stats.num_chunks), (4, 4));

        let done = two.join(meta.ulid.to_string());
        std::fs::remove_dir(done.join("chunks")).unwrap();
        std::fs::rename(kept.join("chunks"), done.join("chunks")).unwrap();
        let block = Block::open(&done).unwrap();
        for (n, number) in block.index().all_series().unwrap().enumerate() {
            let (labels, chunks) = block.series_chunks(number).unwrap();
            assert_eq!(labels.get("name"), Some(SYMBOLS[n]));
            assert_eq!(chunks[0].data[..], [n as u8 + 1; 100]);
        }
        let named = block.index().select(&[Matcher::equal("name", "c")]).unwrap();
        assert_eq!(named.len(), 1);
    }
}
