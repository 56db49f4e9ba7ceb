//! Reads a whole block to verify it.

use std::collections::HashMap;

use koios_chunk::Encoding;
use koios_model::{Labels, SampleColumns};

use crate::block::Block;
use crate::error::BlockError;
use crate::index::{ChunkRef, INDEX_FILE};

const OUTSIDE: &str = "a chunk lies outside of the block's time range";
const OTHER_TIMES: &str = "a chunk's samples do not span the times the index says";

/// Counts of a verification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct VerifyReport {
    /// Series read.
    pub series: u64,
    /// Chunks whose checksum and samples were verified.
    pub chunks: u64,
    /// Number of samples according to the chunk headers.
    pub samples: u64,
    /// Chunks with an encoding that cannot be decoded yet. Only their checksum was verified.
    pub opaque_chunks: u64,
}

/// By label pair: the number of its series, and the sum of their numbers.
type ExpectedPostings = HashMap<(String, String), (u64, u64)>;

impl Block {
    /// Reads every series, every chunk, and every sample of a supported encoding. Compares the counts with
    /// `meta.json`.
    ///
    /// # Errors
    /// `BlockError` for the first problem.
    pub fn verify(&self) -> Result<VerifyReport, BlockError> {
        if !self.is_regular()? {
            return Err(self.bad(0, "series have labels that are not sorted, repeated, empty or not UTF-8"));
        }
        let mut wanted: ExpectedPostings = HashMap::new();
        let report = self.verify_series(&mut wanted)?;
        self.verify_postings(wanted)?;
        Ok(report)
    }

    /// Reads every series, chunk and postings list, which compares their checksums. Unlike `verify`, it accepts all that a
    /// query can read. Calls `pace` with about the bytes read since the last call.
    ///
    /// # Errors
    /// `BlockError` for the first problem.
    pub fn compare_checksums(&self, pace: &mut dyn FnMut(usize)) -> Result<(), BlockError> {
        let (index, mut labels, mut chunks) = (self.index(), Vec::new(), Vec::new());
        let is_known = |symbol: u64| (1..u64::from(index.symbol_count())).contains(&symbol);
        for number in index.select(&[])? {
            index.numbered_series(number, &mut labels, &mut chunks)?;
            // Symbols are sorted, so their numbers usually show that the labels are valid. Texts take far longer to read.
            let is_sorted = index.has_numbered_symbols() && labels.windows(2).all(|w| w[0].0 < w[1].0);
            if !is_sorted || !labels.iter().all(|label| is_known(label.0) && is_known(label.1)) {
                index.series(number)?;
            }
            for at in &chunks {
                pace(self.segments().raw_chunk(at)?.data.len() + size_of::<ChunkRef>());
            }
        }
        for name in self.index().label_names() {
            for value in self.index().label_values(&name)? {
                pace(value.len() + 4 * self.index().equal(&name, &value)?.len());
            }
        }
        Ok(())
    }

    fn verify_series(&self, wanted: &mut ExpectedPostings) -> Result<VerifyReport, BlockError> {
        let mut report = VerifyReport::default();
        let mut last: Option<Labels> = None;
        let mut columns = SampleColumns::default();
        for number in self.index().select(&[])? {
            let entry = self.index().series(number)?;
            if last.as_ref().is_some_and(|l| *l >= entry.labels) {
                return Err(self.bad(number, "series is not sorted after the one before it"));
            }
            for (name, value) in &entry.labels {
                let seen = wanted.entry((name.to_owned(), value.to_owned())).or_default();
                *seen = (seen.0 + 1, seen.1 + u64::from(number));
            }
            for at in &entry.chunks {
                self.verify_chunk(number, at, &mut columns, &mut report)?;
            }
            report.series += 1;
            last = Some(entry.labels);
        }
        self.agrees_with_meta(report)
    }

    fn agrees_with_meta(&self, report: VerifyReport) -> Result<VerifyReport, BlockError> {
        let stats = &self.meta().stats;
        if report.series != stats.num_series || report.chunks != stats.num_chunks {
            let detail = format!(
                "stats name {} series and {} chunks, the block has {} and {}",
                stats.num_series, stats.num_chunks, report.series, report.chunks
            );
            return Err(BlockError::Meta { path: self.dir().join(crate::meta::META_FILE), detail });
        }
        Ok(report)
    }

    /// Checks that the postings list of each label pair has as many series as have the label, with the same sum of
    /// numbers.
    fn verify_postings(&self, mut wanted: ExpectedPostings) -> Result<(), BlockError> {
        for name in self.index().label_names() {
            for value in self.index().label_values(&name)? {
                let list = self.index().equal(&name, &value)?;
                let found = (list.len() as u64, list.iter().map(|&n| u64::from(n)).sum());
                if wanted.remove(&(name.clone(), value)) != Some(found) {
                    return Err(
                        self.bad(list.first().copied().unwrap_or(0), "postings do not agree with the series")
                    );
                }
            }
        }
        if wanted.is_empty() { Ok(()) } else { Err(self.bad(0, "a label of a series has no postings")) }
    }

    fn verify_chunk(
        &self,
        number: u32,
        at: &ChunkRef,
        columns: &mut SampleColumns,
        report: &mut VerifyReport,
    ) -> Result<(), BlockError> {
        let chunk = self.segments().chunk(at)?;
        report.chunks += 1;
        report.samples += chunk.sample_count().unwrap_or(0) as u64;
        if at.min_time < self.meta().min_time || at.max_time >= self.meta().max_time {
            return Err(self.bad(number, OUTSIDE));
        }
        if chunk.encoding == Encoding::Aggregate {
            report.opaque_chunks += 1;
            return Ok(());
        }
        columns.clear();
        chunk
            .read(i64::MIN, i64::MAX, columns)
            .map_err(|source| BlockError::Chunk { reference: at.reference, source })?;
        let bounds = columns.times.first().zip(columns.times.last());
        if bounds != Some((&at.min_time, &at.max_time)) {
            return Err(self.bad(number, OTHER_TIMES));
        }
        Ok(())
    }

    fn bad(&self, number: u32, what: &'static str) -> BlockError {
        crate::decoder::damaged(INDEX_FILE, self.index().offset(number), what)
    }
}

#[cfg(test)]
mod tests {
    use koios_chunk::encode_floats;
    use koios_model::BlockId;

    use super::*;
    use crate::{BlockMetaExtras, BlockWriter};

    fn written(dir: &std::path::Path, from: i64) -> Block {
        let id = BlockId::from_parts(from as u64, 1);
        let mut w = BlockWriter::create(dir, id).unwrap();
        for i in 0..3 {
            let samples = (0..300).map(|t| (from + t * 1000 + i, t as f64));
            let labels = Labels::from_pairs([("__name__", "m"), ("i", &format!("{i}"))]);
            w.add_series(&labels, &encode_floats(samples, 120)).unwrap();
        }
        w.finish(0, 400_000, BlockMetaExtras::default()).unwrap();
        Block::open(&dir.join(id.to_string())).unwrap()
    }

    #[test]
    fn flipped_bits_are_found_and_so_are_other_chunks() {
        let dir = tempfile::tempdir().unwrap();
        let block = written(dir.path(), 70_000);
        let report = block.verify().unwrap();
        assert_eq!((report.series, report.chunks, report.samples), (3, 9, 900));
        for file in ["index", "chunks/000001"] {
            let path = block.dir().join(file);
            let good = std::fs::read(&path).unwrap();
            for i in (0..good.len()).step_by(7) {
                let mut bad = good.clone();
                bad[i] ^= 1;
                // A new file of the same name: the mapped one does not change.
                std::fs::remove_file(&path).unwrap();
                std::fs::write(&path, bad).unwrap();
                let found = Block::open(block.dir()).and_then(|b| b.verify());
                let may_be_padding = if file == "index" { good[i] == 0 } else { (5..8).contains(&i) };
                assert!(found.is_err() || may_be_padding, "flip at {i} of {file}");
            }
            std::fs::remove_file(&path).unwrap();
            std::fs::write(&path, good).unwrap();
        }
        block.verify().unwrap();
        // Valid chunks of the same length at the same positions, which do not belong to this index.
        let other = written(dir.path(), 71_000);
        std::fs::remove_file(block.dir().join("chunks/000001")).unwrap();
        std::fs::copy(other.dir().join("chunks/000001"), block.dir().join("chunks/000001")).unwrap();
        let e = Block::open(block.dir()).unwrap().verify().unwrap_err().to_string();
        assert!(e.contains(OTHER_TIMES), "{e}");
    }
}
