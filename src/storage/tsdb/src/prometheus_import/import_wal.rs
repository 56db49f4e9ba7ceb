//! Imports the WAL of a Prometheus into shards, and writes the rest into blocks.
//!
//! Samples are appended in the order of the WAL, so the shards accept what Prometheus accepted. Ordinary
//! samples that are older than the newest block are left to the blocks. Two kinds of samples are written into
//! blocks instead: samples that a shard refuses because of their time or its series limit (mostly those of
//! the out-of-order WAL), and samples that only mapped head chunks still have. These blocks may overlap
//! others; readers merge them. Invariant: every other sample of the WAL is in a shard or in a block
//! afterwards, except those that contradict another one at the same time.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use hashbrown::HashMap;
use koios_block::{BlockMetaExtras, BlockWriter};
use koios_chunk::encode;
use koios_model::{BlockId, Labels, ReplicaSlot, SampleColumns};

use super::wal_reader::PrometheusWal;
use crate::encodings::HeadEncodings;
use crate::error::TsdbError;
use crate::shard::Shard;
use crate::types::{AppendBatch, ExemplarEntry, HeadValue, RejectReason, SampleEntry, SeriesKey, SeriesRef};

/// Samples per append.
const BATCH: usize = 8192;
/// Samples collected for blocks before they are written.
const LATE_MAX: usize = 4 << 20;
const SAMPLES_PER_CHUNK: usize = 120;

/// Result of an import.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportReport {
    /// Samples that shards accepted or already had.
    pub into_head: u64,
    /// Samples that were written into blocks.
    pub into_blocks: u64,
    /// Samples with another value than an earlier one of the same series and time.
    pub contradictions: u64,
    /// Imported exemplars. When not all fit, the newest stay.
    pub exemplars: u64,
    /// Blocks that were written for samples that no shard accepted.
    pub blocks: Vec<BlockId>,
}

/// Collects the samples that no shard accepted, for blocks.
#[derive(Debug, Default)]
struct LateSamples {
    series: BTreeMap<Labels, BTreeMap<i64, HeadValue>>,
    samples: usize,
    written: u64,
    /// Decides which start timestamps the blocks get.
    encodings: HeadEncodings,
}

impl LateSamples {
    /// Adds a sample. At a time that already has one, the first one stays.
    fn push(&mut self, labels: &Labels, t: i64, v: HeadValue) {
        let times = match self.series.get_mut(labels) {
            Some(times) => times,
            None => self.series.entry(labels.clone()).or_default(),
        };
        if let std::collections::btree_map::Entry::Vacant(free) = times.entry(t) {
            free.insert(v);
            self.samples += 1;
        }
    }

    /// Writes all samples into blocks of `range_ms` below `dir` and clears the collection. The same samples give
    /// the same block ids.
    fn write(
        &mut self,
        dir: &Path,
        range_ms: i64,
        extras: &BlockMetaExtras,
    ) -> Result<Vec<BlockId>, TsdbError> {
        let series = std::mem::take(&mut self.series);
        let ranges: BTreeSet<i64> =
            series.values().flat_map(|s| s.keys()).map(|t| t.div_euclid(range_ms)).collect();
        let mut ids = Vec::new();
        for range in ranges {
            let (mint, maxt) = (range * range_ms, range.saturating_add(1).saturating_mul(range_ms));
            let id = BlockId::from_parts(
                maxt.max(0) as u64,
                u128::from(self.written) << 32 | u128::from(series.len() as u32),
            );
            let mut writer = BlockWriter::create(dir, id)?;
            for (labels, samples) in &series {
                let mut columns = SampleColumns::default();
                for (&t, v) in samples.range(mint..maxt) {
                    let (v, start) = self.encodings.stored(v);
                    match v {
                        HeadValue::Float(v) => columns.push(t, *v),
                        HeadValue::Histogram(h) => columns.push_histogram(t, h.to_float().into()),
                        HeadValue::FloatHistogram(h) => columns.push_histogram(t, h.clone()),
                        HeadValue::WithStart(_) => unreachable!("BUG: a value with two start timestamps"),
                    }
                    columns.set_start(start);
                }
                if !columns.is_empty() {
                    writer.add_series(labels, &encode(&columns, SAMPLES_PER_CHUNK))?;
                }
            }
            writer.finish(mint, maxt, extras.clone())?;
            self.written += 1;
            ids.push(id);
        }
        self.samples = 0;
        Ok(ids)
    }
}

/// Destination of an import.
pub struct WalImport<'a> {
    /// The shards of this node. They should be empty.
    pub shards: &'a mut [Shard],
    /// Returns the shard of a series.
    pub route: &'a dyn Fn(ReplicaSlot, &Labels) -> usize,
    /// Directory for the blocks.
    pub out_dir: &'a Path,
    /// Time range of those blocks, milliseconds.
    pub range_ms: i64,
    /// Further contents of their `meta.json`.
    pub extras: BlockMetaExtras,
}

/// A batch for one shard, and Prometheus' reference of each entry.
#[derive(Default)]
struct ShardBatch {
    batch: AppendBatch,
    names: Vec<(u64, Labels)>,
}

impl WalImport<'_> {
    /// Imports the whole WAL. The WALs of the shards are written but not synced, so a checkpoint must follow.
    ///
    /// # Errors
    /// `TsdbError`. The import can be repeated from the start.
    pub fn run(&mut self, log: &mut PrometheusWal) -> Result<ImportReport, TsdbError> {
        let mut report = ImportReport::default();
        let encodings = self.shards.first().map(|s| s.view().encodings.clone()).unwrap_or_default();
        let mut late = LateSamples { encodings, ..LateSamples::default() };
        let mut parts: Vec<ShardBatch> = self.shards.iter().map(|_| ShardBatch::default()).collect();
        let mut known: HashMap<u64, (usize, SeriesRef)> = HashMap::new();
        let mut oldest: HashMap<u64, i64> = HashMap::new();
        let slot = ReplicaSlot(0);
        log.samples(&mut |labels, series, t, v| {
            let first = oldest.entry(series).or_insert(t);
            *first = t.min(*first);
            let (shard, key) = match known.get(&series) {
                Some(&(shard, r)) => (shard, SeriesKey::Ref(r)),
                None => ((self.route)(slot, labels), SeriesKey::New(slot, labels.clone())),
            };
            parts[shard].batch.entries.push(SampleEntry { series: key, t, v });
            parts[shard].names.push((series, labels.clone()));
            if parts[shard].batch.entries.len() >= BATCH {
                self.append(shard, &mut parts[shard], &mut known, &mut late, &mut report)?;
            }
            if late.samples > LATE_MAX {
                report.blocks.extend(late.write(self.out_dir, self.range_ms, &self.extras)?);
            }
            Ok(())
        })?;
        for (shard, part) in parts.iter_mut().enumerate() {
            self.append(shard, part, &mut known, &mut late, &mut report)?;
        }
        let holes = !log.report.damaged.is_empty();
        log.head_chunks(&mut |log, head| {
            let Some(labels) = log.labels(head.series) else { return Ok(()) };
            let from = oldest.get(&head.series).copied().unwrap_or(i64::MAX);
            // The WAL has all samples newer than its first one, unless parts of it are missing.
            if holes || head.chunk.min_time < from {
                let mut columns = SampleColumns::default();
                head.chunk.read(i64::MIN, i64::MAX, &mut columns)?;
                for i in (0..columns.len()).filter(|&i| holes || columns.times[i] < from) {
                    let value = match columns.histogram(i) {
                        Some(h) => HeadValue::FloatHistogram(h.clone()),
                        None => HeadValue::Float(columns.values[i]),
                    };
                    if !log.leaves_out(&head, columns.times[i]) {
                        late.push(labels, columns.times[i], value.with_start(columns.start(i)));
                        report.into_blocks += 1;
                    }
                }
            }
            Ok(())
        })?;
        report.blocks.extend(late.write(self.out_dir, self.range_ms, &self.extras)?);
        self.exemplars(log, &known, &mut report)?;
        Ok(report)
    }

    /// Imports exemplars, after the samples, because an exemplar needs its series. Those of series whose samples
    /// are all in blocks are left out.
    fn exemplars(
        &mut self,
        log: &mut PrometheusWal,
        known: &HashMap<u64, (usize, SeriesRef)>,
        report: &mut ImportReport,
    ) -> Result<(), TsdbError> {
        let mut parts: Vec<Vec<ExemplarEntry>> = self.shards.iter().map(|_| Vec::new()).collect();
        let shards = &mut *self.shards;
        let mut append = |shard: usize, part: &mut Vec<ExemplarEntry>| {
            report.exemplars += shards[shard].append_exemplars(part)?.stored;
            part.clear();
            Ok::<(), TsdbError>(())
        };
        log.exemplars(&mut |_, series, exemplar| {
            let Some(&(shard, r)) = known.get(&series) else { return Ok(()) };
            parts[shard].push(ExemplarEntry { series: SeriesKey::Ref(r), exemplar, has_own_time: true });
            if parts[shard].len() >= BATCH { append(shard, &mut parts[shard]) } else { Ok(()) }
        })?;
        parts.iter_mut().enumerate().try_for_each(|(shard, part)| append(shard, part))
    }

    fn append(
        &mut self,
        shard: usize,
        part: &mut ShardBatch,
        known: &mut HashMap<u64, (usize, SeriesRef)>,
        late: &mut LateSamples,
        report: &mut ImportReport,
    ) -> Result<(), TsdbError> {
        let done = self.shards[shard].append(&part.batch)?;
        for ((series, _), r) in part.names.iter().zip(&done.refs).filter(|(_, r)| **r != SeriesRef::NONE) {
            known.insert(*series, (shard, *r));
        }
        report.into_head += (part.batch.entries.len() - done.rejected.len()) as u64;
        for (at, why) in done.rejected {
            if matches!(why, RejectReason::Duplicate | RejectReason::BadHistogram) {
                report.contradictions += 1;
            } else {
                let entry = &part.batch.entries[at];
                late.push(&part.names[at].1, entry.t, entry.v.clone());
                report.into_blocks += 1;
            }
        }
        part.batch.entries.clear();
        part.names.clear();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options::ShardOptions;
    use crate::prometheus_import::wal_pages::tests::segment;
    use koios_model::{ManualClock, Matcher};

    /// Record header for relative entries, and a first entry that has the base reference and time.
    fn first_entry(kind: u8, series: u64, t: i64, rest: &[u8]) -> Vec<u8> {
        let mut record = vec![kind];
        record.extend(series.to_be_bytes());
        record.extend(t.to_be_bytes());
        record.extend([0, 0]);
        record.extend(rest);
        record
    }

    #[test]
    fn exemplars_come_along() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("wal")).unwrap();
        let series =
            vec![1, 0, 0, 0, 0, 0, 0, 0, 7, 1, 8, b'_', b'_', b'n', b'a', b'm', b'e', b'_', b'_', 1, b'm'];
        let sample = first_entry(2, 7, 1000, &2.5f64.to_be_bytes());
        let trace = [1, 2, b'i', b'd', 1, b'x'];
        let exemplar = first_entry(4, 7, 900, &[&0.5f64.to_be_bytes()[..], &trace].concat());
        let unknown = first_entry(4, 8, 900, &[&0.5f64.to_be_bytes()[..], &trace].concat());
        std::fs::write(dir.path().join("wal/00000000"), segment(&[series, sample, exemplar, unknown], 0))
            .unwrap();
        let clock = ManualClock::at(2000);
        let mut shards = [Shard::open(ShardOptions::new(dir.path().join("s"), 0), clock).unwrap().0];
        let mut log = PrometheusWal::open(dir.path()).unwrap();
        let mut moving = WalImport {
            shards: &mut shards,
            route: &|_, _| 0,
            out_dir: dir.path(),
            range_ms: 7_200_000,
            extras: BlockMetaExtras::default(),
        };
        let report = moving.run(&mut log).unwrap();
        assert_eq!((report.into_head, report.exemplars, log.report.exemplars), (1, 1, 2));
        let found = shards[0].view().exemplars(&[vec![Matcher::equal("__name__", "m")]], 0, 5000);
        assert_eq!(found.len(), 1);
        let exemplar = &found[0].exemplars[0];
        assert_eq!((exemplar.t, exemplar.v, exemplar.labels.get("id")), (900, 0.5, Some("x")));
    }

    /// Writes series 7 with one sample in an XOR2 head chunk (start 5), and one in a record of type 11 (start 900).
    fn write_with_start_timestamps(dir: &Path) {
        let series = [&[1][..], &7u64.to_be_bytes(), &[1, 1, b'a', 1, b'b']].concat();
        let sample = [&[11, 14, 0xd0, 0x0f, 0x88, 0x0e][..], &2.5f64.to_be_bytes()].concat();
        let mut xor2 = koios_chunk::Xor2Appender::default();
        xor2.append(10, 1.5, 5);
        let mut chunk = [7u64, 10, 10].map(u64::to_be_bytes).concat();
        chunk.extend([4, xor2.byte_len() as u8].into_iter().chain(xor2.to_bytes()));
        let chunks =
            [&[1, 0x30, 0xbc, 0x91, 1, 0, 0, 0][..], &chunk, &koios_block::crc32c(&chunk).to_be_bytes()]
                .concat();
        for (folder, bytes) in [("wal", segment(&[series, sample], 0)), ("chunks_head", chunks)] {
            std::fs::create_dir(dir.join(folder)).unwrap();
            std::fs::write(dir.join(folder).join("000001"), bytes).unwrap();
        }
    }

    #[test]
    fn start_timestamps_come_along_if_they_are_stored() {
        for (stored, starts) in [(true, [5, 900]), (false, [0, 0])] {
            let scratch = tempfile::tempdir().unwrap();
            let out_dir = scratch.path();
            write_with_start_timestamps(out_dir);
            let mut options = ShardOptions::new(out_dir.join("s"), 0);
            options.encodings.start_timestamps = stored;
            let shards = &mut [Shard::open(options, ManualClock::at(2000)).unwrap().0];
            let extras = BlockMetaExtras::default();
            let mut import = WalImport { shards, route: &|_, _| 0, out_dir, range_ms: 5000, extras };
            let report = import.run(&mut PrometheusWal::open(out_dir).unwrap()).unwrap();
            let block = koios_block::Block::open(&out_dir.join(report.blocks[0].to_string())).unwrap();
            let found = [block.select(&[], 0, 5000).unwrap(), shards[0].view().select(&[], 0, 5000).unwrap()];
            let got =
                found.map(|s| s[0].read(0, 5000).unwrap()).map(|c| (c.times[0], c.values[0], c.start(0)));
            assert_eq!(got, [(10, 1.5, starts[0]), (1000, 2.5, starts[1])]);
        }
    }
}
