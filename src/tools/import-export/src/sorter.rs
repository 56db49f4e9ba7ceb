//! Brings chunks that come in any order into the order of time slices and labels, and unites those of a series.
//!
//! What does not fit into memory goes to a temporary file in sorted runs, which are merged at the end. The file has no
//! name, so it is gone when the process ends. Memory: the given number of bytes, as much again for the buffers of the
//! runs, and one series of one slice.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::iter::Peekable;
use std::os::unix::fs::FileExt;
use std::rc::Rc;

use bytes::Bytes;
use koios_chunk::replicas::{Replica, Replicas};
use koios_chunk::varint::{get_uvarint, get_varint, put_bytes, put_uvarint, put_varint};
use koios_chunk::{Chunk, Encoding};
use koios_model::{Labels, ReplicaSlot, SampleColumns};
use koios_remote_api::import::{ImportError, REFUSED_SERIES};
use koios_remote_api::read::checked_chunks::{CONFLICT, DAMAGED, count_samples};

use crate::skipped::Batch;
use crate::{Result, TransferError};

/// Memory for records that are not in the file yet, bytes.
pub(crate) const MEMORY_BYTES: usize = 64 << 20;
/// Memory that a record and a chunk take besides their labels and data, bytes.
const OVERHEAD_BYTES: usize = 128;
/// Maximum number of samples, and of bytes, of one series in one slice. Uniting decodes them all.
const SERIES_SAMPLES_MAX: u64 = 16 << 20;
const SERIES_BYTES_MAX: usize = 256 << 20;

/// Chunks of one replica of a series.
pub(crate) struct Record {
    /// Number of the time slice that has all of the chunks.
    pub slice: i64,
    pub labels: Labels,
    pub replica: u32,
    pub chunks: Vec<Chunk>,
}

/// All samples of a series in one slice.
pub(crate) struct Series {
    pub slice: i64,
    pub labels: Labels,
    /// They ascend and do not overlap.
    pub chunks: Vec<Chunk>,
    /// Number of samples in its records, of which some may have been duplicates.
    pub read_samples: u64,
}

pub(crate) fn chunk_bytes(chunks: &[Chunk]) -> usize {
    chunks.iter().map(|chunk| chunk.data.len() + OVERHEAD_BYTES).sum()
}

pub(crate) fn file_error(source: io::Error) -> TransferError {
    let what =
        format!("a temporary file in {} (TMPDIR sets another directory)", std::env::temp_dir().display());
    TransferError::Io { what, source }
}

/// Takes records in any order.
pub(crate) struct Sorter {
    records: Vec<Record>,
    memory_bytes: usize,
    memory_bytes_max: usize,
    file: Option<Rc<File>>,
    /// Where each run ends in the file.
    run_ends: Vec<u64>,
    /// Size of all records so far, bytes.
    pub bytes: u64,
    /// Number of their samples.
    pub samples: u64,
    /// Has them as received, and what was skipped before.
    pub batch: Batch,
}

impl Sorter {
    pub fn new(memory_bytes_max: usize) -> Self {
        let (records, run_ends) = (Vec::new(), Vec::new());
        Self {
            records,
            memory_bytes: 0,
            memory_bytes_max,
            file: None,
            run_ends,
            bytes: 0,
            samples: 0,
            batch: Batch::default(),
        }
    }

    pub fn push(&mut self, record: Record) -> Result {
        let bytes = OVERHEAD_BYTES + record.labels.heap_bytes() + chunk_bytes(&record.chunks);
        self.memory_bytes += bytes;
        self.bytes += bytes as u64;
        self.samples += count_samples(&record.chunks);
        self.records.push(record);
        if self.memory_bytes > self.memory_bytes_max { self.write_run().map_err(file_error) } else { Ok(()) }
    }

    fn sort(&mut self) {
        self.records.sort_unstable_by(|a, b| (a.slice, &a.labels).cmp(&(b.slice, &b.labels)));
    }

    fn write_run(&mut self) -> io::Result<()> {
        self.sort();
        let file = match &self.file {
            Some(file) => file.clone(),
            None => self.file.insert(Rc::new(tempfile::tempfile()?)).clone(),
        };
        let (mut out, mut end) =
            (BufWriter::with_capacity(1 << 20, &*file), *self.run_ends.last().unwrap_or(&0));
        for record in self.records.drain(..) {
            for field in [encode_key(&record), encode_chunks(&record)] {
                out.write_all(&(field.len() as u64).to_le_bytes())?;
                out.write_all(&field)?;
                end += 8 + field.len() as u64;
            }
        }
        self.run_ends.push(end);
        self.memory_bytes = 0;
        out.flush()
    }

    pub fn finish(mut self) -> Result<Sorted> {
        self.sort();
        let buffer_bytes = (self.memory_bytes_max / self.run_ends.len().max(1)).clamp(1 << 10, 1 << 18);
        let (mut runs, mut at) = (Vec::new(), 0);
        for (end, file) in self.run_ends.into_iter().zip(self.file.iter().cycle()) {
            runs.push(BufReader::with_capacity(buffer_bytes, Run { file: file.clone(), at }.take(end - at)));
            at = end;
        }
        let mut sorted = Sorted {
            records: self.records.into_iter().peekable(),
            runs,
            keys: BinaryHeap::new(),
            batch: self.batch,
        };
        (0..sorted.runs.len()).try_for_each(|run| sorted.read_key(run)).map_err(file_error)?;
        Ok(sorted)
    }
}

/// Reads the file from a position of its own.
struct Run {
    file: Rc<File>,
    at: u64,
}

impl Read for Run {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(buffer, self.at).inspect(|bytes| self.at += *bytes as u64)
    }
}

/// Gives the series in order.
pub(crate) struct Sorted {
    records: Peekable<std::vec::IntoIter<Record>>,
    runs: Vec<BufReader<io::Take<Run>>>,
    /// Slice and labels of the next record of each run, and the number of the run.
    keys: BinaryHeap<Reverse<(i64, Labels, usize)>>,
    /// Has the series so far as stored.
    pub batch: Batch,
}

impl Sorted {
    pub fn next(&mut self) -> Result<Option<Series>> {
        loop {
            let in_memory = self.records.peek().map(|record| (record.slice, &record.labels));
            let in_file = self.keys.peek().map(|Reverse((slice, labels, _))| (*slice, labels));
            let first =
                in_memory.into_iter().chain(in_file).min().map(|(slice, labels)| (slice, labels.clone()));
            let Some((slice, labels)) = first else { return Ok(None) };
            if let Some(series) = self.unite(slice, labels)? {
                return Ok(Some(series));
            }
        }
    }

    /// Takes the records of a series. `None` if it is skipped.
    fn unite(&mut self, slice: i64, labels: Labels) -> Result<Option<Series>> {
        let (mut records, mut read_samples, mut bytes) = (Vec::new(), 0, 0);
        while let Some((replica, chunks)) = self.take(slice, &labels).map_err(file_error)? {
            read_samples += count_samples(&chunks);
            bytes += chunk_bytes(&chunks);
            records.push((replica, chunks));
            if read_samples > SERIES_SAMPLES_MAX || bytes > SERIES_BYTES_MAX {
                records.clear();
            }
        }
        let mut replicas = Replicas::default();
        for (replica, chunks) in &records {
            replicas.add(Replica { labels_hash: *replica, slot: ReplicaSlot::PUSHED }, chunks.clone());
        }
        replicas.sort();
        let united = if records.is_empty() {
            Err((REFUSED_SERIES, "it has too many samples in a short time".to_owned()))
        } else {
            replicas.unite(labels.metric_name() == "up", &[]).map_err(|e| (DAMAGED, e.to_string()))
        };
        let skip = |(reason, why)| {
            self.batch.skip(reason, read_samples, None, || ImportError::series(&labels, why).to_string())
        };
        let Ok(chunks) = united.map_err(skip) else { return Ok(None) };
        let kept = count_samples(&chunks);
        // Replicas are expected to differ.
        let may_conflict = kept < read_samples && records.iter().all(|record| record.0 == records[0].0);
        let conflicts = if may_conflict { count_conflicts(&records, &chunks) } else { 0 };
        self.batch.skip(CONFLICT, conflicts, None, || labels.to_string());
        self.batch.account.count(0, kept, read_samples.saturating_sub(kept + conflicts));
        Ok(Some(Series { slice, labels, chunks, read_samples }))
    }

    /// Replica and chunks of the next record, if it is one of this series.
    fn take(&mut self, slice: i64, labels: &Labels) -> io::Result<Option<(u32, Vec<Chunk>)>> {
        if let Some(record) = self.records.next_if(|record| record.slice == slice && record.labels == *labels)
        {
            return Ok(Some((record.replica, record.chunks)));
        }
        let next = self.keys.peek().filter(|Reverse(key)| key.0 == slice && key.1 == *labels);
        let Some(run) = next.map(|Reverse(key)| key.2) else { return Ok(None) };
        self.keys.pop();
        let chunks = decode_chunks(&read_field(&mut self.runs[run])?).ok_or(io::ErrorKind::InvalidData)?;
        self.read_key(run)?;
        Ok(Some(chunks))
    }

    fn read_key(&mut self, run: usize) -> io::Result<()> {
        let reader = &mut self.runs[run];
        if !reader.buffer().is_empty() || reader.get_ref().limit() > 0 {
            let (slice, labels) = decode_key(&read_field(reader)?).ok_or(io::ErrorKind::InvalidData)?;
            self.keys.push(Reverse((slice, labels, run)));
        }
        Ok(())
    }
}

/// The number of samples in `records` whose time has another float in `kept`.
fn count_conflicts(records: &[(u32, Vec<Chunk>)], kept: &[Chunk]) -> u64 {
    let floats = |chunk: &Chunk| {
        let mut columns = SampleColumns::default();
        if chunk.encoding == Encoding::Xor {
            chunk.read(i64::MIN, i64::MAX, &mut columns).expect("BUG: records have checked chunks");
        }
        Vec::from_iter(columns.iter().map(|sample| (sample.t, sample.v.to_bits())))
    };
    let kept = Vec::from_iter(kept.iter().flat_map(floats));
    let differs =
        |(t, v): &(i64, u64)| kept.binary_search_by_key(t, |s| s.0).is_ok_and(|at| kept[at].1 != *v);
    records.iter().flat_map(|record| &record.1).flat_map(floats).filter(differs).count() as u64
}

fn read_field(reader: &mut impl Read) -> io::Result<Bytes> {
    let mut length = [0; 8];
    reader.read_exact(&mut length)?;
    let mut field = vec![0; u64::from_le_bytes(length) as usize];
    reader.read_exact(&mut field).map(|()| field.into())
}

fn get_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = get_uvarint(rest)? as usize;
    rest.split_off(..length)
}

fn encode_key(record: &Record) -> Vec<u8> {
    let mut out = Vec::with_capacity(record.labels.heap_bytes() + 16);
    put_varint(&mut out, record.slice);
    record.labels.iter().flat_map(<[&str; 2]>::from).for_each(|text| put_bytes(&mut out, text.as_bytes()));
    out
}

fn decode_key(mut rest: &[u8]) -> Option<(i64, Labels)> {
    let (slice, mut pairs) = (get_varint(&mut rest)?, Vec::new());
    while !rest.is_empty() {
        pairs
            .push((str::from_utf8(get_bytes(&mut rest)?).ok()?, str::from_utf8(get_bytes(&mut rest)?).ok()?));
    }
    Some((slice, Labels::from_sorted(pairs)))
}

fn encode_chunks(record: &Record) -> Vec<u8> {
    let mut out = Vec::with_capacity(chunk_bytes(&record.chunks));
    put_uvarint(&mut out, record.replica.into());
    for chunk in &record.chunks {
        put_varint(&mut out, chunk.min_time);
        put_varint(&mut out, chunk.max_time);
        out.push(chunk.encoding as u8);
        put_bytes(&mut out, &chunk.data);
    }
    out
}

fn decode_chunks(field: &Bytes) -> Option<(u32, Vec<Chunk>)> {
    let mut rest = &field[..];
    let (replica, mut chunks) = (get_uvarint(&mut rest)? as u32, Vec::new());
    while !rest.is_empty() {
        let (min_time, max_time) = (get_varint(&mut rest)?, get_varint(&mut rest)?);
        let encoding = Encoding::from_u8(*rest.split_off_first()?)?;
        chunks.push(Chunk { min_time, max_time, encoding, data: field.slice_ref(get_bytes(&mut rest)?) });
    }
    Some((replica, chunks))
}
