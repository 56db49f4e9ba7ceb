//! The `Chunk` type: time bounds, encoding, and bytes. Also `SeriesChunks`, the result of a select.
//!
//! Invariant: `min_time` and `max_time` are the times of the first and the last sample, both inclusive.

use bytes::Bytes;
use koios_model::{ErrorCode, HasErrorCode, Labels, ReplicaSlot, SampleColumns};

use crate::{FloatCoder, IntCoder, decode_xor, histogram, xor2};

/// Encoding of a chunk. The numbers are those of the block format (Prometheus `tsdb/docs/format/chunks.md`; 255 is
/// Thanos' `AggrChunk`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
pub enum Encoding {
    /// Floats, compressed like in Gorilla.
    Xor = 1,
    /// Integer native histograms.
    Histogram = 2,
    /// Float native histograms.
    FloatHistogram = 3,
    /// Floats with start timestamps.
    Xor2 = 4,
    /// Integer native histograms with start timestamps.
    HistogramSt = 5,
    /// Float native histograms with start timestamps.
    FloatHistogramSt = 6,
    /// Five downsampled aggregates in one chunk.
    Aggregate = 255,
}

impl Encoding {
    /// The encoding with this number.
    pub fn from_u8(n: u8) -> Option<Self> {
        Some(match n {
            1 => Self::Xor,
            2 => Self::Histogram,
            3 => Self::FloatHistogram,
            4 => Self::Xor2,
            5 => Self::HistogramSt,
            6 => Self::FloatHistogramSt,
            255 => Self::Aggregate,
            _ => return None,
        })
    }

    /// Whether the samples are floats.
    pub fn holds_floats(self) -> bool {
        matches!(self, Self::Xor | Self::Xor2)
    }

    /// Whether the samples are native histograms.
    pub fn holds_histograms(self) -> bool {
        !self.holds_floats() && self != Self::Aggregate
    }

    /// Whether samples can have start timestamps.
    pub fn holds_starts(self) -> bool {
        matches!(self, Self::Xor2 | Self::HistogramSt | Self::FloatHistogramSt)
    }

    /// Maximum number of samples in a chunk, and the mask of the count in its header.
    pub(crate) fn count_max(self) -> u16 {
        if matches!(self, Self::HistogramSt | Self::FloatHistogramSt) { 0x3fff } else { u16::MAX }
    }
}

/// Why a chunk cannot be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChunkError {
    /// The bytes end before the last sample.
    #[error("chunk is cut short: sample {sample} of {count} runs past its {bytes} bytes")]
    Short {
        /// Number of the sample from 0.
        sample: usize,
        /// Number of samples in the header.
        count: usize,
        /// Length of the chunk.
        bytes: usize,
    },
    /// The bits of a sample are invalid.
    #[error("chunk is damaged at sample {sample}: {what}")]
    Damaged {
        /// Number of the sample from 0.
        sample: usize,
        /// What is wrong.
        what: &'static str,
    },
    /// The encoding byte is none that this version reads.
    #[error("chunk encoding {0} is unknown")]
    UnknownEncoding(u8),
    /// An encoding without raw samples.
    #[error("chunk encoding {0:?} has no raw samples")]
    Unsupported(Encoding),
}

impl HasErrorCode for ChunkError {
    fn code(&self) -> ErrorCode {
        match self {
            Self::Unsupported(_) => ErrorCode::Execution,
            _ => ErrorCode::Internal,
        }
    }
}

/// Consecutive samples of one series.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Chunk {
    /// Time of the first sample, milliseconds.
    pub min_time: i64,
    /// Time of the last sample, milliseconds, inclusive.
    pub max_time: i64,
    /// Encoding of `data`.
    pub encoding: Encoding,
    /// The encoded samples. Cheap to clone, often a slice of a mapped file.
    pub data: Bytes,
}

impl Chunk {
    /// Whether the chunk's time range overlaps the inclusive range.
    #[inline]
    pub fn overlaps(&self, mint: i64, maxt: i64) -> bool {
        self.min_time <= maxt && mint <= self.max_time
    }

    /// Number of samples in the header; for a downsampled chunk, that of its count aggregate. `None` without a
    /// header.
    pub fn sample_count(&self) -> Option<usize> {
        sample_count(self.encoding, &self.data)
    }

    /// Appends the samples with `mint <= t <= maxt` to `out`. Chunks must be read in time order.
    ///
    /// # Errors
    /// `ChunkError`. The samples before the damage may already be in `out`.
    pub fn read(&self, mint: i64, maxt: i64, out: &mut SampleColumns) -> Result<(), ChunkError> {
        read_samples(self.encoding, &self.data, (self.min_time, self.max_time), (mint, maxt), out)
    }
}

/// Number of samples in the header of encoded data; for a downsampled chunk, that of its count aggregate. `None`
/// without a header.
pub fn sample_count(encoding: Encoding, data: &[u8]) -> Option<usize> {
    let mut header = data;
    if encoding == Encoding::Aggregate {
        // Length (without the encoding byte) and encoding of the first aggregate.
        let len = usize::try_from(crate::varint::get_uvarint(&mut header)?).ok().filter(|len| *len > 0)?;
        header = header.get(1..=len)?;
    }
    header.first_chunk::<2>().map(|c| usize::from(u16::from_be_bytes(*c) & encoding.count_max()))
}

/// Time of the first sample of an XOR or XOR2 chunk, from its header. `None` without samples.
pub fn first_time(encoding: Encoding, data: &[u8]) -> Option<i64> {
    let (count, rest) = data.split_first_chunk::<2>()?;
    let mut rest = rest.get(usize::from(encoding.holds_starts())..)?;
    if *count == [0, 0] { None } else { crate::varint::get_varint(&mut rest) }
}

/// Appends the samples with `mint <= t <= maxt` of encoded data to `out`. `bounds` are the times of its first and
/// last sample.
///
/// # Errors
/// `ChunkError`. The samples before the damage may already be in `out`.
pub fn read_samples(
    encoding: Encoding,
    data: &[u8],
    bounds: (i64, i64),
    range: (i64, i64),
    out: &mut SampleColumns,
) -> Result<(), ChunkError> {
    let (mint, maxt) = range;
    match encoding {
        Encoding::Xor if mint <= bounds.0 && bounds.1 <= maxt => decode_xor(data, out),
        Encoding::Xor => {
            // Decoding everything and then cutting is faster than comparing the time of each sample.
            let start = out.len();
            let decoded = decode_xor(data, out);
            let to = start + out.times[start..].partition_point(|t| *t <= maxt);
            let from = start + out.times[start..to].partition_point(|t| *t < mint);
            out.times.truncate(to);
            out.values.truncate(to);
            out.times.drain(start..from);
            out.values.drain(start..from);
            out.histograms.iter_mut().for_each(|histograms| histograms.truncate(out.times.len()));
            out.starts.iter_mut().for_each(|starts| starts.truncate(out.times.len()));
            decoded
        }
        Encoding::Xor2 => xor2::for_each(data, |s, start| {
            if (mint..=maxt).contains(&s.t) {
                out.push(s.t, s.v);
                out.set_start(start);
            }
        }),
        Encoding::Histogram | Encoding::HistogramSt => {
            histogram::read::<IntCoder>(encoding, data, mint, maxt, out)
        }
        Encoding::FloatHistogram | Encoding::FloatHistogramSt => {
            histogram::read::<FloatCoder>(encoding, data, mint, maxt, out)
        }
        Encoding::Aggregate => Err(ChunkError::Unsupported(encoding)),
    }
}

/// One series in the result of a select, with the chunks that overlap the requested range, in time order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SeriesChunks {
    /// Labels of the series, without the replica.
    pub labels: Labels,
    /// The replica slot of the samples.
    pub slot: ReplicaSlot,
    /// Complete chunks. The first and the last may have samples outside of the requested range.
    pub chunks: Vec<Chunk>,
}

impl SeriesChunks {
    /// Decodes all samples with `mint <= t <= maxt`.
    ///
    /// # Errors
    /// `ChunkError` of the first chunk that cannot be decoded.
    pub fn read(&self, mint: i64, maxt: i64) -> Result<SampleColumns, ChunkError> {
        let mut out = SampleColumns::default();
        for chunk in &self.chunks {
            chunk.read(mint, maxt, &mut out)?;
        }
        Ok(out)
    }
}
